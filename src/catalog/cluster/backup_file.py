"""Backups of the whole registry: snapshots as files.

    catalog-snapshot/1
    a JSON object with cluster, cluster_id, index, sha256, size, time and version
    (the image: see `catalog.store.snapshot`)

The first two lines are text, and the image is what servers exchange. Saving does not disturb other
requests. Restoring replaces everything on all servers with one log entry (see
`catalog.store.restore`).
"""

from __future__ import annotations

import json
import secrets
from collections.abc import AsyncIterator
from datetime import UTC, datetime
from hashlib import sha256
from pathlib import Path
from typing import Any, Final

from attrs import frozen

from catalog.cluster.requests import Info
from catalog.errors import CatalogError, Indeterminate, ProtocolError, Unavailable
from catalog.rpc.request import Ask
from catalog.store.command import Refused
from catalog.store.restore import SNAPSHOT_CHUNK_BYTES
from catalog.store.snapshot_requests import OpenSnapshot, ReadSnapshot, RestoreChunk
from quorum.errors import StorageError
from quorumkit.durable_files import write_durably
from quorumkit.versions import check_header

MARK: Final = b"catalog-snapshot/1\n"
HEAD_BYTES_MAX: Final = 4096


@frozen
class Saved:
    """The checked contents of a snapshot file."""

    cluster: str
    index: int
    """Index of the last log entry that it contains."""
    version: str
    """Version of the software that saved it."""
    image: bytes
    time: str
    """The time at which it was saved (ISO 8601)."""


async def save(ask: Ask) -> AsyncIterator[bytes]:
    """Yield the parts of a snapshot file, which has everything that was acknowledged before.

    Raises:
        CatalogError: the download failed; the parts so far are not a snapshot.

    """
    mark = await ask(OpenSnapshot())
    info = await ask(Info())  # an agent that has reached a server knows its cluster's ID
    head = {
        "cluster": info.cluster,
        "cluster_id": info.epoch or "",
        "index": mark.index,
        "sha256": mark.sha256.hex(),
        "size": mark.size,
        "time": datetime.now(UTC).isoformat(timespec="seconds"),
        "version": info.version,
    }
    yield MARK + json.dumps(head, sort_keys=True).encode() + b"\n"
    digest, offset = sha256(), 0
    while offset < mark.size:
        chunk = await ask(ReadSnapshot(mark.token, offset))
        digest.update(chunk)
        offset += len(chunk)
        yield chunk
    if digest.digest() != mark.sha256:
        raise CatalogError("the snapshot was damaged during the download: save it again")


def write(path: Path, data: bytes) -> int:
    """Write the joined parts from `save` to a file, and return its index; see `Registry.backup`."""
    from quorum.storage import backup_target  # noqa: PLC0415 - a client seldom needs Raft's files

    head, _ = split_head(data[: len(MARK) + HEAD_BYTES_MAX])
    target = backup_target.choose_target(path, head["cluster_id"], head["index"])
    write_durably(target, data, mode=0o600, shared=True)
    backup_target.raise_if_saved_beside(path, target)
    return int(head["index"])


def read_image(path: Path) -> bytes:
    """Return the image in a file of `write` or of `quorum backup save`; see `unpack` for errors."""
    from quorum.machine import session_snapshot  # noqa: PLC0415 - as above
    from quorum.storage import snapshot_file  # noqa: PLC0415 - as above
    from quorum.trio.backup_file import open_backup  # noqa: PLC0415 - as above

    with path.open("rb") as file:
        if not file.peek().startswith(snapshot_file.MAGIC):
            return unpack(file.read()).image
    try:
        with open_backup(path) as (_, chunks):
            return session_snapshot.unpack(b"".join(chunks))[1]
    except (StorageError, ValueError) as error:
        raise ProtocolError(f"this is not an intact backup of a registry: {error}") from error


def unpack(data: bytes) -> Saved:
    """Return the contents of a snapshot file.

    Raises:
        ProtocolError: it is not a snapshot of this software, or incomplete, or damaged.

    """
    head, image = split_head(data)
    try:
        saved = Saved(
            str(head["cluster"]),
            int(head["index"]),
            str(head["version"]),
            image,
            str(head["time"]),
        )
        size, digest = int(head["size"]), str(head["sha256"])
    except (KeyError, TypeError, ValueError) as error:
        raise ProtocolError(f"the snapshot's header is not valid: {error!r:.200}") from error
    if len(image) != size:
        raise ProtocolError(f"the snapshot should have {size} bytes, but has {len(image)}")
    if sha256(image).hexdigest() != digest:
        raise ProtocolError("the snapshot is damaged: its checksum does not match")
    return saved


def index_of(first: bytes) -> int:
    """Return the log index of a snapshot, whose first part from `save` this is."""
    return int(split_head(first)[0]["index"])


def split_head(data: bytes) -> tuple[dict[str, Any], bytes]:
    """Return a snapshot's header, and the bytes after it."""
    check_header(data, MARK, file="the snapshot", error=ProtocolError)
    if not data.startswith(MARK):
        raise ProtocolError(
            f"this is not a snapshot of the catalog: it begins with {data[:20]!r}, not {MARK!r}"
        )
    end = data.find(b"\n", len(MARK), len(MARK) + HEAD_BYTES_MAX)
    try:
        head = json.loads(data[len(MARK) : end])
    except ValueError as error:
        raise ProtocolError(f"the snapshot's header is not valid: {error!r:.200}") from error
    if not isinstance(head, dict):
        raise ProtocolError("the snapshot's header is not an object")
    return head, data[end + 1 :]


async def restore(ask: Ask, image: bytes) -> int:
    """Replace the whole registry with an image from `unpack`; see `Registry.restore`."""
    name, checksum = secrets.token_hex(8), sha256(image).digest()
    count = max(1, -(-len(image) // SNAPSHOT_CHUNK_BYTES))
    for number in range(count):
        start = number * SNAPSHOT_CHUNK_BYTES
        chunk = image[start : start + SNAPSHOT_CHUNK_BYTES]
        last = checksum if number == count - 1 else b""
        try:
            applied = await ask(RestoreChunk(name, number, chunk, last))
        except Indeterminate as error:
            if last:
                raise
            raise Unavailable(
                f"part {number + 1} of {count} of the backup was not acknowledged: begin again"
            ) from error
        if not applied.ok:
            raise Refused(applied)
    return applied.index

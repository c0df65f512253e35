"""Snapshots of the whole registry as files.

    catalog-snapshot/1
    {"cluster": ..., "index": ..., "sha256": ..., "size": ..., "time": ..., "version": ...}
    (the image: see `catalog.store.snapshot`)

The first two lines are text, the image is what servers exchange. The HTTP interface puts the file
into an archive of the form that Consul's tools expect; both forms can be restored everywhere.
Saving does not disturb other requests. Restoring replaces everything on all servers with one log
entry (see `catalog.store.restore`).
"""

from __future__ import annotations

import json
import secrets
import tarfile
import zlib
from collections import defaultdict
from collections.abc import AsyncIterator
from datetime import UTC, datetime
from hashlib import sha256
from io import BytesIO
from typing import Any, Final

import trio
from attrs import frozen

from catalog.cluster.requests import Info
from catalog.errors import CatalogError, ProtocolError
from catalog.node.client import Registry
from catalog.store.command import Refused
from catalog.store.restore import SNAPSHOT_CHUNK_BYTES
from catalog.store.snapshot import parts_by_table
from catalog.store.snapshot_requests import OpenSnapshot, ReadSnapshot, RestoreChunk
from quorumkit.versions import check_header

MARK: Final = b"catalog-snapshot/1\n"
HEAD_BYTES_MAX: Final = 4096
GZIP_MARK: Final = b"\x1f\x8b"
GZIP_BITS: Final = 16 + zlib.MAX_WBITS
"""Tells `zlib` to read and write the format of gzip."""
STATE_FILE: Final = "state.bin"
"""The name of the snapshot file in an archive."""
UNPACKED_BYTES_MAX: Final = 1024 * 1024 * 1024
"""Size of a compressed snapshot after decompression."""


@frozen
class Saved:
    """The checked contents of a snapshot file."""

    cluster: str
    index: int
    """Index of the last log entry that it contains."""
    version: str
    """Version of the software that saved it."""
    image: bytes
    time: str = ""
    """The time at which it was saved (ISO 8601); empty for files of version 0.1.0."""

    def counts(self) -> dict[str, int]:
        """Return the numbers of nodes, instances, keys and tokens; may raise `ProtocolError`."""
        parts = defaultdict(list, parts_by_table(self.image))
        return {
            "nodes": len(parts["services"]),
            "instances": sum(len(node["instances"]) for node in parts["services"]),
            "keys": sum(map(len, parts["keys"])),
            "tokens": sum(map(len, parts["acl-tokens"])),
        }


async def save(catalog: Registry) -> AsyncIterator[bytes]:
    """Yield the parts of a snapshot file, which has everything that was acknowledged before.

    Raises:
        CatalogError: the download failed; the parts so far are not a snapshot.

    """
    info = await catalog.ask(Info())
    mark = await catalog.ask(OpenSnapshot())
    head = {
        "cluster": info.cluster,
        "index": mark.index,
        "sha256": mark.sha256.hex(),
        "size": mark.size,
        "time": datetime.now(UTC).isoformat(timespec="seconds"),
        "version": info.version,
    }
    yield MARK + json.dumps(head, sort_keys=True).encode() + b"\n"
    digest, offset = sha256(), 0
    while offset < mark.size:
        chunk = await catalog.ask(ReadSnapshot(mark.token, offset))
        digest.update(chunk)
        offset += len(chunk)
        yield chunk
    if digest.digest() != mark.sha256:
        raise CatalogError("the snapshot was damaged during the download: save it again")


async def archived(first: bytes, rest: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    """Yield the parts from `save` as a gzipped tar archive, which `consul snapshot save` checks."""
    head, packer = _head(first)[0], zlib.compressobj(wbits=GZIP_BITS)
    index, size, digest = head["index"], len(first) + head["size"], sha256(first)
    about = {"Version": 1, "ID": f"catalog-{index}", "Index": index, "Size": size}
    meta = json.dumps(about).encode()
    yield packer.compress(_tar_file("meta.json", meta) + _tar_head(STATE_FILE, size) + first)
    async for part in rest:
        digest.update(part)
        yield packer.compress(part)
    sums = f"{sha256(meta).hexdigest()}  meta.json\n{digest.hexdigest()}  {STATE_FILE}\n"
    padding, end = bytes(-size % tarfile.BLOCKSIZE), bytes(2 * tarfile.BLOCKSIZE)
    yield packer.compress(padding + _tar_file("SHA256SUMS", sums.encode()) + end) + packer.flush()


def _tar_head(name: str, size: int) -> bytes:
    entry = tarfile.TarInfo(name)
    entry.size, entry.mode = size, 0o600
    return entry.tobuf()


def _tar_file(name: str, content: bytes) -> bytes:
    return _tar_head(name, len(content)) + content + bytes(-len(content) % tarfile.BLOCKSIZE)


def _from_archive(data: bytes) -> bytes:
    try:
        with tarfile.open(fileobj=BytesIO(data), mode="r:") as archive:
            entry = archive.getmember(STATE_FILE)
    except (tarfile.TarError, KeyError, ValueError) as error:
        raise ProtocolError(f"this is not a snapshot of the catalog: {error}") from error
    return data[entry.offset_data : entry.offset_data + entry.size]


def unpack(data: bytes) -> Saved:
    """Return the contents of a snapshot file, compressed or not.

    Raises:
        ProtocolError: it is not a snapshot of this software, or incomplete, or damaged.

    """
    if data.startswith(GZIP_MARK):
        data = _decompressed(data)
        if not data.startswith(MARK.rstrip(b"0123456789\n")):  # of any version
            data = _from_archive(data)
    head, image = _head(data)
    try:
        saved = Saved(
            str(head["cluster"]),
            int(head["index"]),
            str(head["version"]),
            image,
            str(head.get("time", "")),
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
    return int(_head(first)[0]["index"])


def _head(data: bytes) -> tuple[dict[str, Any], bytes]:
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


def _decompressed(data: bytes) -> bytes:
    unpacker = zlib.decompressobj(wbits=GZIP_BITS)
    try:
        found = unpacker.decompress(data, UNPACKED_BYTES_MAX)
    except zlib.error as error:
        raise ProtocolError(f"the snapshot cannot be decompressed: {error}") from error
    if not unpacker.eof:
        raise ProtocolError("the snapshot is incomplete, or too large")
    return found


async def restore(catalog: Registry, data: bytes) -> int:
    """Replace the whole registry with the contents of a snapshot file; return the entry's index.

    Nothing changes before the last part has arrived: an interrupted restoration has no effect.

    Raises:
        ProtocolError: the file is not a snapshot, or damaged; nothing was sent.
        Refused: the servers could not read it; nothing was restored.

    """
    image = (await trio.to_thread.run_sync(unpack, data)).image
    name, checksum = secrets.token_hex(8), sha256(image).digest()
    count = max(1, -(-len(image) // SNAPSHOT_CHUNK_BYTES))
    for number in range(count):
        start = number * SNAPSHOT_CHUNK_BYTES
        chunk = image[start : start + SNAPSHOT_CHUNK_BYTES]
        last = checksum if number == count - 1 else b""
        applied = await catalog.ask(RestoreChunk(name, number, chunk, last))
        if not applied.ok:
            raise Refused(applied)
    return applied.index

"""Snapshots: `quorum` backup files, optionally in the archive that Consul's tools expect.

The HTTP interface returns the archive, and both that interface and the command restore either form.
"""

from __future__ import annotations

import gzip
import json
import logging
import secrets
import tarfile
import zlib
from contextlib import suppress
from hashlib import sha256
from io import BytesIO
from tempfile import TemporaryDirectory
from typing import Any, Final

import trio

from catalog import BaseCatalog, Denied, Indeterminate, ProtocolError, Unavailable
from catalog_agent.features.restores import CHUNK_BYTES, RESTORE_BYTES_MAX, Restores
from quorum.backup import Backup
from quorum.errors import StorageError
from quorumkit import temporary_root

log = logging.getLogger("catalog")

LOAD_SECONDS_MAX: Final = 300.0
"""The time for which a restore waits for servers that answer nobody, because they load it."""
GZIP_MARK: Final = b"\x1f\x8b"
GZIP_BITS: Final = 16 + zlib.MAX_WBITS
"""Tells `zlib` to read the format of gzip."""
END_MARK_BYTES: Final = 2 * 512
"""A tar archive ends with two empty blocks."""
STATE_FILE: Final = "state.bin"
"""The name of the backup file in an archive."""
COUNTED: Final = {
    "nodes": ("services", "node_rows"),
    "instances": ("services", "instance_rows"),
    "keys": ("keys", "entries"),
    "tokens": ("tokens", "token_rows"),
}


async def save(catalog: BaseCatalog) -> tuple[int, bytes]:
    """Return the index and the content of a backup file; see `BaseCatalog.backup`."""
    with TemporaryDirectory(dir=temporary_root()) as directory:  # only its owner may read it
        path = trio.Path(directory, STATE_FILE)
        index = await catalog.backup(str(path))
        return index, await path.read_bytes()


def archived(index: int, data: bytes) -> bytes:
    """Return a backup in a tar.gz archive, which `consul snapshot save` checks. This blocks."""
    about = {"Version": 1, "ID": f"catalog-{index}", "Index": index, "Size": len(data)}
    files = {"meta.json": json.dumps(about).encode(), STATE_FILE: data}
    sums = "".join(f"{sha256(content).hexdigest()}  {name}\n" for name, content in files.items())
    target = BytesIO()
    with tarfile.open(fileobj=target, mode="w") as archive:
        for name, content in (files | {"SHA256SUMS": sums.encode()}).items():
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            entry.mode = 0o600
            archive.addfile(entry, BytesIO(content))
        end = target.tell() + END_MARK_BYTES
    target.truncate(end)  # Consul's command refuses the padding that `tarfile` adds after the mark
    return gzip.compress(target.getbuffer(), compresslevel=6)


def describe(data: bytes) -> dict[str, Any]:
    """Return the origin of a snapshot, and the numbers of some rows; see `unpack` for errors."""
    backup = _parse_backup(unpack(data))
    fields = backup.fields()
    counts = {
        name: len(fields[part][table]["_rows"]) if table in fields.get(part, ()) else 0
        for name, (part, table) in COUNTED.items()
    }
    origin = {"cluster_id": backup.cluster_id, "index": backup.index, "version": backup.version}
    return origin | counts


def unpack(data: bytes) -> bytes:
    """Extract the backup file from a snapshot; raise `ProtocolError` if it is invalid."""
    if data.startswith(GZIP_MARK):
        data = _from_archive(_decompress(data))
    _parse_backup(data)
    return data


async def restore(catalog: BaseCatalog, data: bytes) -> int:
    """Replace the whole registry with a snapshot's contents; return the restore's index.

    Nothing changes before the last part has arrived: an interrupted restoration has no effect.

    Raises:
        ProtocolError: the file is not a snapshot, or corrupt; nothing was sent.
        Refused: the servers could not read it; nothing was restored.
        Indeterminate: the servers have not said whether they have restored it.

    """
    packed = await trio.to_thread.run_sync(lambda: zlib.compress(unpack(data), level=1))
    upload = secrets.token_hex(8)
    *first, last = (packed[at : at + CHUNK_BYTES] for at in range(0, len(packed), CHUNK_BYTES))
    before = await catalog.read(Restores.last)
    try:
        for number, chunk in enumerate(first):
            await catalog.do(Restores.add, upload, number, chunk, is_last=False)
    except Indeterminate as error:
        raise Unavailable("a part of the backup was not acknowledged: begin again") from error
    try:
        return await catalog.do(Restores.add, upload, len(first), last, is_last=True)
    except Indeterminate:  # loading a large snapshot takes longer than a call waits
        if (index := await _wait_for_last_restore(catalog)) > before:
            return index
        raise


async def _wait_for_last_restore(catalog: BaseCatalog) -> int:
    """Return the index of the last restore when the servers answer again; 0 if they do not say."""
    log.warning("waiting up to %.0f s for the servers to load the snapshot", LOAD_SECONDS_MAX)
    # The snapshot may lack the token that has restored it.
    with trio.move_on_after(LOAD_SECONDS_MAX), suppress(Denied):
        while True:
            with suppress(Unavailable):
                return await catalog.read(Restores.last)
            await trio.sleep(1)
    return 0


def _parse_backup(data: bytes) -> Backup:
    try:
        return Backup.from_bytes(data)
    except StorageError as error:
        raise ProtocolError(str(error)) from error


def _from_archive(data: bytes) -> bytes:
    """Return the backup file in an archive. Any other data may be such a file itself."""
    try:
        with tarfile.open(fileobj=BytesIO(data), mode="r:") as archive:
            entry = archive.getmember(STATE_FILE)
    except (tarfile.TarError, KeyError, ValueError):
        return data
    return data[entry.offset_data : entry.offset_data + entry.size]


def _decompress(data: bytes) -> bytes:
    unpacker = zlib.decompressobj(wbits=GZIP_BITS)
    try:
        found = unpacker.decompress(data, RESTORE_BYTES_MAX)
    except zlib.error as error:
        raise ProtocolError(f"the snapshot cannot be decompressed: {error}") from error
    if not unpacker.eof:
        raise ProtocolError("the snapshot is incomplete, or too large")
    return found

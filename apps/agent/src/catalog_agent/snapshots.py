"""Snapshot files in archives of the form that Consul's tools expect.

`catalog.cluster.backup_file` has the file itself. The HTTP interface puts it into an archive, and
both that interface and the command restore either form.
"""

from __future__ import annotations

import json
import tarfile
import zlib
from collections import defaultdict
from collections.abc import AsyncIterator
from hashlib import sha256
from io import BytesIO
from typing import Final

import trio

from catalog.cluster import backup_file
from catalog.cluster.backup_file import MARK, Saved, split_head
from catalog.errors import ProtocolError
from catalog.client.base import Registry
from catalog.store.snapshot import parts_by_table

GZIP_MARK: Final = b"\x1f\x8b"
GZIP_BITS: Final = 16 + zlib.MAX_WBITS
"""Tells `zlib` to read and write the format of gzip."""
STATE_FILE: Final = "state.bin"
"""The name of the snapshot file in an archive."""
UNPACKED_BYTES_MAX: Final = 1024 * 1024 * 1024
"""Size of a compressed snapshot after decompression."""


def count_rows(saved: Saved) -> dict[str, int]:
    """Return the numbers of nodes, instances, keys and tokens; may raise `ProtocolError`."""
    parts = defaultdict(list, parts_by_table(saved.image))
    nodes = [node for part in parts["services"] for node in part]
    return {
        "nodes": len(nodes),
        "instances": sum(len(node["instances"]) for node in nodes),
        "keys": sum(map(len, parts["keys"])),
        "tokens": sum(map(len, parts["acl-tokens"])),
    }


async def archived(first: bytes, rest: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    """Yield the parts from `save` as a gzipped tar archive, which `consul snapshot save` checks."""
    head, packer = split_head(first)[0], zlib.compressobj(wbits=GZIP_BITS)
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
    return backup_file.unpack(data)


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
    saved = await trio.to_thread.run_sync(unpack, data)
    return await backup_file.restore(catalog.ask, saved.image)

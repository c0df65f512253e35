"""Backups without files, and the commands that restore them."""

from __future__ import annotations

import zlib

from catalog_agent.features.restores import Restores
from quorum._core.messages import SnapshotMark
from quorum.storage._snapshot_file import pack_snapshot_head
from tests.catalog.stores import Store


def backup_of(store: Store, *, version: int = 1) -> bytes:
    """Return the backup file of a store."""
    state = store.snapshot()
    mark = SnapshotMark(store.index, 1, round(store.time * 1000), version=version)
    return pack_snapshot_head(mark, len(state), zlib.crc32(state)) + state


def chunks_of(data: bytes, *, size: int = 500) -> list[tuple[str, int, bytes, bool]]:
    """Cut a file into the arguments of `Restores.add`."""
    packed = zlib.compress(data)
    starts = range(0, len(packed), size)
    return [("r1", n, packed[at : at + size], at == starts[-1]) for n, at in enumerate(starts)]


def add(store: Store, *chunks: tuple[str, int, bytes, bool]) -> int:
    """Apply the commands for some chunks, and return the last index."""
    for upload, number, data, is_last in chunks:
        store.do(Restores.add, upload, number, data, is_last=is_last)
    return store.index


def restore(store: Store, source: Store) -> int:
    """Restore the backup of one store in another one."""
    return add(store, *chunks_of(backup_of(source)))

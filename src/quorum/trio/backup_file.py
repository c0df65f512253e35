"""Writes a backup: a snapshot's file (`quorum.storage.snapshot_file`) under a name of your own."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TypeVar

import trio

from quorum.core.messages import SnapshotMark
from quorum.storage import CHUNK_BYTES, StoredSnapshot
from quorum.storage.disk import Disk, RealDisk
from quorum.storage.snapshot_file import Draft

T = TypeVar("T")


async def write_backup(
    path: Path, mark: SnapshotMark, snapshot: StoredSnapshot, disk: Disk | None
) -> None:
    """Copy a snapshot to a file, durably. After an error an earlier file of this name is intact.

    The real disk is written in threads, a simulated one directly.
    """

    async def run(call: Callable[[], T]) -> T:
        return await trio.to_thread.run_sync(call) if disk is None else call()

    unfinished = path.with_name(f"{path.name}.new")
    draft = await run(partial(Draft, disk or RealDisk(), unfinished, mark, sync=True))
    try:
        for offset in range(0, snapshot.size, CHUNK_BYTES):
            await run(partial(draft.write, await snapshot.read(offset, CHUNK_BYTES)))
        await run(partial(draft.save, path.name))
    finally:
        draft.discard()

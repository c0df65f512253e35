"""Backups: snapshot files (`quorum.storage._snapshot_file`) at a path that the user chooses."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from typing import TypeVar

import trio

from quorum._core.messages import SnapshotMark
from quorum._machine.session_snapshot import wrapped_offset
from quorum._machine.snapshot_header import is_outdated, split_header
from quorum.errors import StorageError, UnsupportedFormat
from quorum.storage import CHUNK_BYTES, StoredSnapshot
from quorum.storage._backup_target import choose_target, raise_if_saved_beside
from quorum.storage._disk import Disk, RealDisk, Source
from quorum.storage._snapshot_file import Draft, SnapshotFile, check_snapshot, check_snapshot_format
from quorumkit._behaviours import INITIAL_LIBRARY_VERSION, OUTDATED
from quorumkit._durable_files import temporary_path
from quorumkit._progress import note_progress

T = TypeVar("T")

GZIP_MAGIC = b"\x1f\x8b"


async def write_backup(
    path: Path, mark: SnapshotMark, snapshot: StoredSnapshot, disk: Disk | None
) -> None:
    """Copy a snapshot to a file, durably. After an error an earlier file of this name is intact.

    The real disk is written in threads, a simulated one directly.
    """

    async def run(call: Callable[[], T]) -> T:
        return await trio.to_thread.run_sync(call) if disk is None else call()

    target = await run(partial(choose_target, path, mark.members.cluster_id, mark.index, disk))
    unfinished = temporary_path(path)
    draft = await run(partial(Draft, disk or RealDisk(), unfinished, mark, sync=True))
    state_offset = 0
    library_version = INITIAL_LIBRARY_VERSION
    try:
        for offset in range(0, snapshot.size, CHUNK_BYTES):
            note_progress("saving the backup", offset, snapshot.size)
            chunk = await snapshot.read(offset, CHUNK_BYTES)
            state_offset = state_offset if offset else wrapped_offset(chunk)
            if offset <= state_offset < offset + len(chunk):
                library_version = split_header(chunk[state_offset - offset :])[0].library_version
            await run(partial(draft.write, chunk))
        await run(partial(draft.save, target.name, library_version))
    finally:
        draft.discard()
    raise_if_saved_beside(path, target)


@contextmanager
def open_backup(
    path: Path, disk: Disk | None = None
) -> Iterator[tuple[SnapshotMark, Iterator[bytes]]]:
    """Check a backup, and yield its mark and the chunks of its state. This blocks."""
    with closing((disk or RealDisk()).open(path)) as source:
        yield check_backup(str(path), source)


def check_backup(name: str, source: Source) -> tuple[SnapshotMark, Iterator[bytes]]:
    """Return the mark of a backup and the chunks of its state, or raise `StorageError`."""
    if source.read_at(len(GZIP_MAGIC), 0) == GZIP_MAGIC:
        raise StorageError(
            f"{name} is compressed, so unpack it first. If it is from `GET /v1/snapshot` or "
            f"`consul snapshot save`, run `tar -xzf FILE state.bin`, and restore state.bin"
        )
    check_snapshot_format(name, source)
    note_progress("checking the backup")
    try:
        backup = check_snapshot(source)
    except ValueError as error:
        raise StorageError(f"{name} is not an intact backup: {error}") from None
    data = SnapshotFile(source, backup.start, backup.size)
    state_offset = wrapped_offset(data.read(0, CHUNK_BYTES))
    head = data.read(state_offset, CHUNK_BYTES) if 0 < state_offset < data.size else b""
    if is_outdated(head):
        raise UnsupportedFormat(f"{name} {OUTDATED}")
    return backup.mark, _chunks_of(data)


def _chunks_of(data: SnapshotFile) -> Iterator[bytes]:
    for offset in range(0, data.size, CHUNK_BYTES):
        note_progress("restoring the backup", offset, data.size)
        yield data.read(offset, CHUNK_BYTES)

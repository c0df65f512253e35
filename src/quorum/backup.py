"""Restoring a backup, from Python. Operators use the command `quorum backup restore`."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import trio
from attrs import evolve

from quorum.core.events import Recovered
from quorum.core.messages import Entries, Index, Members
from quorum.errors import StorageError
from quorum.storage import CHUNK_BYTES, Storage
from quorum.storage.disk import Disk, RealDisk
from quorum.storage.snapshot_file import SnapshotFile, check_snapshot, check_snapshot_format
from quorum.trio.recovery import begin_recovery

__all__ = ["restore"]


async def restore(
    path: str | Path,
    storage: Storage,
    members: Members,
    *,
    first_index: Index | None = None,
    disk: Disk | None = None,
) -> None:
    """Put a backup into an empty storage, whose server then starts as a new cluster.

    It reads the file in the event loop, so call it before your program serves requests.

    Args:
        path: a file that `Client.backup` or `Server.backup` has written.
        storage, members, first_index: see `quorum.recover.recover`.
        disk: a simulated disk that has the file, for tests.

    Raises:
        StorageError: the file is damaged, or the storage is not empty; nothing was restored.
        UnsupportedFormat: the file is of a release that is too far from this one.
        ConfigError: see `quorum.recover.recover`.
        OSError: the file cannot be read.

    """
    with closing((disk or RealDisk()).open(Path(path))) as source:
        check_snapshot_format(str(path), source)
        try:
            backup = check_snapshot(source)
        except ValueError as error:
            raise StorageError(f"{path} is not an intact backup: {error}") from None
        mark, data = backup.mark, SnapshotFile(source, backup.start, backup.size)
        found = Recovered(mark.term, None, mark, Entries(mark.index + 1), mark.term)
        order = begin_recovery(found, getattr(storage, "node", None), members, first_index)
        try:
            if (await storage.load()).entries.last:
                raise StorageError(
                    "the storage has data, which was not touched: use an empty one, or move the "
                    "old data directory away"
                )
            incoming = await storage.receive_snapshot(mark)
            try:
                for offset in range(0, data.size, CHUNK_BYTES):
                    await incoming.write(data.read(offset, CHUNK_BYTES))
                await incoming.save()
            finally:
                incoming.discard()
            await storage.persist([evolve(order, reset=mark)])
        finally:
            with trio.CancelScope(shield=True):
                await storage.close()

"""Restoring a backup, from Python. Operators use the command `quorum backup restore`."""

from __future__ import annotations

from pathlib import Path

import trio
from attrs import evolve

from quorum.core.events import Recovered
from quorum.core.messages import Entries, Index, Members
from quorum.errors import StorageError
from quorum.storage import Storage
from quorum.storage.disk import Disk
from quorum.trio.backup_file import open_backup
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
    with open_backup(Path(path), disk) as (mark, chunks):
        found = Recovered(mark.term, None, mark, Entries(mark.index + 1), mark.term)
        order = begin_recovery(found, getattr(storage, "node", None), members, first_index)
        try:
            if (await storage.load()).entries.last:
                raise StorageError(
                    "the storage already has data: use an empty one, or move the old data "
                    "directory away"
                )
            incoming = await storage.receive_snapshot(mark)
            try:
                for chunk in chunks:
                    await incoming.write(chunk)
                await incoming.save()
            finally:
                incoming.discard()
            await storage.persist([evolve(order, reset=mark)])
        finally:
            with trio.CancelScope(shield=True):
                await storage.close()

"""Recovery from the loss of a majority, from Python. Operators use the command `quorum recover`."""

from __future__ import annotations

import trio

from quorum._core.messages import Index, Members
from quorum._trio.recovery import begin_recovery
from quorum.storage import Storage

__all__ = ["recover"]


async def recover(storage: Storage, members: Members, *, first_index: Index | None = None) -> None:
    """Make the data of one surviving server a new cluster, after a majority is lost for good.

    Everything in its log counts as committed, and writes that only the others had are lost. Unlike
    the command `quorum recover`, this makes no copy of the data first.

    Args:
        storage: the storage of a server that does not run. It is loaded and closed.
        members: the members of the new cluster; best this server alone.
        first_index: the index at which the new log begins. It must exceed every index that any
            cluster with this data has reached; None: the time in microseconds.

    Raises:
        ConfigError: this server is not one of the voters, or the first index is not beyond its log.
        StorageError: the storage is damaged or in use.

    """
    try:
        found, node = await storage.load(), getattr(storage, "node", None)
        await storage.persist([begin_recovery(found, node, members, first_index)])
    finally:
        with trio.CancelScope(shield=True):
            await storage.close()

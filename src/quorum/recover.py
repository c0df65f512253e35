"""Recover from permanent quorum loss in Python. Operators use the `quorum recover` command.

This module is provisional, and may change in any release.
"""

from __future__ import annotations

import trio

from quorum._core.messages import Index, Members
from quorum._server.lifecycle.recovery import begin_recovery
from quorum.storage import Storage

__all__ = ["recover"]


async def recover(storage: Storage, members: Members, *, first_index: Index | None = None) -> None:
    """Turn one surviving server's data into a new cluster after permanent quorum loss.

    Everything in the survivor's log is treated as committed, and writes that reached only the other
    servers are lost. Unlike the `quorum recover` command, this does not back up the data first.

    Args:
        storage: the storage of a stopped server. It is loaded and closed.
        members: the members of the new cluster, ideally just this server.
        first_index: the index at which the new log begins. It must exceed every index that any
            cluster with this data has reached. Defaults to the current time in microseconds.

    Raises:
        ConfigError: this server is not one of the voters, or the first index is not beyond its log.
        StorageError: the storage is corrupt or in use.

    """
    try:
        found, node = await storage.load(), getattr(storage, "name", None)
        await storage.persist([begin_recovery(found, node, members, first_index)])
    finally:
        with trio.CancelScope(shield=True):
            await storage.close()

"""Work that only the leader does: when it becomes leader, after changes, and at intervals."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from math import inf
from typing import TYPE_CHECKING, Final

import trio

from quorum import NotLeader, QuorumError, Stopped

if TYPE_CHECKING:
    from quorum import Server
    from quorum.core import Announce

log = logging.getLogger("catalog")

RETRY_SECONDS: Final = 0.5
GRACE_SECONDS: Final = 60.0
"""For this time after its start an agent does not conclude from gossip that a node is gone."""


def check_leader(server: Server) -> None:
    """Raise `NotLeader` unless this server leads; the request is then forwarded."""
    if not server.is_leader:
        raise NotLeader(server.leader)


async def repeat_while_leading(
    server: Server,
    work: Callable[[], Awaitable[float]],
    *,
    wait_change: Callable[[], Awaitable[None]],
    collect: float = 0.0,
) -> None:
    """Repeat some work while this server leads, until cancelled.

    Args:
        server: the Raft server.
        work: returns the seconds until it is due again. After an error it is repeated soon.
        wait_change: waits for a change that makes the work due.
        collect: seconds to wait for further changes after the first one.

    """
    due = trio.Event()

    async def follow_roles() -> None:
        seen: Announce | None = None
        with suppress(Stopped):
            while True:
                seen = await server.wait_role_change(seen)
                due.set()

    async def follow_changes() -> None:
        while True:
            await wait_change()
            await trio.sleep(collect)
            due.set()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(follow_roles)
        nursery.start_soon(follow_changes)
        while True:
            due = trio.Event()
            seconds = inf
            if server.is_leader:
                try:
                    seconds = await work()
                except QuorumError as error:
                    log.info("the leader's work was interrupted: %s", error)
                    seconds = RETRY_SECONDS
            with trio.move_on_after(seconds):
                await due.wait()

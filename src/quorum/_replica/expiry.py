"""The leader's timer for objects whose contents expire (`quorum._objects.expiring`)."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from logging import ERROR, WARNING
from math import inf
from typing import Final

import trio

from quorum._log import log_event
from quorum._objects.failures import with_class_name
from quorum._server.server import Server
from quorum.errors import CommandFailed, Indeterminate, QuorumError, Unavailable
from quorumkit._tasks.nursery import background_tasks

FAILURE_SECONDS: Final = 5.0
"""The pause after a tick has failed."""

PAUSE_SECONDS_MIN: Final = 0.01
"""The shortest time between two ticks, so that items which expire together share one tick."""

FUTILE_TICKS_MAX: Final = 500
"""Ticks for one expiry time after which the leader warns. A few are normal if `_expire` limits its
work."""


async def expire_while_leading(
    server: Server, next_expiry: Callable[[], float | None], tick: Callable[[], Awaitable[float]]
) -> None:
    """Run `expire_on_time` whenever this server leads, until it stops.

    `next_expiry` reads the local object, and `tick` replicates `Expiring.tick`. Both return
    cluster time in seconds.
    """
    with suppress(QuorumError):
        announcement = await server.wait_role_change()
        while True:
            async with background_tasks() as nursery:
                if server.is_leader:
                    nursery.start_soon(expire_on_time, server, next_expiry, tick)
                announcement = await server.wait_role_change(announcement)


async def expire_on_time(
    server: Server, next_expiry: Callable[[], float | None], tick: Callable[[], Awaitable[float]]
) -> None:
    """Propose a tick whenever something is due, until cancelled."""
    offset = -inf  # trio's time minus cluster time; the first tick measures it
    last_due: float | None = None
    ticks = 0
    while True:
        due = next_expiry()
        if due != last_due:
            last_due = due
            ticks = 0
        seconds = inf if due is None else due + offset - trio.current_time()
        if seconds > 0:
            with trio.move_on_after(seconds):
                await server.wait_applied(server.applied_index + 1)
                continue
        try:
            started_at = trio.current_time()
            offset = started_at - await tick()
            ticks += 1
            if ticks == FUTILE_TICKS_MAX:
                _warn_of_futile_ticks()
        except (Indeterminate, Unavailable):
            pass
        except CommandFailed as error:
            text = "nothing can expire: %(error)s"
            log_event(ERROR, "expiry_failed", text, error=with_class_name(error), exc_info=error)
            await trio.sleep(FAILURE_SECONDS)
        await trio.sleep(PAUSE_SECONDS_MIN)


def _warn_of_futile_ticks() -> None:
    text = (
        "`next_expiry` has returned the same time for %(ticks)d ticks, which fill the log: let "
        "`_expire` remove or postpone everything that is due"
    )
    log_event(WARNING, "expiry_stuck", text, ticks=FUTILE_TICKS_MAX)

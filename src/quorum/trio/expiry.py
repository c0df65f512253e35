"""The leader's timer for objects whose contents expire (`quorum.machine.expiring`)."""

from __future__ import annotations

from contextlib import suppress
from logging import ERROR
from math import inf
from typing import TYPE_CHECKING, Final

import trio

from quorum.errors import CommandFailed, QuorumError, SessionExpired, Unavailable
from quorum.log import log_event
from quorum.machine.expiring import Expiring
from quorumkit.nursery import background_tasks

if TYPE_CHECKING:
    from quorum.trio.replica import Replica

QUIET_SECONDS_MAX: Final = 5.0
"""The longest time without a log entry while something waits to expire. A new leader continues
cluster time from the last entry, so an election delays an expiry by this and its own duration."""

PAUSE_SECONDS_MIN: Final = 0.01
"""The least time between two ticks, so that one tick serves many expiries."""


async def expire_while_leading(part: Replica[Expiring]) -> None:
    """Run `expire_on_time` whenever this server leads, until it stops."""
    with suppress(QuorumError):
        seen = await part.server.wait_role_change()
        while True:
            async with background_tasks() as nursery:
                if part.server.is_leader:
                    nursery.start_soon(expire_on_time, part)
                seen = await part.server.wait_role_change(seen)


async def expire_on_time(part: Replica[Expiring]) -> None:
    """Propose a tick whenever something is due, until cancelled."""
    server = part.server
    offset = -inf  # trio's time minus cluster time; the first tick measures it
    while True:
        due = part.peek(lambda state: state.next_expiry())
        seconds = inf if due is None else min(due + offset - trio.current_time(), QUIET_SECONDS_MAX)
        if seconds > 0:
            with trio.move_on_after(seconds):
                await server.wait_applied(server.applied_index + 1)
                continue
        try:
            began = trio.current_time()
            offset = began - await part.do(Expiring.tick)
        except (SessionExpired, Unavailable):
            pass
        except CommandFailed as error:
            log_event(ERROR, "expiry_failed", "nothing can expire: %(error)s", error=str(error))
            await trio.sleep(QUIET_SECONDS_MAX)
        await trio.sleep(PAUSE_SECONDS_MIN)

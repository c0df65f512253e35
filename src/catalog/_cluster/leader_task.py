"""Leader-only work, which runs on election, after changes and periodically."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from logging import INFO, WARNING
from random import Random
from typing import Any, Final

import trio

import quorum
from catalog._cluster.log import log_event
from quorum import ProposalError, QuorumError, Stopped
from quorum.errors import NotLeader
from quorumkit._tasks.backoff import pauses
from quorumkit._tasks.nursery import background_tasks

PAUSE_SECONDS_MIN: Final = 0.001
"""The shortest pause. A pause of only a rounding error would not advance a virtual clock."""
RETRY_SECONDS_AFTER_OUTAGE: Final = (0.25, 0.5)
"""The first and the longest pause after the work was interrupted, as by a lost quorum."""
RETRY_SECONDS_AFTER_ERROR: Final = (1.0, 60.0)
"""The same after other errors, such as `Refused`. Each such attempt may add a log entry."""
GRACE_SECONDS: Final = 60.0
"""For this time after its start an agent does not conclude from gossip that a node is gone."""


def check_leader(server: quorum.Server) -> None:
    """Raise `NotLeader` unless this server leads."""
    if not server.is_leader:
        raise NotLeader(server.leader)


async def repeat_while_leading(
    server: quorum.Server,
    work: Callable[[], Awaitable[float]],
    *,
    wait_change: Callable[[], Awaitable[None]],
) -> None:
    """Run the work repeatedly while this server is the leader, until the server stops.

    The work runs for one term: it begins when the state has all acknowledged writes, and is
    cancelled when leadership is lost.

    Args:
        server: the Raft server.
        work: returns the seconds until it is due again. After a `QuorumError` it is retried.
        wait_change: waits for a change that makes the work due.

    """
    with suppress(Stopped):
        role_state = await server.wait_role_change()
        while True:
            async with background_tasks() as nursery:
                term = _term_as_leader(role_state)
                if term is not None:
                    nursery.start_soon(_repeat, server, work, wait_change)
                while _term_as_leader(role_state) == term:
                    role_state = await server.wait_role_change(role_state)


def _term_as_leader(role_state: Any) -> int | None:
    """Return the term in which this server leads, if it does."""
    return role_state.term if role_state.role is quorum.Role.LEADER else None


async def _repeat(
    server: quorum.Server,
    work: Callable[[], Awaitable[float]],
    wait_change: Callable[[], Awaitable[None]],
) -> None:
    """Run `work` until cancelled: after each change, and whenever its delay has elapsed."""
    runner = _WorkRunner(server, work)
    due = trio.Event()

    async def follow_changes() -> None:
        while True:
            await wait_change()
            due.set()

    async with background_tasks() as nursery:
        nursery.start_soon(follow_changes)
        while True:
            due = trio.Event()  # a change during the work makes it due again
            delay = await runner.run_once()
            with trio.move_on_after(max(PAUSE_SECONDS_MIN, delay)):
                await due.wait()


class _WorkRunner:
    """Runs the leader's work during one term, and backs off after errors."""

    def __init__(self, server: quorum.Server, work: Callable[[], Awaitable[float]]) -> None:
        self._server = server
        self._work = work
        self._has_caught_up = False
        self._random = Random(server.name)  # seeded, so that simulations are deterministic
        self._reset_backoff()

    async def run_once(self) -> float:
        """Run the work, and return the seconds until its next run. A `QuorumError` is logged."""
        try:
            await self._catch_up()
            check_leader(self._server)
            delay = await self._work()
        except (ProposalError, Stopped) as error:
            delay = next(self._outage_delays)
            text = "the leader's work was interrupted: %(error)s"
            log_event(INFO, "work_interrupted", text, error=str(error))
        except QuorumError as error:
            delay = round(next(self._error_delays), 1)  # rounded for the log message
            text = "the leader's work failed, and will be retried in %(seconds)g s: %(error)s"
            log_event(WARNING, "work_failed", text, seconds=delay, error=str(error))
        else:
            self._reset_backoff()
        return delay

    async def _catch_up(self) -> None:
        """Pass a read barrier once per term, so that the work sees all acknowledged writes."""
        if not self._has_caught_up:
            await self._server.read_barrier()
            self._has_caught_up = True

    def _reset_backoff(self) -> None:
        self._outage_delays = pauses(*RETRY_SECONDS_AFTER_OUTAGE, self._random)
        self._error_delays = pauses(*RETRY_SECONDS_AFTER_ERROR, self._random)

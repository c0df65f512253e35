"""Runs the clients of a simulated cluster as tasks of a trio loop with virtual time.

The simulation handles one event after the other. When an event concerns a client, because it has a
result or its sleep is over, the simulation pauses until all clients wait again.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from math import inf
from random import Random
from typing import Generic, TypeVar

import trio
import trio.testing
from attrs import define, field

from quorum.errors import ProposalError, SessionExpired, Stopped
from quorum.testing.client import Client
from quorum.testing.history import History
from quorum.testing.scheduling import seeded
from quorum.trio.undo import Claims
from tests.simulation.raft.world.invariants import Violation
from tests.simulation.raft.world.trial import Trial, where

M = TypeVar("M")

COMPLETED = "workloads finished"
"""The name in `Report.operations` of the number of completed workloads."""


@define
class WorldClock(trio.abc.Clock):
    """The virtual time of the simulation, which goes on after its end until all tasks ended."""

    now: Callable[[], float]
    rest: float = 0.0

    def start_clock(self) -> None:
        """See `trio.abc.Clock`."""

    def current_time(self) -> float:
        """See `trio.abc.Clock`."""
        return self.now() + self.rest

    def deadline_to_sleep_time(self, deadline: float) -> float:
        """See `trio.abc.Clock`. The loop never really sleeps."""
        return deadline - self.current_time()


@define
class ClientTasks(Generic[M]):
    """`size` clients, each of which repeats the workload."""

    trial: Trial
    workload: Callable[[Client[M]], Awaitable[object]]
    size: int
    history: History
    _clock: WorldClock = field(init=False)
    _scope: trio.CancelScope = field(factory=trio.CancelScope, init=False)
    _news: bool = field(default=True, init=False)
    """True if a client can continue."""
    _alarm: float = field(default=inf, init=False)
    """The virtual time at which the next client wakes up."""

    def __attrs_post_init__(self) -> None:
        self._clock = WorldClock(lambda: self.trial.world.now)

    def run(self) -> None:
        """Run the trial to its end."""
        with seeded(self.trial.seed):
            trio.run(self._play, clock=self._clock)

    def noticed(self, done: trio.Event) -> Callable[[], None]:
        """Return a function that sets this event, and lets the clients continue."""

        def notice() -> None:
            done.set()
            self._news = True

        return notice

    async def _play(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._clients)
            for _ in self.trial.play():
                if self.trial.stopped and not self._scope.cancel_called:
                    self._cancel_clients()
                if self._news:
                    await self._turn()
            self.trial.stopped = True
            self._cancel_clients()
            while nursery.child_tasks:
                await trio.testing.wait_all_tasks_blocked()
                rest = trio.lowlevel.current_statistics().seconds_to_next_deadline
                if nursery.child_tasks and rest == inf:
                    raise RuntimeError("the workload does not end when it is cancelled")
                self._clock.rest += 0.0 if rest == inf else rest

    def _cancel_clients(self) -> None:
        self._scope.cancel()
        self._news = True

    async def _turn(self) -> None:
        """Let the clients continue until all of them wait."""
        world = self.trial.world
        self._news = False
        await trio.testing.wait_all_tasks_blocked()
        pause = trio.lowlevel.current_statistics().seconds_to_next_deadline
        if world.now + pause < self._alarm:
            self._alarm = world.now + pause
            world.after(pause, self._ring, self._alarm)

    def _ring(self, alarm: float) -> None:
        if alarm == self._alarm:
            self._alarm = inf
            self._news = True

    async def _clients(self) -> None:
        with self._scope:
            async with trio.open_nursery() as nursery:
                claims = Claims(nursery, inf)
                for number in range(1, self.size + 1):
                    chance = Random(f"{self.trial.seed} {number}")
                    client: Client[M] = Client(
                        f"c{number}", self.trial, chance, self.noticed, self.history, claims=claims
                    )
                    nursery.start_soon(self._repeat, client)

    async def _repeat(self, client: Client[M]) -> None:
        world = self.trial.world
        pause = world.pace.think
        while True:
            await trio.sleep(pause * client.random.uniform(0.1, 2))
            client.begin()
            try:
                await self.workload(client)
                world.clients.counts[COMPLETED] += 1
                pause = world.pace.think
            except Exception as error:  # noqa: BLE001 - raised by the simulation, unless expected
                if not is_expected(error):
                    world.after(0.0, _fail, error)
                    return
                pause = min(2 * pause, world.config.election_timeout)


def is_expected(error: Exception) -> bool:
    """Return True for errors that clients must expect under faults; the workload starts again."""
    if isinstance(error, ExceptionGroup):
        return all(map(is_expected, error.exceptions))
    return isinstance(error, ProposalError | SessionExpired | Stopped | trio.TooSlowError)


def _fail(error: Exception) -> None:
    hint = ": a workload runs on trio, not on asyncio" if "event loop" in str(error) else ""
    raise Violation("Workload", f"{where(error)}{hint}") from error

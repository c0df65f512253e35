"""Scheduled jobs keep their promises for a virtual month, through all kinds of faults.

Three copies run the real `every` against the real `Schedules`. A month of Raft's heartbeats and of
renewals would take hours, so two things are not real. A model stands for Raft: it applies commands
to one object after a random delay, also late or without an answer. And all time limits of locks and
jobs are `SCALE` times as long, so a lease lasts for two hours.

A shorter test has real servers, and the real time limits.
"""

from __future__ import annotations

from collections import defaultdict
from contextvars import ContextVar
from copy import deepcopy
from datetime import UTC, datetime, timedelta
from functools import cache, partial
from inspect import signature
from itertools import pairwise
from math import inf
from random import Random
from types import SimpleNamespace
from typing import Any
from zoneinfo import ZoneInfo

import pytest
import trio
from attrs import define
from trio.testing import MockClock

from quorum import Indeterminate, Moment
from quorum._config import Config
from quorum.batteries import Run, Schedules, every
from quorum.batteries import _lock as lock
from quorum.batteries._scheduling import clock_vote, jobs, schedules
from quorum.batteries._scheduling import records as job_records
from quorum.batteries._scheduling import scheduler as job_scheduler
from quorum.batteries._scheduling import worker as job_worker
from quorum.testing import open_cluster
from quorumkit._simulation.scheduling import seeded

SCALE = 480
LIMITS = {
    lock: "TICKET_SECONDS_MAX RETRY_SECONDS RELEASE_SECONDS EXPIRY_MARGIN",
    clock_vote: "TOLERANCE_SECONDS VOTE_SECONDS VOTE_SECONDS_MAX PERIODIC_VOTE_SECONDS",
    job_records: "TOLERANCE_SECONDS",
    job_scheduler: "CATCH_UP_SECONDS HEAD_START_SECONDS STAGGER_SECONDS RETRY_SECONDS "
    "RELEASE_SECONDS RETRY_PAUSE_SECONDS",
    job_worker: "CHECK_IN_SECONDS POLL_SECONDS JUMP_SECONDS RETRY_SECONDS VOTE_SECONDS "
    "PERIODIC_VOTE_SECONDS",
    jobs: "SHUTDOWN_GAP_SECONDS",
}
HOUR, DAY = 3600, 24 * 3600
LEASE, MONTH = 15 * SCALE, 30 * DAY
DURATIONS: dict[str, Any] = {"ttl": LEASE, "grace": jobs.GRACE * SCALE, "timeout": 6 * HOUR}
BERLIN = ZoneInfo("Europe/Berlin")
JOBS: dict[str, str | float] = {"nightly": "30 2 * * *", "hourly": HOUR}
NAMES = ("ann", "bob", "cem")

current_copy: ContextVar[Copy] = ContextVar("copy")


class Model:
    """Stands for the cluster. Its time stands still during an outage."""

    def __init__(self, nursery: trio.Nursery, random: Random) -> None:
        self.nursery, self.random = nursery, random
        self.state, self.index, self.changed = Schedules(), 0, trio.Event()
        self.down_until = self.seconds_down = 0.0

    def apply(self, command, arguments):
        self.index += 1
        moment = Moment(self.index, trio.current_time() - self.seconds_down)
        result = command(self.state, *arguments, *[moment] * takes_moment(command))
        self.changed.set()
        self.changed = trio.Event()
        return result


@cache
def takes_moment(command):
    return "at" in signature(command).parameters


class Copy:
    """One process, with the methods of a replica that `every` uses."""

    def __init__(self, name: str, model: Model) -> None:
        self.server, self.model = SimpleNamespace(name=name), model
        self.cut_off_until = self.frozen_until = 0.0
        self.may_stop, self.has_stopped, self.scope = trio.Event(), trio.Event(), trio.CancelScope()

    async def _network_delay(self):
        await trio.sleep(self.model.random.uniform(0, 20))
        while trio.current_time() < (until := max(self.cut_off_until, self.model.down_until)):  # noqa: ASYNC110 - faults may follow each other
            await trio.sleep_until(until)

    async def _in_background(self, work, undo=None):
        """Return the result of `work`, which goes on if the caller gives up."""
        results, is_done, is_awaited = [], trio.Event(), True

        async def run():
            results.append(await work())
            is_done.set()
            if undo and not is_awaited:
                await undo(results[0])

        self.model.nursery.start_soon(run)
        try:
            with trio.move_on_after(LEASE):
                await is_done.wait()
                return results[0]
        finally:
            is_awaited = False
        raise Indeterminate("there is no answer")

    async def _command(self, command, *arguments):
        await self._network_delay()
        result = self.model.apply(command, arguments)
        await self._network_delay()
        return result

    async def do(self, command, *arguments):
        return await self._in_background(partial(self._command, command, *arguments))

    async def do_or_undo(self, act, undo):
        without_timeout = SimpleNamespace(do=self._command)
        return await self._in_background(
            partial(act, without_timeout), partial(undo, without_timeout)
        )

    async def read(self, query, *arguments):
        await self._network_delay()
        return deepcopy(query(self.model.state, *arguments))

    def watch(self, query, *arguments):
        return Watch(self, lambda: query(self.model.state, *arguments))


class Watch:
    def __init__(self, copy, ask):
        self._copy, self._ask, self._seen = copy, ask, None

    def __aiter__(self):
        return self

    async def __anext__(self):
        while self._ask() == self._seen:
            await self._copy.model.changed.wait()
        await self._copy._network_delay()
        self._seen = self._ask()
        return self._seen


@define
class Attempt:
    """What a job has seen of one run. Times are true seconds since the start."""

    due: float
    run: Run
    copy: Copy
    began: float
    ended: float = inf
    was_frozen: bool = False
    is_complete: bool = False
    has_failed: bool = False


class World:
    """Runs the copies, harms them one fault after the other, and records what the jobs do."""

    def __init__(self, start: datetime, nursery: trio.Nursery, random: Random) -> None:
        self.start, self.nursery, self.random = start, nursery, random
        self.model = Model(nursery, random)
        self.attempts: dict[str, list[Attempt]] = defaultdict(list)
        self.disruptions: list[tuple[float, float]] = []
        """The periods in which due times may be skipped."""
        self.clock_errors: dict[str, float] = {}
        self.broken = ""
        """The machine on which each run fails."""
        self.next_fate = ""
        self.fates: dict[tuple[str, float], str] = {}
        """The runs that are "fatal" or "hung", by their job and due time."""
        self.copies: dict[str, Copy] = {}
        for name in NAMES:
            self.start_copy(name)

    def wall_clock(self) -> float:
        error = self.clock_errors.get(current_copy.get().server.name, 0.0)
        return self.start.timestamp() + trio.current_time() + error

    def start_copy(self, name: str) -> None:
        self.copies[name] = Copy(name, self.model)
        self.nursery.start_soon(self._run_copy, self.copies[name])

    async def _run_copy(self, copy: Any) -> None:
        async def run(name):
            job = partial(self._job, name)
            async with every(copy, JOBS[name], job, timezone=BERLIN, name=name, **DURATIONS):
                await copy.may_stop.wait()

        current_copy.set(copy)
        with copy.scope:
            async with trio.open_nursery() as nursery:
                for name in JOBS:
                    nursery.start_soon(run, name)
        copy.has_stopped.set()

    async def _job(self, name: str, run: Run) -> None:
        copy, due = current_copy.get(), (run.due - self.start).total_seconds()
        attempt = Attempt(due, run, copy, trio.current_time())
        self.attempts[name].append(attempt)
        if name == "hourly" and self.next_fate:
            self.fates[name, due], self.next_fate = self.next_fate, ""
        fate = self.fates.get((name, due))
        if fate == "fatal":
            self.nursery.start_soon(self.kill, copy)
        try:
            await trio.sleep(inf if fate else self.random.uniform(0, 1500))
        finally:
            attempt.was_frozen = trio.current_time() < copy.frozen_until
            with trio.CancelScope(shield=True):  # a frozen process notices no cancellation
                await trio.sleep_until(copy.frozen_until)
            attempt.ended = trio.current_time()
        run.token.check()
        attempt.is_complete = True
        if copy.server.name == self.broken or (not self.broken and self.random.random() < 0.05):
            attempt.has_failed = True
            raise OSError("the database is down")

    async def inject_faults(self) -> None:
        faults = [self.kill, self.freeze, self.cut_off, self.outage, self.rollout, self.step_clock]
        faults += [self.break_machine, self.fatal_run, self.hung_run]
        while trio.current_time() < MONTH - 3 * DAY:
            for fault in self.random.sample(faults, len(faults)):
                await trio.sleep(self.random.uniform(5, 10) * HOUR)
                if trio.current_time() < MONTH - 3 * DAY:
                    await fault(self.attempts["hourly"][-1].copy)

    async def _disrupt(self, hours: float) -> None:
        now = trio.current_time()
        self.disruptions.append((now - HOUR, now + hours * HOUR + 2 * LEASE))
        await trio.sleep(hours * HOUR)

    async def kill(self, copy: Copy) -> None:
        copy.cut_off_until = inf
        copy.scope.cancel()
        await self._disrupt(self.random.uniform(0, 5))
        self.start_copy(copy.server.name)

    async def freeze(self, copy: Copy) -> None:
        hours = self.random.uniform(0, 5)
        copy.frozen_until = copy.cut_off_until = trio.current_time() + hours * HOUR
        await self._disrupt(hours)

    async def cut_off(self, copy: Copy) -> None:
        hours = self.random.uniform(0, 5)
        copy.cut_off_until = trio.current_time() + hours * HOUR
        await self._disrupt(hours)

    async def outage(self, _copy: Copy) -> None:
        hours = self.random.choice((0.2, 6, 50))
        self.model.down_until = trio.current_time() + hours * HOUR
        self.model.seconds_down += hours * HOUR
        await self._disrupt(hours)

    async def rollout(self, _copy: Copy) -> None:
        for name in NAMES:
            self.copies[name].may_stop.set()
            await self.copies[name].has_stopped.wait()
            await trio.sleep(self.random.uniform(0, HOUR))
            self.start_copy(name)
            await trio.sleep(HOUR)

    async def break_machine(self, copy: Copy) -> None:
        self.broken, before = copy.server.name, len(self.attempts["hourly"])
        await trio.sleep(10 * HOUR)
        machines = [attempt.copy.server.name for attempt in self.attempts["hourly"][before:]]
        assert machines.count(self.broken) <= 1, "a job leaves a broken machine"
        self.broken = ""

    async def fatal_run(self, _copy: Copy) -> None:
        self.clock_errors = {}  # no other copy is left to correct a wrong clock
        self.next_fate = "fatal"
        await self._disrupt(20)

    async def hung_run(self, _copy: Copy) -> None:
        self.next_fate = "hung"
        await self._disrupt(16)

    async def step_clock(self, copy: Copy) -> None:
        """Make this clock wrong until the next step, which corrects it."""
        error = self.random.choice((-1, 1)) * self.random.choice((3 * HOUR, DAY, 365 * DAY))
        self.clock_errors = {} if self.clock_errors else {copy.server.name: error}


def true_due_times(name: str, start: datetime) -> list[float]:
    """Compute them without the code under test."""
    if name == "hourly":
        return list(range(HOUR, MONTH + DAY, HOUR))
    times = []
    for day in range(1, 32):
        night = (start + timedelta(days=day)).replace(hour=2, minute=30, tzinfo=BERLIN)
        if night.astimezone(UTC).astimezone(BERLIN).hour == 3:  # summer time skips 02:30
            night = night.replace(hour=3, minute=0)
        times.append((night - start).total_seconds())
    return times


def check(world: World, name: str) -> None:
    attempts, due_times = world.attempts[name], true_due_times(name, world.start)
    following = dict(pairwise(due_times))
    is_disrupted = lambda time: any(first <= time <= last for first, last in world.disruptions)
    for attempt in attempts:
        assert attempt.due in following, "a run is for a time of its schedule"
        assert attempt.began >= attempt.due - 1, "no run is early"
        decided = attempt.began - LEASE  # at the earliest, if the network has held the run up
        if decided - attempt.due > job_scheduler.CATCH_UP_SECONDS and attempt.run.attempt == 1:
            assert following[attempt.due] > decided, "missed times lead to one run"
    for earlier, later in pairwise(attempts):
        is_fenced = earlier.was_frozen and not earlier.is_complete
        assert earlier.ended <= later.began or is_fenced, "runs do not overlap"
        assert earlier.due <= later.due, "no due time returns"
        assert earlier.run.token < later.run.token, "tokens rise"
        if earlier.due == later.due:
            assert earlier.has_failed or is_disrupted(earlier.ended), "no success is repeated"
            assert earlier.run.attempt < later.run.attempt, "a repetition can tell"
        elif fate := world.fates.get((name, earlier.due)):
            limit = schedules.ATTEMPTS_MAX if fate == "fatal" else 2
            assert limit == earlier.run.attempt, "a run that cannot end is given up"
        else:
            assert earlier.is_complete, "each run that begins is run to its end"
            assert not earlier.has_failed or earlier.run.attempt > 1, "a failure is retried"
    skipped = {due for due in due_times if due < MONTH - HOUR} - {
        attempt.due for attempt in attempts
    }
    for failed, retry in pairwise(attempts):
        if failed.has_failed and failed.due == retry.due:
            skipped = {due for due in skipped if not failed.due < due < retry.ended}
    assert all(map(is_disrupted, skipped)), "only a fault skips a due time"


async def run_month(start: datetime, seed: int, patch: pytest.MonkeyPatch) -> World:
    async with trio.open_nursery() as nursery:
        world = World(start, nursery, Random(seed))
        patch.setattr(job_worker, "time", SimpleNamespace(time=world.wall_clock))
        nursery.start_soon(world.inject_faults)
        await trio.sleep_until(MONTH)
        nursery.cancel_scope.cancel()
    return world


@pytest.mark.long
@pytest.mark.parametrize(("month", "seed"), [(3, 1), (10, 2)], ids=["spring", "autumn"])
def test_each_scheduled_run_of_a_month_completes_once(month, seed, monkeypatch):
    """Daylight saving time begins or ends in that month."""
    for module, names in LIMITS.items():
        for name in names.split():
            monkeypatch.setattr(module, name, getattr(module, name) * SCALE)
    start = datetime(2027, month, 10, 12, tzinfo=UTC)
    with seeded(seed):
        world = trio.run(run_month, start, seed, monkeypatch, clock=MockClock(autojump_threshold=0))

    for name in JOBS:
        check(world, name)
    assert any(attempt.run.attempt > 1 for attempt in world.attempts["hourly"]), (
        "faults have hit runs"
    )
    assert {"fatal", "hung"} == set(world.fates.values())


@pytest.mark.long
async def test_jobs_survive_a_broken_machine_a_fatal_run_and_a_hung_run(
    autojump_clock, monkeypatch
):
    """The job is due every ten seconds. The fatal run takes the server of its machine with it."""
    start, fatal, hung = datetime(2027, 1, 1, tzinfo=UTC), 50, 200
    clock = SimpleNamespace(time=lambda: start.timestamp() + trio.current_time())
    monkeypatch.setattr(job_worker, "time", clock)
    attempts, running = [], trio.Lock()

    async def job(name, has_died, run):
        due = (run.due - start).total_seconds()
        attempts.append(
            SimpleNamespace(due=due, name=name, token=run.token, overlaps=running.locked())
        )
        async with running:
            if due == fatal:
                has_died.set()
            await trio.sleep(inf if due in (fatal, hung) else 1)
        if name == attempts[0].name:
            raise OSError("the database is down")

    async def supervise(name):
        while True:
            has_died = trio.Event()
            own_job = partial(job, name, has_died)
            async with every(cluster.replicas[name], 10, own_job, name="job", timeout=15, grace=0):
                await has_died.wait()
                await cluster.stop(name)
            await trio.sleep(5)
            await cluster.start(name)

    config = Config(heartbeat=0.5, election_timeout=2.0)
    async with open_cluster(Schedules, config=config) as cluster, trio.open_nursery() as nursery:
        for name in cluster.replicas:
            nursery.start_soon(supervise, name)
        await trio.sleep_until(295)
        statuses = [
            (await replica.read(Schedules.jobs))["job"] for replica in cluster.replicas.values()
        ]
        nursery.cancel_scope.cancel()

    times = [attempt.due for attempt in attempts]
    assert [10, 10, 20, 30, 40] + [fatal] * schedules.ATTEMPTS_MAX == [
        due for due in times if due <= fatal
    ]
    assert 2 == times.count(hung)
    assert [260, 270, 280, 290] == times[-4:]
    for earlier, later in pairwise(attempts):
        assert earlier.token < later.token
        assert not later.overlaps
        if earlier.due in (fatal, hung) or earlier.name == attempts[0].name:
            assert earlier.name != later.name, "another machine is preferred"
    assert [2] * 3 == [status.failures for status in statuses], "the fatal run and the hung one"

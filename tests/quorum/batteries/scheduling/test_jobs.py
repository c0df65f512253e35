"""`every` runs a job once for each due time. `tests/simulation/test_quorum_jobs.py` adds faults."""

import asyncio
import os
import queue
import signal
import subprocess
import sys
import threading
from collections import defaultdict
from contextlib import AsyncExitStack, asynccontextmanager
from contextvars import ContextVar
from datetime import UTC, datetime, timedelta, timezone
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
import trio
from attrs import define, field
from prometheus_client import CollectorRegistry

from quorum import Moment, aio, blocking
from quorum._cli.app import main
from quorum._config import Config
from quorum.batteries import Run, Schedules, every
from quorum.batteries._job_records import JobStatus
from quorum.batteries._scheduling import worker as job_worker
from quorum.batteries._scheduling.clock_vote import ClockVote
from quorum.batteries._scheduling.records import FORGET_SECONDS, PERIODS_MAX, JobRecord
from quorum.batteries._scheduling.scheduler import Scheduler
from quorum.batteries._scheduling.schedules import ATTEMPTS_MAX, Claim
from quorum.lowlevel import Members, MemoryNetwork, MemoryStorage, TcpLinks
from quorum.lowlevel import open_replica as open_in_trio
from quorum.metrics import exported_jobs
from quorum.testing import open_cluster
from quorumkit import free_ports

START = datetime(2027, 1, 1, tzinfo=UTC)
YEAR = 365 * 24 * 3600
PROMPT = Config(campaign_at_start=True)
SLOW = Config(heartbeat=0.5, election_timeout=2.0)  # fewer messages in each virtual second

machine: ContextVar[str] = ContextVar("machine", default="ann")


@pytest.fixture
def errors(monkeypatch):
    """The seconds by which each machine's clock is ahead. A right one begins at `START`."""
    errors = defaultdict(float)
    clock = lambda: START.timestamp() + trio.current_time() + errors[machine.get()]
    monkeypatch.setattr(job_worker, "time", SimpleNamespace(time=clock))
    return errors


@pytest.fixture
def no_retry_pause(monkeypatch):
    monkeypatch.setattr("quorum.batteries._scheduling.scheduler.RETRY_PAUSE_SECONDS", 0)


def alone(links=None, config=PROMPT):
    storage = MemoryStorage(members=Members(voters=("ann",)))
    return {"storage": storage, "links": links or MemoryNetwork().link("ann"), "config": config}


@pytest.fixture
async def schedules(errors):
    async with open_in_trio("ann", Schedules(), **alone(config=SLOW)) as replica:
        yield replica


class Job:
    """Records the second after `START` for which each run was due, and its attempt."""

    def __init__(self, seconds=0.0):
        self.seconds, self.due, self.attempts, self.tokens, self.machines = seconds, [], [], [], []

    async def run(self, run):
        self.due.append((run.due - START).total_seconds())
        self.attempts.append(run.attempt)
        self.tokens.append(run.token)
        self.machines.append(machine.get())
        await trio.sleep(self.seconds)


async def run_until(time, schedules, schedule, job):
    async with every(schedules, schedule, job.run):
        await trio.sleep_until(time)


async def test_a_restart_neither_skips_nor_repeats_a_job_run(autojump_clock, schedules):
    """The run that is in progress finishes, and the next worker catches up after a short gap."""
    job = Job(0.5)
    await run_until(5.2, schedules, 1, job)
    await trio.sleep(3)
    await run_until(20.2, schedules, 1, job)

    assert list(range(int(job.due[0]), 21)) == job.due
    assert {1} == set(job.attempts)


async def test_runs_missed_during_an_outage_are_coalesced_into_one(autojump_clock, schedules):
    """It is for the last of them."""
    job = Job()
    await run_until(15, schedules, 10, job)
    await trio.sleep_until(55)
    await run_until(65, schedules, 10, job)

    assert [10, 50, 60] == job.due


@pytest.mark.long
async def test_a_cluster_that_waits_for_a_nightly_job_rarely_writes(autojump_clock, errors):
    """Each entry costs a sync on each server. There used to be over 600 in an hour."""
    config = Config(heartbeat=2.0, election_timeout=10.0, disk_grace=10.0)
    async with open_cluster(Schedules, config=config) as cluster, AsyncExitStack() as blocks:
        for replica in cluster.replicas.values():
            await blocks.enter_async_context(every(replica, "0 4 * * *", Job().run))
        await trio.sleep(100)
        before = replica.server.applied_index
        await trio.sleep(3600)

        assert replica.server.applied_index - before <= 30


async def test_an_interrupted_run_is_retried_with_a_higher_attempt_number(
    autojump_clock, schedules
):
    """It has the same due time, and a higher token and attempt."""
    job = Job(60)
    await run_until(11, schedules, 10, job)
    job.seconds = 0
    await run_until(25, schedules, 10, job)

    assert ([10, 10, 20], [1, 2, 1]) == (job.due, job.attempts)
    assert job.tokens[0] < job.tokens[1]


async def test_a_failure_is_logged_recorded_and_exported(autojump_clock, schedules, caplog):
    """After its second attempt, the job runs again at its next time, not before."""
    registry, runs = CollectorRegistry(), []

    async def job(run):
        runs.append(run.due)
        if len(runs) <= 2:
            raise KeyError("pear")

    def metric(name, **labels):
        return registry.get_sample_value(f"quorum_job_{name}", {"name": "sweep", **labels})

    async with every(schedules, 30, job, name="sweep"), exported_jobs(schedules, registry):
        await trio.sleep_until(59)
        status = (await schedules.read(Schedules.jobs))["sweep"]
        last = status.last_run
        assert (runs[0], "failed", "KeyError('pear')") == (last.due, last.outcome, last.error)
        assert last.copy.startswith("ann/")
        labels = {"outcome": "failed", "copy": last.copy}
        assert runs[0].timestamp() == metric("last_run_timestamp_seconds", **labels)
        assert status.next_due.timestamp() == metric("next_due_timestamp_seconds")
        assert metric("last_success_timestamp_seconds") is None
        await trio.sleep_until(69)
        assert runs[2].timestamp() == pytest.approx(metric("last_success_timestamp_seconds"), abs=1)
        assert [1, 1] == [
            metric("runs_total", outcome=outcome) for outcome in ("succeeded", "failed")
        ]

    assert [START + timedelta(seconds=30)] * 2 + [status.next_due] == runs
    assert [KeyError] == [
        record.exc_info[0] for record in caplog.records if record.event == "run_failed"
    ]


async def test_a_changed_schedule_begins_now_and_a_removed_job_is_not_due(
    autojump_clock, schedules
):
    """The times 12 and 16 of the new schedule had passed before the release."""
    job = Job()
    await run_until(17, schedules, 10, job)
    await run_until(25, schedules, 4, job)

    assert [10, 20, 24] == job.due
    assert [None] == [status.next_due for status in (await schedules.read(Schedules.jobs)).values()]


async def test_a_function_that_is_scheduled_twice_gets_a_warning(autojump_clock, schedules, caplog):
    """The methods of two objects have one name. A later release of the job is no second one."""
    async with every(schedules, 10, Job().run):
        await run_until(10, schedules, 10, Job())
    await run_until(20, schedules, 7, Job())

    assert 1 == [record.event for record in caplog.records].count("scheduled_twice")


def claim(state, worker, second, due):
    """Claim at this second after `START`, for a job that is due every ten seconds."""
    at, due = Moment(100 + second, second), START + timedelta(seconds=due)
    clock, next_due = START.timestamp() + second, due + timedelta(seconds=10)
    state.check_in(worker, clock, at)
    state.add_worker("sweep", worker, "every 0:00:10", at)
    request = Claim(worker, worker, clock, 15.0, state.record("sweep").revision, due, next_due)
    return state.claim("sweep", request, at)[0]


def test_a_run_is_claimed_when_it_is_due_by_one_worker_and_only_once():
    """A command may arrive late, after the lease has moved on or the run has ended."""
    state = Schedules()
    assert claim(state, "ann/1", 9, due=10) is None
    old = claim(state, "ann/1", 10, due=10)
    assert claim(state, "bob/1", 20, due=20) is None
    new = claim(state, "bob/1", 26, due=20)
    assert (old.due, 2) == (new.due, new.attempt)

    state.complete("sweep", old.token, START, "too late")
    for _ in range(2):
        state.complete("sweep", new.token, START, "")
    assert claim(state, "ann/1", 50, due=10) is None
    assert (1, 0) == (state.jobs()["sweep"].successes, state.jobs()["sweep"].failures)


def events(caplog):
    return [record.event for record in caplog.records]


async def status_of(schedules):
    (status,) = (await schedules.read(Schedules.jobs)).values()
    return status


async def test_a_run_that_is_interrupted_repeatedly_fails(autojump_clock, schedules, caplog):
    """It outlasts each of its workers. The schedule then continues."""
    job = Job(60)
    for attempt in range(ATTEMPTS_MAX):
        await run_until(51 + 7 * attempt, schedules, 50, job)
    await run_until(95, schedules, 50, job)
    status = await status_of(schedules)
    await run_until(101, schedules, 50, job)

    assert [50] * ATTEMPTS_MAX + [100] == job.due
    assert (1, "failed") == (status.failures, status.last_run.outcome)
    assert ATTEMPTS_MAX == events(caplog).count("run_interrupted")
    assert 1 == events(caplog).count("run_failed")


async def test_a_hung_run_is_logged_exported_and_ended_by_its_timeout(
    autojump_clock, schedules, caplog
):
    """Its second attempt hangs too."""
    job, registry = Job(YEAR), CollectorRegistry()
    async with (
        every(schedules, 10, job.run, name="sweep", timeout=15),
        exported_jobs(schedules, registry),
    ):
        await trio.sleep_until(22)
        assert "run_overdue" in events(caplog)
        assert registry.get_sample_value(
            "quorum_job_running_since_timestamp_seconds", {"name": "sweep"}
        )
        await trio.sleep_until(45)
        job.seconds = 0
        await trio.sleep_until(61)

    assert [10, 10, 50, 60] == job.due
    assert 1 == (await status_of(schedules)).failures == events(caplog).count("run_failed")


async def test_an_operator_triggers_a_job_and_cancels_a_run(autojump_clock, schedules):
    """A second request waits for the first run, and the schedule stays as it is."""
    job = Job(YEAR)
    async with every(schedules, 30, job.run, name="sweep"):
        await trio.sleep_until(10)
        assert not await schedules.do(Schedules.end_run, "sweep")
        await schedules.do(Schedules.run_now, "sweep")
        await trio.sleep_until(12)
        await schedules.do(Schedules.run_now, "sweep", START)
        with pytest.raises(ValueError, match="already requested"):
            await schedules.do(Schedules.run_now, "sweep")
        job.seconds = 0
        assert await schedules.do(Schedules.end_run, "sweep")
        await trio.sleep_until(31)

    assert pytest.approx([10, 0, 30], abs=0.5) == job.due
    assert 1 == (await status_of(schedules)).failures


async def test_a_run_that_ignores_cancellation_blocks_the_job_until_it_is_forced(
    autojump_clock, schedules
):
    """The shield stands for a thread that hangs. The failure shows before it returns."""
    other = Job()

    async def hang(_run):
        with trio.CancelScope(shield=True):
            await trio.sleep_until(70)

    async with every(schedules, 10, hang, name="sweep", timeout=2):
        await trio.sleep_until(11)
        async with every(schedules, 10, other.run, name="sweep"):
            await trio.sleep_until(45)
            assert [] == other.due
            assert "timeout" in (await status_of(schedules)).last_run.error
            await schedules.do(Schedules.end_run, "sweep", force=True)
            await trio.sleep_until(65)
            assert other.due


async def test_all_runs_of_a_stopping_worker_share_one_grace_period(autojump_clock, schedules):
    """With 20 seconds each, one after the other, the outer runs would finish too."""
    async with AsyncExitStack() as blocks:
        for name, seconds in {"a": 30, "b": 15, "c": 30, "d": 30}.items():
            await blocks.enter_async_context(
                every(schedules, 40, Job(seconds).run, name=name, grace=20)
            )
        await trio.sleep_until(41)

    statuses = await schedules.read(Schedules.jobs)
    assert [0, 1, 0, 0] == [status.successes for status in statuses.values()]


async def test_a_run_that_finishes_after_its_grace_period_is_not_repeated(
    autojump_clock, schedules
):
    """The shield stands for a thread that never checks its token."""

    async def job(_run):
        with trio.CancelScope(shield=True):
            await trio.sleep(8)

    await run_until(11, schedules, 10, SimpleNamespace(run=job))

    assert 1 == (await status_of(schedules)).successes


async def test_idle_jobs_write_nothing(autojump_clock, schedules):
    """What remains are the entries that keep the cluster's time."""

    async def entries_in_a_minute():
        await trio.sleep(15)
        before = schedules.server.applied_index
        await trio.sleep(60)
        return schedules.server.applied_index - before

    without_jobs = await entries_in_a_minute()
    async with AsyncExitStack() as blocks:
        for name in "abcde":
            await blocks.enter_async_context(every(schedules, "@yearly", Job().run, name=name))
        assert await entries_in_a_minute() <= without_jobs + 1


@pytest.mark.parametrize("seconds", [-20, 20])
async def test_the_stored_time_holds_for_a_worker_with_other_zone_rules(
    autojump_clock, schedules, seconds
):
    """Both know the zone by one name. The second does not run again at its own time of day."""
    job = Job()
    for offset, end in ((0, 10), (seconds, 90)):
        zone = timezone(timedelta(seconds=offset), "Mars")
        async with every(schedules, "1 0 * * *", job.run, timezone=zone):
            await trio.sleep_until(end)

    assert [60] == job.due


async def test_the_schedule_of_the_newest_worker_applies(autojump_clock, schedules):
    """When that release is rolled back, the old schedule returns."""
    job = Job()
    async with every(schedules, 10, job.run):
        await trio.sleep_until(11)
        await run_until(29, schedules, 9, job)
        await trio.sleep_until(41)

    assert [10, 18, 27, 30, 40] == job.due


async def test_a_workers_schedule_expires_with_the_worker(autojump_clock, schedules, monkeypatch):
    """The canary has made the job nightly by mistake, and then crashes."""
    job = Job()
    monkeypatch.setattr(Scheduler, "leave", AsyncMock())
    async with every(schedules, 10, job.run):
        await trio.sleep_until(11)
        await run_until(100, schedules, 86400, job)
        assert [10] == job.due
        await trio.sleep_until(145)
        assert 140 == job.due[-1]


def test_a_unit_test_can_construct_a_job_run():
    """It needs neither trio nor a server."""
    run = Run(START)
    run.token.wait(0)
    assert (1, 1) == (run.token, run.attempt)


def test_cloned_machines_vote_separately_on_the_time(monkeypatch):
    """They have the same name and process ID. The clone with the wrong clock has most workers."""
    vote, replica = ClockVote(), SimpleNamespace(server=SimpleNamespace(name="box"))
    for boot, clock in [("a", 30)] * 3 + [("b", 0), ("c", 0)]:
        monkeypatch.setattr(job_worker, "_machine_id", lambda boot=boot: boot)
        worker = job_worker.Worker(replica).id
        (vote.report if vote.number else vote.time_for)(worker, clock, 0)

    assert 10 == vote.time_for(worker, 10, 10)


def test_a_clock_vote_from_before_an_outage_does_not_overrule_new_workers():
    """The power failed while that vote was open."""
    state = Schedules()
    state.check_in("ann/1", 0.0, Moment(1, 0.0))
    state.check_in("ann/2", 3610.0, Moment(2, 10.0))

    assert (3620.0, False) == state.check_in("ann/2", 3620.0, Moment(3, 20.0))


def test_a_lambda_needs_a_name():
    """Two of them would be mistaken for one job."""
    with pytest.raises(ValueError, match="name="):
        every(None, 1, lambda _: None)  # type: ignore[call-overload]


def test_a_job_without_a_parameter_is_refused_at_the_start():
    """Otherwise it would fail in the night."""
    with pytest.raises(TypeError, match="one parameter"):
        every(None, 1, lambda: None, name="sweep")  # type: ignore[call-overload]


@asynccontextmanager
async def three_copies(schedule, job):
    async def run(name):
        machine.set(name)
        await run_until(1e9, cluster.replicas[name], schedule, job)

    async with open_cluster(Schedules, config=SLOW) as cluster, trio.open_nursery() as nursery:
        for name in cluster.replicas:
            nursery.start_soon(run, name)
        yield cluster
        nursery.cancel_scope.cancel()


@pytest.mark.long
async def test_a_job_moves_away_from_machines_on_which_it_fails(autojump_clock, errors):
    """The first two machines that get a run fail every run."""
    machines = []

    async def run(_run):
        machines.append(machine.get())
        if machine.get() in machines[:2]:
            raise OSError("the database is down")

    async with three_copies(2, SimpleNamespace(run=run)):
        await trio.sleep_until(45)

    assert 3 == len(set(machines[:3]))
    assert {machines[2]} == set(machines[3:])


async def test_clocks_in_1970_have_no_vote(autojump_clock, errors, caplog):
    """Two of three machines have booted without the time."""
    job = Job()
    async with three_copies(10, job) as cluster:
        errors.update(dict.fromkeys(list(cluster.replicas)[:2], -START.timestamp()))
        await trio.sleep_until(25)

    assert [10, 20] == job.due
    assert 2 == events(caplog).count("clock_not_set")


@pytest.mark.long
@pytest.mark.parametrize("error", [YEAR, -YEAR])
async def test_the_majority_overrules_the_clock_of_the_worker_that_runs_the_job(
    autojump_clock, errors, error
):
    """No due time is skipped or repeated, neither when it jumps nor when it is corrected."""
    job = Job()
    async with three_copies(2, job):
        await trio.sleep_until(15)
        errors[job.machines[-1]] = error
        await trio.sleep_until(30)
        errors.clear()
        await trio.sleep_until(45)

    assert list(range(int(job.due[0]), 45, 2)) == job.due


async def test_a_job_continues_after_the_only_clock_is_set_back(autojump_clock, schedules, errors):
    """There is no other clock to outvote it, so the job has run for a time in the next year."""
    job = Job()
    async with every(schedules, 10, job.run):
        await trio.sleep_until(18)
        errors["ann"] = YEAR
        await trio.sleep_until(28)
        errors.clear()
        await trio.sleep_until(45)

    assert [10, YEAR + 20, 30, 40] == job.due


def test_a_machine_has_one_clock_vote_however_many_workers_it_has():
    """The holder is one of five workers whose clock is an hour ahead."""
    vote = ClockVote()
    vote.time_for("ann/0", 3600, 0)
    for worker in range(5):
        vote.report(f"ann/{worker}", 3600, 0)
    vote.report("bob/0", 0, 0)
    vote.report("cem/0", 0, 0)

    assert 10 == vote.time_for("ann/0", 3610, 10)


def test_a_delayed_clock_report_is_not_mistaken_for_clock_skew():
    """Bob was frozen for 30 seconds with a request in flight. Cem's clock is an hour behind."""
    vote = ClockVote()
    vote.time_for("bob/0", 70, 100)
    for _ in range(2):
        for copy, clock in (("ann/0", 100), ("bob/0", 100), ("cem/0", -3500)):
            vote.report(copy, clock, 100)

    assert 110 == vote.time_for("cem/0", -3490, 110)


def test_the_state_of_jobs_stays_small():
    """A job that always skips keeps few periods, and a removed job is deleted."""
    record = JobRecord(JobStatus("", None))
    times = [START + timedelta(days=day) for day in range(100)]
    for time in times:
        record.settle(time, time)
    assert PERIODS_MAX == len(record.settled)
    assert all(map(record.is_settled, times))

    schedules = Schedules(records={"removed": record})
    schedules.check_in("ann/1", 0.0, Moment(1, FORGET_SECONDS + 1))
    assert {} == schedules.jobs()


def test_asyncio_runs_a_job_in_its_own_loop_and_lets_it_finish():
    """The block ends during the run. Here the job is at a client."""
    links, events = TcpLinks("ann", "test", bind=("127.0.0.1", 0)), []

    async def main():
        has_begun, loop = asyncio.Event(), asyncio.get_running_loop()

        async def job(_run):
            has_begun.set()
            await asyncio.sleep(0.05)
            events.append(asyncio.get_running_loop() is loop)

        async with (
            aio.open_replica("ann", Schedules(), **alone(links)),
            aio.connect([links.address]) as client,
        ):
            async with every(client, 0.1, job):
                await has_begun.wait()
            (status,) = (await client.read(Schedules.jobs)).values()
            assert ("succeeded", len(events)) == (status.last_run.outcome, status.successes)

    asyncio.run(main())
    assert {True} == set(events)


def test_asyncio_runs_a_plain_job_in_a_thread_and_a_coroutine_that_it_returns_in_the_loop():
    """The plain job waits for the loop, so it would wait forever if it blocked the loop."""

    async def main():
        loop, results = asyncio.get_running_loop(), asyncio.Queue()

        def plain(_run):
            asyncio.run_coroutine_threadsafe(results.put("plain"), loop).result(60)

        async with aio.open_replica("ann", Schedules(), **alone()) as schedules:
            async with (
                every(schedules, 0.05, plain),
                every(schedules, 0.05, lambda _: results.put("lambda"), name="lambda"),
            ):
                seen = set()
                while len(seen) < 2:
                    seen.add(await results.get())
            return await schedules.read(Schedules.jobs)

    statuses = asyncio.run(main()).values()
    assert ["succeeded"] * 2 == [status.last_run.outcome for status in statuses]


def test_an_asyncio_run_whose_task_is_cancelled_is_repeated(no_retry_pause):
    """`asyncio.run` cancels all tasks at its end. To await a cancelled task is a failure."""

    async def main():
        runs = asyncio.Queue()

        async def job(run):
            runs.put_nowait(run)
            (future := asyncio.Future()).cancel()
            if not cancelled:
                cancelled.append(asyncio.current_task().cancel())
            await future

        async with (
            aio.open_replica("ann", Schedules(), **alone()) as schedules,
            every(schedules, 0.05, job),
        ):
            return [await runs.get() for _ in range(4)]

    cancelled: list[bool] = []
    assert [1, 2, 3, 1] == [run.attempt for run in asyncio.run(main())]


def test_a_job_thread_is_woken_at_shutdown_and_its_run_is_retried():
    """The run has not finished in its time."""
    runs = queue.Queue()

    def job(run):
        runs.put(run)
        run.token.wait()

    with blocking.open_replica("ann", Schedules(), **alone()) as schedules:
        with every(schedules, 0.05, job, grace=0.01):
            first = runs.get(timeout=60)
        with every(schedules, 0.05, job, grace=0.01):
            second = runs.get(timeout=60)

    assert (first.due, 2) == (second.due, second.attempt)


LIKE_A_FLASK_WORKER = """
import threading
from prometheus_client import REGISTRY
from quorum.batteries import Schedules, every
from quorum.blocking import serve
from quorum.metrics import exported_jobs

def job(run):
    has_begun.set()
    run.token.wait(0.3)
    print("finished")

has_begun = threading.Event()
schedules = serve(Schedules(), data_dir="data").open()
exported_jobs(schedules, REGISTRY).open()
every(schedules, 0.1, job).open()
has_begun.wait()
"""


@pytest.mark.long
def test_a_run_may_finish_when_the_interpreter_exits(tmp_path):
    """Flask and Django have no place for a block, so they call `open()` and never `close()`."""
    command = [sys.executable, "-c", LIKE_A_FLASK_WORKER]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=True)

    assert "finished" in result.stdout
    assert "Traceback" not in result.stderr


@define
class App:
    schedules: Schedules = field(factory=Schedules)


def test_the_command_shows_the_last_run_and_the_next_due_time(capsys, no_retry_pause):
    """It says what to do if the `Schedules` is a field."""
    links = TcpLinks("ann", "test", bind=("127.0.0.1", 0))

    def job(_run):
        raise KeyError("pear")

    with blocking.open_replica("ann", App(), **alone(links)) as app:
        schedules = app.part(lambda it: it.schedules)
        with every(schedules, YEAR, job, name="sweep"):
            next(
                filter(None, schedules.watch(lambda it: it.records and it.jobs()["sweep"].next_due))
            )
            schedules.do(Schedules.run_now, "sweep")
            next(
                filter(None, schedules.watch(lambda it: it.records and it.jobs()["sweep"].failures))
            )
            assert 0 == main(["jobs", links.address, "--field", "schedules"])
        assert "next run  20" in capsys.readouterr().out

        assert 0 == main(["jobs", links.address, "--field", "schedules"])
        shown = capsys.readouterr().out
        assert shown.startswith("sweep\n  schedule  every 365 days")
        assert "failed on ann/" in shown
        assert shown.endswith("KeyError('pear')\n  next run  none: no copy has this job\n")

        assert 1 == main(["jobs", links.address, "--timeout", "2"])
        assert "--field" in capsys.readouterr().err


def test_the_cli_triggers_a_job_and_cancels_the_run(capsys):
    """The job's thread is woken."""
    links, runs = TcpLinks("ann", "test", bind=("127.0.0.1", 0)), queue.Queue()

    def job(run):
        runs.put(run)
        run.token.wait()

    with (
        blocking.open_replica("ann", Schedules(), **alone(links)) as schedules,
        every(schedules, "0 4 29 2 *", job, name="sweep"),
    ):
        next(filter(None, schedules.watch(Schedules.jobs)))
        assert 0 == main(["jobs", links.address, "--run", "sweep", "--due", "2027-01-01T00:00Z"])
        assert START == runs.get(timeout=60).due
        assert 0 == main(["jobs", links.address, "--end", "sweep"])
        next(filter(None, schedules.watch(Schedules.is_free, "sweep")))
        assert "operator" in schedules.read(Schedules.jobs)["sweep"].last_run.error

        assert 1 == main(["jobs", links.address, "--run", "swep"])
        assert "choose one of ['sweep']" in capsys.readouterr().err


def test_each_job_run_gets_a_new_thread():
    """Django keeps its connection for each thread, even a broken one."""
    local, inherited = threading.local(), queue.Queue()

    def job(_run):
        inherited.put(hasattr(local, "connection"))
        local.connection = "broken"

    with (
        blocking.open_replica("ann", Schedules(), **alone()) as schedules,
        every(schedules, 0.05, job),
    ):
        assert [False] * 5 == [inherited.get(timeout=60) for _ in range(5)]


async def test_a_run_that_fails_in_its_grace_period_is_retried(autojump_clock, schedules):
    attempts = []

    async def job(run):
        attempts.append(run.attempt)
        await trio.sleep(2)
        if run.attempt == 1:
            raise ConnectionError("the application has closed its pool")

    for end in (31, 59):
        await run_until(end, schedules, 30, SimpleNamespace(run=job))

    assert [1, 2] == attempts
    assert 1 == (await status_of(schedules)).successes


async def fail(_run):
    raise ChildProcessError("the subprocess got SIGTERM")


@pytest.mark.parametrize("interruptions", [0, 1])
async def test_a_stopping_worker_leaves_the_retry_to_its_successor(
    autojump_clock, schedules, interruptions
):
    """The only worker drains its requests for ten seconds. An interruption is no failure."""
    job = Job()
    for function, end in [(Job(YEAR).run, 41)] * interruptions + [(fail, 51), (job.run, 70)]:
        async with every(schedules, 40, function, name="backup", grace=0):
            await trio.sleep_until(end)

    assert ([40], [2 + interruptions]) == (job.due, job.attempts)
    assert 0 == (await status_of(schedules)).failures


EXITING_WORKER = """
import sys, threading, time
from concurrent.futures import ThreadPoolExecutor
from quorum.batteries import every
from quorum.blocking import connect

def job(run):
    with ThreadPoolExecutor() as pool:
        began.set()
        while True:
            pool.submit(time.sleep, 0.05).result()

began = threading.Event()
every(connect(sys.argv[1], timeout=60).open(), 1, job, name="invoices").open()
began.wait()
threading.Thread(target=time.sleep, args=[1]).start()  # delays `atexit`
"""


@pytest.mark.long
def test_a_run_whose_thread_pool_is_shut_down_at_exit_is_retried(tmp_path, no_retry_pause):
    address, runs = f"127.0.0.1:{free_ports(1)[0]}", queue.Queue[Run]()
    with blocking.serve(Schedules(), data_dir=tmp_path, bind=address) as schedules:
        subprocess.run([sys.executable, "-c", EXITING_WORKER, address], check=True, timeout=60)
        with every(schedules, 1, runs.put, name="invoices"):
            assert 2 == runs.get(timeout=60).attempt


DRAINING_WORKER = """
import signal, subprocess, sys, time
from quorum.batteries import every
from quorum.blocking import connect

def job(run):
    subprocess.run(["sh", "-c", "echo began; exec sleep 60"], check=True)

signal.signal(signal.SIGTERM, lambda *_: time.sleep(0.5) or sys.exit())
with connect(sys.argv[1], timeout=60) as client, every(client, 1, job, name="backup"):
    time.sleep(60)
"""


@pytest.mark.long
def test_a_run_whose_subprocess_gets_the_deploys_signal_is_retried(tmp_path, no_retry_pause):
    """Like uvicorn, the worker leaves the block only after it has finished its requests."""
    address, runs = f"127.0.0.1:{free_ports(1)[0]}", queue.Queue[Run]()
    line = [sys.executable, "-c", DRAINING_WORKER, address]
    with blocking.serve(Schedules(), data_dir=tmp_path, bind=address) as schedules:
        with subprocess.Popen(line, stdout=subprocess.PIPE, process_group=0) as worker:
            worker.stdout.readline()
            os.killpg(worker.pid, signal.SIGTERM)
        with every(schedules, 1, runs.put, name="backup"):
            assert 2 == runs.get(timeout=60).attempt


def test_what_open_returns_can_be_closed():
    """The block of `every` has no value."""

    async def main():
        async with aio.open_replica("ann", Schedules(), **alone()) as schedules:
            opening = every(schedules, YEAR, print)
            assert await opening.open() is opening
            await opening.close()

    with blocking.open_replica("ann", Schedules(), **alone()) as schedules:
        opening = every(schedules, YEAR, print)
        assert opening.open() is opening
        opening.close()
    asyncio.run(main())


SCRIPT = """
import multiprocessing, sys, threading
from tempfile import mkdtemp
from quorum.batteries import Schedules, every
from quorum.blocking import serve

def job(run):
    pass

def main():
    with serve(Schedules(), data_dir=mkdtemp(dir=".")) as schedules, every(schedules, 1e6, job):
        print(*next(filter(None, schedules.watch(Schedules.jobs))), flush=True)

if __name__ == "__main__" and "--late" in sys.argv:
    threading.Thread(target=lambda: (threading.main_thread().join(), main())).start()
elif __name__ == "__main__":
    main()
    worker = multiprocessing.get_context("spawn").Process(target=main)
    if not __file__.endswith("__main__.py"):  # a worker does not import that file
        worker.start()
"""


@pytest.mark.long
@pytest.mark.parametrize(
    ("arguments", "names"),
    [
        (["shop/poll.py"], ["poll.job"] * 2),
        (["-m", "shop.poll"], ["shop.poll.job"] * 2),
        (["shop"], ["shop.__main__.job"]),
        (["shop/poll.py", "--late"], ["poll.job"]),
    ],
    ids=["file", "module", "directory", "after the last line"],
)
def test_the_job_of_a_script_is_named_as_if_the_script_were_imported(tmp_path, arguments, names):
    """So two scripts have two jobs, and a script shares its job with a spawned worker."""
    (tmp_path / "shop").mkdir()
    for file in ("poll.py", "__main__.py"):
        (tmp_path / "shop" / file).write_text(SCRIPT)
    line = [sys.executable, *arguments]

    assert names == subprocess.check_output(line, cwd=tmp_path, text=True, timeout=60).split()

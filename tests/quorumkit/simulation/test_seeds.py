"""The three `simulate` functions treat workloads, errors and seeds alike."""

from __future__ import annotations

import asyncio
import logging
import os
import re
import subprocess
import sys
import time
from contextlib import suppress
from functools import partial
from itertools import count
from pathlib import Path

import pytest
import trio
from attrs import Factory, define

import catalog
import catalog.testing
import quorum
import quorum.testing
import rumor
import rumor.testing
from quorum.batteries import Table
from quorumkit._simulation.run import run_check
from quorumkit._simulation.seeds import SEED, SimulationFailed


@define
class Total:
    value: int = 0

    @quorum.command
    def add(self) -> None:
        self.value += 1


@define
class Rows(catalog.BaseRegistry):
    rows: Table[str, bool] = Factory(Table)

    @quorum.command
    def put(self) -> None:
        self.rows.put("a", True)


def of_quorum(work, **options):
    async def workload(client):
        await client.replica.do(Total.add)
        await work()

    return quorum.testing.simulate(Total, workload=workload, **{"clients": 1, **options})


def of_rumor(work, outcome=lambda _running: None, **options):
    class Application:
        async def run(self, _agent):
            await trio.sleep(0.1)
            await work()

    return rumor.testing.simulate(Application, outcome=outcome, members=2, **options)


def of_catalog(work, **options):
    async def workload(node):
        await node.do(Rows.put)
        await work()

    return catalog.testing.simulate(Rows, workload=workload, servers=1, clients=0, **options)


SIMULATORS = {"quorum": of_quorum, "rumor": of_rumor, "catalog": of_catalog}

EXPECTED = {
    of_quorum: quorum.Indeterminate,
    of_rumor: rumor.Overloaded,
    of_catalog: catalog.Unavailable,
}


@pytest.fixture(params=SIMULATORS)
def simulate(request):
    """Return a function that runs some work after each call to one package, in one short run."""
    return partial(SIMULATORS[request.param], seeds=[4], seconds=2)


async def rest():
    await trio.sleep(0.1)


async def throw(error):
    raise error


def failure_of(simulate, work, **options):
    with pytest.raises(SimulationFailed) as caught:
        simulate(work, **options)
    return str(caught.value)


def test_all_simulators_raise_the_same_exception_class():
    """A test that uses several packages catches one."""
    for package in (quorum.testing, rumor.testing, catalog.testing):
        assert package.SimulationFailed is SimulationFailed


@pytest.mark.long
def test_the_report_counts_runs_workloads_and_faults(simulate):
    """The names are the same in all packages."""
    counts = simulate(rest, seeds=[0, 1], seconds=10)

    assert counts["runs"] == 2
    assert counts["completed"] > 0
    assert counts["crashes"] + counts["partitions"] + counts["losses"] > 0


def test_expected_errors_from_nested_nurseries_only_interrupt_a_workload(simulate):
    """The workload starts again."""
    calls = count()

    async def work():
        if next(calls) == 0:
            async with trio.open_nursery() as outer, trio.open_nursery() as inner:
                outer.start_soon(throw, trio.TooSlowError())
                inner.start_soon(throw, EXPECTED[simulate.func]("a fault"))

    counts = simulate(work)

    assert counts["interrupted"] > 0
    assert counts["completed"] > 0


def test_an_expected_error_hides_no_other_one_in_its_group(simulate):
    """The failure names the unexpected error, its line, and the command that repeats the run."""

    async def work():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(throw, EXPECTED[simulate.func]("a fault"))
            nursery.start_soon(throw, KeyError("mine"))

    said = failure_of(simulate, work)

    assert re.match(r"seed 4: Workload: KeyError in throw, line \d+: 'mine'\n  after ", said)
    assert re.search(rf"repeat it: {SEED}=4 python -m pytest '\S+test_seeds.py::\S+'$", said)


@pytest.mark.parametrize(
    ("simulator", "error"),
    [
        (of_quorum, quorum.ConfigError),
        (of_rumor, rumor.TooLarge),
        (of_catalog, catalog.ConfigError),
    ],
)
def test_an_error_of_the_package_that_no_fault_causes_is_not_expected(simulator, error):
    """It is a mistake of the workload."""
    said = failure_of(simulator, partial(throw, error("mine")), seconds=2)

    assert said.startswith(f"seed 0: Workload: {error.__name__} in throw")


def test_an_expected_error_in_a_cleanup_hides_no_failed_assertion(simulate):
    """A wrong result and a failing `finally` tend to come together, during a fault."""
    calls = count()

    async def work():
        if next(calls) == 0:
            try:
                raise AssertionError("mine")
            finally:
                await throw(EXPECTED[simulate.func]("a fault"))

    assert "Workload: AssertionError in work" in failure_of(simulate, work)


def test_an_assertion_that_the_caller_of_simulate_handles_fails_no_run(simulate):
    """Python makes it the context of every error, as when a failed seed is tried again."""
    calls = count()

    async def work():
        if next(calls) == 0:
            await throw(EXPECTED[simulate.func]("a fault"))

    try:
        raise AssertionError("of an earlier run")  # noqa: TRY301
    except AssertionError:
        assert simulate(work)["interrupted"] > 0


@pytest.mark.long
def test_a_crash_in_a_cleanup_hides_no_failed_assertion(simulate):
    """The cancellation replaces the assertion, also in a task of a nursery."""
    calls = count()

    async def check():
        try:
            raise AssertionError("mine")
        finally:
            await trio.sleep_forever()

    async def work():
        if next(calls) == 0:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(check)

    said = failure_of(simulate, work, seconds=20)

    assert re.search("Workload: AssertionError in check.*mine\n  then Cancelled ended", said)


@pytest.mark.long
def test_an_assertion_may_be_caught_if_the_calls_follow_its_handler(simulate):
    """The failure for a call inside the handler gives this advice."""
    calls, fault = count(), EXPECTED[simulate.func]("a fault")

    async def inside():
        try:
            await throw(AssertionError("not yet"))
        except AssertionError:
            await throw(type(fault)("another fault"))

    async def after():
        with suppress(AssertionError):
            await throw(AssertionError("not yet"))
        if next(calls) == 0:
            await throw(fault)

    assert "only after its `except`" in failure_of(simulate, inside)
    assert simulate(after)["completed"] > 0


def test_an_expected_error_may_be_taken_out_of_its_group(simulate):
    """It then has the group as its context, and so the errors form a cycle."""
    calls = count()

    async def work():
        try:
            async with trio.open_nursery() as nursery:
                if next(calls) == 0:
                    nursery.start_soon(throw, trio.TooSlowError())
        except ExceptionGroup as group:
            raise group.exceptions[0] from None

    assert simulate(work)["completed"] > 0


@pytest.mark.long
@pytest.mark.parametrize("result", [[False], (value for value in [False]), 0])
def test_an_outcome_check_passes_only_with_none_or_true(simulate, result):
    """Any other value may hide a failure, or checks that have never run."""
    said = failure_of(simulate, rest, outcome=lambda *_states: result, seconds=0)

    assert "must return None, True or False" in said


@pytest.mark.long
def test_an_outcome_that_forgets_to_await_its_check_does_not_pass(simulate):
    """The check would never run."""

    async def outcome(*_states):
        return throw(AssertionError("mine"))

    assert "or `await`" in failure_of(simulate, rest, outcome=outcome)


def test_a_pytest_failure_reports_its_seed(simulate):
    """`pytest.fail` and `pytest.raises` do not raise an `Exception`."""

    async def work():
        pytest.fail("mine")

    assert re.match(r"seed 4: Failed in work, line \d+: mine", failure_of(simulate, work))


@pytest.mark.long
def test_an_outcome_may_be_async_and_may_return_false(simulate):
    """Neither passes unnoticed."""

    async def wrong(*_states):
        return False

    assert "Outcome: AssertionError: wrong returned False" in failure_of(
        simulate, rest, outcome=wrong
    )


def test_a_run_fails_if_every_workload_is_interrupted(simulate):
    """The failure names their last error."""
    said = failure_of(simulate, lambda: throw(trio.TooSlowError("late")))

    assert re.search("nothing was tested; the last error was TooSlowError in throw.*late", said)


@pytest.mark.long
@pytest.mark.parametrize("simulator", [of_quorum, of_catalog])
def test_workloads_that_hang_are_reported_with_their_line(simulator):
    """A hang is a failure if no workload has completed, and a warning if it happens later."""
    calls = count()

    async def hang():
        await trio.sleep_forever()

    async def hang_later():
        if next(calls):
            await hang()

    options = {"seeds": [0], "seconds": 2}
    assert "one was waiting in hang, line" in failure_of(simulator, hang, **options)
    with pytest.raises(SimulationFailed, match=r"came to wait for ever.*waiting in hang, line"):
        simulator(hang_later, **options)


def test_a_loop_that_never_waits_fails_the_run(simulate, monkeypatch):
    """Virtual time would stand still for ever."""
    monkeypatch.setattr("quorumkit._simulation.seeds.LIVELOCK_STEPS_MAX", 2000)

    async def spin():
        while True:
            await trio.lowlevel.checkpoint()

    assert re.search(r"a loop in spin, line \d+ never waits", failure_of(simulate, spin))


def test_a_loop_that_swallows_its_cancellation_is_logged(monkeypatch, caplog):
    """Nothing can end it, so the log says why the simulation hangs."""
    monkeypatch.setattr("quorumkit._simulation.seeds.LIVELOCK_STEPS_MAX", 2000)

    async def spin():
        while "simulate cannot end, because a loop in spin" not in caplog.text:
            with suppress(BaseException):
                await trio.lowlevel.checkpoint()

    monkeypatch.setenv(SEED, "0")  # so that the run is not repeated
    assert "never waits" in failure_of(of_rumor, spin)


def test_real_sleep_is_skipped_with_a_warning(simulate):
    """The warning names the line, and `time.sleep` works again afterwards."""
    real = time.sleep

    async def doze():
        time.sleep(30)  # noqa: ASYNC251 - the mistake

    with pytest.warns(UserWarning, match=r"`time.sleep` in doze, line \d+ was skipped") as caught:
        simulate(doze)

    assert caught[0].filename == __file__
    assert time.sleep is real


def test_trio_thread_calls_run_inline(simulate):
    """They can call back into the loop, too."""

    async def work():
        now = trio.current_time()
        assert await trio.to_thread.run_sync(trio.from_thread.run_sync, trio.current_time) == now

    assert simulate(work)["completed"] > 0


def test_asyncio_in_a_workload_gets_a_hint(simulate):
    """Python's own error does not mention trio."""
    assert "runs on trio, not on asyncio" in failure_of(simulate, lambda: asyncio.sleep(1))


def test_invalid_arguments_are_refused(simulate, monkeypatch):
    """None of them gives a run that passes without testing anything, or never ends."""
    with pytest.raises(ValueError, match="`seeds` is empty"):
        simulate(rest, seeds=[])
    with pytest.raises(ValueError, match="must be finite"):
        simulate(rest, seconds=float("inf"))
    monkeypatch.setenv(SEED, "x")
    with pytest.raises(ValueError, match="must be a whole number"):
        simulate(rest)


@pytest.mark.long
def test_the_environment_selects_one_seed_and_keeps_the_warnings(simulate, monkeypatch):
    """Without it the warnings that the faults cause are suppressed."""
    shown = set()

    async def work():
        shown.add(logging.getLogger("quorum").isEnabledFor(logging.WARNING))

    counts = simulate(work, seeds=[7])
    assert shown == {False}
    monkeypatch.setenv(SEED, "7")
    assert simulate(work, seeds=range(3)) == counts
    assert shown == {False, True}


def print_runs():
    """Print the time of each completed workload, for a run of each package."""

    async def work():
        print(trio.current_time())

    for simulator in SIMULATORS.values():
        print(simulator(work, seeds=[1], seconds=15))


@pytest.mark.long
def test_a_seed_gives_the_same_run_in_each_process():
    """Their sets of text have different orders."""
    first, second = (
        subprocess.run(
            [sys.executable, "-c", f"from {Path(__file__).stem} import *; print_runs()"],
            cwd=Path(__file__).parent,
            env={**os.environ, "PYTHONHASHSEED": hash_seed},
            capture_output=True,
            check=True,
        ).stdout
        for hash_seed in "12"
    )

    assert first == second
    assert first.count(b"\n") > 20


async def test_a_check_that_waits_for_ever_fails(autojump_clock):
    """The servers of a simulation would keep the virtual clock running."""
    assert "still waits after" in str(await run_check(trio.sleep_forever))

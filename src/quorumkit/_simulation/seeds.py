"""Executes one run per seed and reports the first failure."""

from __future__ import annotations

import inspect
import logging
import os
import shlex
import sys
import time
import traceback
import warnings
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from math import inf
from random import Random
from threading import get_ident
from typing import Final, TypeAlias

import trio
from trio.testing import MockClock

from quorumkit._errors import first_error
from quorumkit._simulation.run import Failure, Run, describe, user_code_location
from quorumkit._simulation.scheduling import seeded, without_threads
from quorumkit._system import require_real_threads

SEED: Final = "SIMULATE_SEED"
"""The environment variable that selects one seed, to repeat its run."""

SHOWN_FAULTS_MAX: Final = 20
"""The number of recent faults that an error message lists."""

LIVELOCK_STEPS_MAX: Final = 200_000
"""Steps of tasks without any virtual time between them, after which a run fails."""

CALLER: Final = 3
"""The `stacklevel` of a warning from `run_seeds` that names the caller of `simulate`."""

Play: TypeAlias = Callable[[Run], Awaitable[None]]


class SimulationFailed(AssertionError):
    """A simulation run failed. The message describes the failure and how to reproduce it."""


def run_seeds(
    play: Play, seeds: Iterable[int], *, expected: tuple[type[Exception], ...]
) -> Counter[str]:
    """Play a run for each seed in virtual time, and return the sum of their counts.

    `expected` are the errors that only interrupt a workload, as `trio.TooSlowError` does.
    """
    require_real_threads()
    if trio.lowlevel.in_trio_run():
        raise RuntimeError("simulate runs an event loop: call it from `def`, not `async def`")
    expected = (*expected, trio.TooSlowError)
    total: Counter[str] = Counter()
    stuck = 0
    with _skipping_real_sleep() as sleeps, _suppress_warnings():
        for seed in _selected_seeds(seeds):
            run = _run_seed(play, seed, expected)
            if run.failure is not None:
                rerun = run if SEED in os.environ else _run_seed(play, seed, expected)
                raise SimulationFailed(
                    _failure_report(run, run.failure, rerun)
                ) from run.failure.cause
            total.update(run.counts, runs=1)
            stuck += run.is_stuck
    if not total["runs"]:
        raise ValueError("`seeds` is empty, so nothing was tested: give at least one")
    if not total["completed"]:
        raise SimulationFailed(_describe_empty_run(run))
    if 2 * stuck > total["runs"]:
        text = f"in {stuck} of {total['runs']} runs all workloads came to wait for ever"
        raise SimulationFailed(f"{text}, so little was tested{_describe_blocked_workload(run)}")
    if sleeps:
        text = f"`time.sleep` {sleeps[0]} was skipped, because no virtual time passes in it"
        warnings.warn(f"{text}: use `await trio.sleep`", stacklevel=CALLER)
    return total


def require_valid(*, seconds: float, **counts: int) -> None:
    """Raise `ValueError` for an infinite duration, or for fewer than one node."""
    if not 0 <= seconds < inf:
        raise ValueError(f"seconds is {seconds}, must be finite and not negative")
    for name, count in counts.items():
        if count < 1:
            raise ValueError(f"{name} is {count}, must be at least 1")


def _selected_seeds(seeds: Iterable[int]) -> Iterable[int]:
    if (text := os.environ.get(SEED)) is None:
        return seeds
    try:
        return (int(text),)
    except ValueError:
        raise ValueError(f"the environment has {SEED}={text}, must be a whole number") from None


def _run_seed(play: Play, seed: int, expected: tuple[type[Exception], ...]) -> Run:
    run = Run(seed, expected, Random(seed))
    clock = MockClock(autojump_threshold=0)

    async def main() -> None:
        with run.scope:
            await play(run)

    try:
        with seeded(seed), without_threads():
            trio.run(main, clock=clock, instruments=[_LivelockDetector(run)])
    except BaseException as errors:  # noqa: BLE001 - `pytest.fail` raises no `Exception`
        error = first_error(errors)
        if isinstance(error, KeyboardInterrupt | SystemExit):
            raise error from None
        if run.failure is None or isinstance(error, AssertionError):  # the cluster knows the cause
            run.failure = Failure(describe(error), clock.current_time(), error)
    return run


def _failure_report(run: Run, failure: Failure, rerun: Run) -> str:
    """Return the error message: the failure, the recent faults, and how to repeat the run."""
    test = os.environ.get("PYTEST_CURRENT_TEST", "").rpartition(" ")[0]
    command = ["python", "-m", "pytest", test] if test else ["python", *sys.orig_argv[1:]]
    faults = "these were the last faults:" if run.faults else "there was no fault yet"
    lines = [
        f"seed {run.seed}: {failure.text}",
        f"  after {failure.time:.3f} s of virtual time; {faults}",
        *(f"  {line}" for line in run.faults[-SHOWN_FAULTS_MAX:]),
        f"  repeat it: {SEED}={run.seed} {shlex.join(command)}",
    ]
    if rerun.failure is None or (rerun.failure.time, rerun.counts) != (failure.time, run.counts):
        lines.append(
            "  the repetition was different: your code uses a clock, a thread, random numbers of "
            "its own, the order of a set, or state that outlives a run"
        )
    return "\n".join(lines)


def _describe_empty_run(last: Run) -> str:
    text = "no workload was completed, so nothing was tested"
    if last.waiting_at:
        return (
            f"{text}{_describe_blocked_workload(last)}. A workload must return after one round of "
            "its work; if that takes long, pass more `seconds`"
        )
    return (
        f"{text}; the last error was {describe(last.interruption)}" if last.interruption else text
    )


def _describe_blocked_workload(run: Run) -> str:
    return f"; at the end one was waiting {run.waiting_at}" if run.waiting_at else ""


class _LivelockDetector(trio.abc.Instrument):
    """Fails a run whose tasks never wait, because virtual time passes only while all of them do."""

    def __init__(self, run: Run) -> None:
        self._run = run
        self._now = 0.0
        self._steps = 0
        self._is_reported = False

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        """See `trio.abc.Instrument`."""
        if (now := trio.current_time()) != self._now:
            self._now = now
            self._steps = 0
        self._steps += 1
        if self._steps < LIVELOCK_STEPS_MAX:
            return
        location = user_code_location(task.iter_await_frames())
        if not location and self._steps < 2 * LIVELOCK_STEPS_MAX:  # look for a task of the user
            return
        self._steps = 0
        loop = f"a loop {location or 'in a task'} never waits, so virtual time stands still"
        if self._run.scope.cancel_called and not self._is_reported:
            self._is_reported = True
            text = "simulate cannot end, because %s, even after it was cancelled: %s"
            advice = "catch `Exception`, never `BaseException` or `trio.Cancelled`"
            logging.getLogger("quorumkit").critical(text, loop, advice)
        self._run.fail(f"Workload: {loop}: add `await trio.sleep(0.1)` to it")


@contextmanager
def _skipping_real_sleep() -> Iterator[list[str]]:
    """Let `time.sleep` return at once in this thread; yield a list for its first caller."""
    locations: list[str] = []
    real_sleep = time.sleep
    thread = get_ident()

    def sleep(seconds: float) -> None:
        if get_ident() != thread:
            real_sleep(seconds)
        elif not locations:
            locations.append(
                user_code_location(reversed(list(traceback.walk_stack(inspect.currentframe()))))
            )

    setattr(time, "sleep", sleep)  # noqa: B010 - of another type than Python's
    try:
        yield locations
    finally:
        time.sleep = real_sleep


@contextmanager
def _suppress_warnings() -> Iterator[None]:
    """Suppress the warnings that the injected faults cause, unless one seed is repeated."""
    with ExitStack() as stack:
        for name in () if SEED in os.environ else ("quorum", "rumor", "catalog"):
            log = logging.getLogger(name)
            stack.callback(log.setLevel, log.level)
            log.setLevel(max(log.level, logging.ERROR))
        yield

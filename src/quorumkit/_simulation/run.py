"""One seeded run: its workloads, counters and first failure."""

from __future__ import annotations

import inspect
import sys
import traceback
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from random import Random
from types import FrameType
from typing import Final

import trio
import trio.testing
from attrs import define, field, frozen

from quorumkit._errors import first_error

LIBRARIES: Final = (
    "quorumkit",
    "quorum",
    "rumor",
    "catalog",
    "trio",
    "outcome",
    "asyncio",
    "contextlib",
    "_pytest",
)
"""An error message names the innermost line of code that is in none of these packages."""

CHECK_SECONDS_MAX: Final = 900.0
"""The virtual time for which a user's check may wait, such as for the expiry of a row."""


@frozen
class Failure:
    """The reason for which a run has failed."""

    text: str
    time: float
    """Seconds of virtual time since the run began."""
    cause: BaseException | None


@define
class Run:
    """The state that the cluster, the faults and the workloads of one seed share."""

    seed: int
    expected: tuple[type[Exception], ...]
    """The errors that a correct call may raise because of a fault."""
    random: Random
    counts: Counter[str] = field(factory=Counter)
    faults: list[str] = field(factory=list)
    """The faults so far, one line for each."""
    failure: Failure | None = None
    interruption: Exception | None = None
    """The latest expected error of a workload."""
    waiting_at: str = ""
    """The line at which a workload was waiting when `finish` cancelled it."""
    is_stuck: bool = False
    """True if `finish` had to cancel all workloads."""
    scope: trio.CancelScope = field(factory=trio.CancelScope)
    """Contains the whole run; a failure cancels it."""
    _repeating_tasks: int = field(default=0, init=False)
    """The number of tasks in `repeat`."""
    _workload_scopes: dict[trio.lowlevel.Task, trio.CancelScope] = field(factory=dict, init=False)
    """The tasks that are in a workload."""
    _is_ending: bool = field(default=False, init=False)
    _cancel_outcome: str = field(default="unfinished", init=False)
    _outer_error: BaseException | None = field(factory=sys.exception, init=False)
    """The error that the caller of `simulate` is handling: it is the context of all others."""

    def draw_random(self) -> Random:
        """Return a new generator that the seed determines."""
        return Random(self.random.getrandbits(64))

    def note_fault(self, kind: str, text: str) -> None:
        """Count a fault, and remember its description for the error message."""
        self.counts[kind] += 1
        self.faults.append(f"{trio.current_time():8.2f} s  {text}")

    def fail(self, text: str, cause: BaseException | None = None) -> None:
        """End the run with this failure, unless it has failed before."""
        self.failure = self.failure or Failure(text, trio.current_time(), cause)
        self.scope.cancel()

    async def repeat(self, work: Callable[[], Awaitable[object]], *, pause: float) -> None:
        """Repeat a workload until `finish`, with pauses of about this many seconds."""
        self._repeating_tasks += 1
        try:
            while not self._is_ending:
                await self.attempt(work)
                await trio.sleep(pause * self.random.uniform(0.1, 2.0))
        finally:
            self._repeating_tasks -= 1

    async def attempt(self, work: Callable[[], Awaitable[object]]) -> str:
        """Run a workload once; count and return "completed", "interrupted" or "unfinished".

        An error fails the run unless it is expected. A group of errors, as from a nursery, is
        expected if all errors in it are.
        """
        task = trio.lowlevel.current_task()
        end = "interrupted"
        try:
            with trio.CancelScope() as self._workload_scopes[task]:
                await self.call(work)
            end = (
                self._cancel_outcome
                if self._workload_scopes[task].cancelled_caught
                else "completed"
            )
        except* self.expected as errors:
            self.interruption = first_error(errors)
        except* Exception as errors:  # noqa: BLE001 - whatever a workload raises is a finding
            error = first_error(errors)
            self.fail(f"Workload: {describe(error)}", error)
        finally:
            del self._workload_scopes[task]
            self.counts[end] += 1
        return end

    async def call(self, work: Callable[[], Awaitable[object]]) -> None:
        """Call a workload; fail the run if it ends before it has handled a failed assertion.

        A fault may interrupt a `finally` or an `except`, and Python does not tell which it was.
        """
        try:
            await _start_workload(work)
        except BaseException as errors:
            error = first_error(errors)
            failed = _first_assertion(errors, ignored=self._outer_error)
            if failed and failed is not error:
                self.fail(
                    f"Workload: {describe(failed)}\n  then {type(error).__name__} ended the "
                    "workload; if you catch the assertion, wait and call only after its `except`",
                    failed,
                )
            raise

    async def complete_all(self) -> None:
        """Cancel the workloads, and count them as completed: these are meant to run forever."""
        self._cancel_outcome = "completed"
        await self._cancel_all()

    async def finish(self, *, grace_seconds: float) -> None:
        """Start no more workloads, and cancel any still running after this many seconds."""
        self._is_ending = True
        repeating = self._repeating_tasks
        with trio.move_on_after(grace_seconds):
            while self._workload_scopes:  # noqa: ASYNC110 - in virtual time
                await trio.sleep(grace_seconds / 100)
        self.is_stuck = 0 < repeating <= len(self._workload_scopes)
        for task in self._workload_scopes:
            self.waiting_at = user_code_location(task.iter_await_frames())
        await self._cancel_all()

    async def _cancel_all(self) -> None:
        for scope in self._workload_scopes.values():
            scope.cancel()
        await trio.testing.wait_all_tasks_blocked()


def _first_assertion(error: BaseException, ignored: BaseException | None) -> AssertionError | None:
    """Return an assertion among this error, the members of groups, and the errors they replaced."""
    errors = [error]
    for current in errors:
        if isinstance(current, AssertionError):
            return current
        members = current.exceptions if isinstance(current, BaseExceptionGroup) else ()
        errors += [
            cause
            for cause in (*members, current.__context__)
            if cause is not None and cause not in (ignored, *errors)
        ]
    return None


def _start_workload(work: Callable[[], Awaitable[object]]) -> Awaitable[object]:
    """Call a workload; raise `TypeError` if it is not async."""
    result = work()
    if not inspect.isawaitable(result):
        raise TypeError(f"the workload returned {result!r:.100}: define it with `async def`")
    return result


async def run_check(check: Callable[..., object], *subjects: object) -> Exception | None:
    """Call a user's check, which may be async; return its error, or None if it passes."""
    try:
        with trio.move_on_after(CHECK_SECONDS_MAX):
            result = check(*subjects)
            require_passed(check, await result if inspect.isawaitable(result) else result)
            return None
    except Exception as error:  # noqa: BLE001 - whatever it raises is its answer
        return first_error(error)
    return TimeoutError(f"the check still waits after {CHECK_SECONDS_MAX:.0f} virtual seconds")


def require_passed(check: Callable[..., object], result: object) -> None:
    """Raise unless a check has returned None or True: any other value may hide a failure."""
    if result is None or result is True:
        return
    name = getattr(check, "__name__", check)
    if result is False:
        raise AssertionError(f"{name} returned False")
    if inspect.iscoroutine(result):
        result.close()
    raise TypeError(
        f"{name} returned {result!r:.100}, must return None, True or False: use `assert`, or add "
        "the missing `all`, `bool` or `await`"
    )


def describe(error: BaseException) -> str:
    """Return the type and the text of an error, and the line of the user's code that raised it."""
    kind = type(error).__name__
    location = user_code_location(traceback.walk_tb(error.__traceback__))
    message = str(error)
    text = f"{kind}{location and ' '}{location}{message and ': '}{message}"
    if "event loop" in str(error):
        return f"{text}: a workload runs on trio, not on asyncio"
    return text


def user_code_location(frames: Iterable[tuple[FrameType, int]]) -> str:
    """Describe the innermost of these frames that has the user's code; "" if there is none."""
    for frame, line in reversed(list(frames)):
        if frame.f_globals.get("__name__", "").partition(".")[0] not in LIBRARIES:
            return f"in {frame.f_code.co_name}, line {line}"
    return ""

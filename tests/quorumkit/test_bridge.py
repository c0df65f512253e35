"""Tests of quorumkit._bridge: callers in threads and in asyncio, and one thread that runs trio."""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, contextmanager, suppress
from contextvars import copy_context
from functools import partial
from types import SimpleNamespace

import outcome
import pytest
import trio

import quorum.blocking
import rumor.blocking
from quorum.batteries import Counter
from quorum.lowlevel import Members, MemoryNetwork, MemoryStorage
from quorumkit._bridge import from_threads
from quorumkit._bridge.callers import immediate
from quorumkit._bridge.from_asyncio import BATCH_CALLERS_MIN, AsyncioCallers, AsyncioIterator
from quorumkit._bridge.from_asyncio import open_facade as tasks_entered
from quorumkit._bridge.from_threads import (
    ThreadCallers,
    ThreadIterator,
    fail_after,
)
from quorumkit._bridge.from_threads import open_facade as threads_entered
from quorumkit._bridge.portal import interrupted, not_started, open_portal
from quorumkit._tasks.nursery import background_tasks

WAIT_MAX = 30.0


class Stopped(Exception):
    """The error for callers after the trio thread has ended."""


def first(callers, _):
    """Return only the callers of the opened context manager."""
    return callers


@contextmanager
def threads():
    """Callers that are threads."""
    with open_portal() as portal:
        yield ThreadCallers(portal, Stopped)


def by_asyncio(test):
    """Run a test in a loop of asyncio, with callers that are its tasks."""

    async def main():
        with open_portal() as portal:
            async with asyncio.timeout(WAIT_MAX):
                await test(AsyncioCallers(portal, Stopped))

    def run():
        asyncio.run(main())

    run.__doc__, run.__name__ = test.__doc__, test.__name__
    return run


class Waiting:
    """A call that lasts until it is cancelled, and says so."""

    def __init__(self):
        self.began, self.cancelled = threading.Event(), threading.Event()

    async def __call__(self):
        self.began.set()
        try:
            await trio.sleep_forever()
        finally:
            self.cancelled.set()


class Manager:
    """Something that is entered and left; it may fail after a while, or when `broken` is set."""

    def __init__(self, *, fails_after=None):
        self.steps, self.fails_after = [], fails_after
        self.broken = trio.Event()

    @asynccontextmanager
    async def open(self):
        self.steps.append("entered")
        try:
            async with background_tasks() as nursery:
                nursery.start_soon(self.fail)
                yield trio.lowlevel.current_task()
        finally:
            await trio.lowlevel.checkpoint_if_cancelled()
            self.steps.append("left")

    async def break_during_call(self):
        self.broken.set()
        await trio.sleep_forever()

    def wait_left(self):
        while self.steps[-1] != "left":
            time.sleep(0.001)

    async def fail(self):
        if self.fails_after is None:
            await self.broken.wait()
        else:
            await trio.sleep(self.fails_after)
        raise OSError("the disk is full")


async def number(value):
    await trio.lowlevel.checkpoint()
    return value


async def fault():
    raise ValueError("no")


def test_a_thread_gets_results_and_errors():
    """A thread gets them just as a trio task would."""
    with threads() as callers:
        assert 7 == callers.run(lambda: number(7))
        assert "trio" == callers.wait(immediate(lambda: threading.current_thread().name))
        with pytest.raises(ValueError, match="no"):
            callers.run(fault)


@by_asyncio
async def test_a_task_gets_results_and_errors(callers):
    """Each of many concurrent tasks gets its own result."""
    runs = [callers.run(partial(number, value)) for value in range(300)]
    assert list(range(300)) == await asyncio.gather(*runs)
    with pytest.raises(ValueError, match="no"):
        await callers.run(fault)


@by_asyncio
async def test_calls_in_one_loop_iteration_are_batched(callers):
    """300 calls wake the other side a few times, not 300."""
    crossings, soon = [], callers.portal.call_soon

    def count(function):
        crossings.append(function)
        soon(function)

    callers.portal.call_soon = count
    async with asyncio.TaskGroup() as group:
        # The other calls arrive during this one.
        group.create_task(callers.wait(immediate(partial(time.sleep, 0.1))))
        for value in range(300):
            group.create_task(callers.wait(immediate(partial(int, value))))
    assert len(crossings) < 30


@by_asyncio
async def test_many_callers_that_resume_together_are_not_interrupted(callers):
    """Each of them lets other threads run, as under a short switch interval."""
    count, replies, steps = 2 * BATCH_CALLERS_MIN, [], []

    def answer_all_at_once(reply):
        steps.append("started")
        replies.append(reply)
        if len(replies) == count:
            while replies:
                replies.pop()(outcome.Value(None))

    async def call_twice():
        call = SimpleNamespace(start=answer_all_at_once, writes=False)
        await callers.submit(call)
        threading.Event().wait(0.005)
        steps.append("resumed")
        await callers.submit(call)

    await asyncio.gather(*(call_twice() for _ in range(count)))
    assert steps[count:] == ["resumed"] * count + ["started"] * count


@by_asyncio
async def test_cancellation_propagates_to_the_trio_thread(callers):
    """Timeouts count as cancellations too."""
    waiting = Waiting()
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0.02):
            await callers.run(waiting)
    assert await asyncio.to_thread(waiting.cancelled.wait, WAIT_MAX)


def test_a_blocking_call_times_out():
    """Its trio task is cancelled, and the earliest deadline applies."""
    with threads() as callers:
        waiting = Waiting()
        with fail_after(WAIT_MAX), fail_after(0.02), fail_after(WAIT_MAX):
            with pytest.raises(TimeoutError, match="may have happened"):
                callers.run(waiting)
            assert waiting.cancelled.wait(WAIT_MAX)
        assert 1 == callers.run(lambda: number(1))


def test_a_new_thread_does_not_inherit_the_deadline():
    """On a free-threaded Python it starts with a copy of its parent's context, as it does here."""
    with threads() as callers, ThreadPoolExecutor(1) as pool:
        with fail_after(0):
            context = copy_context()

        assert pool.submit(context.run, callers.run, partial(trio.sleep, 0.01)).result() is None


def test_two_threads_can_hand_over_results_at_once():
    """They do so when the trio thread has ended. Each result is taken once."""
    with threads() as callers:
        callers._results.extend("ab")
        first = callers._take_results()

        assert ["a", "b"] == [next(first), *callers._take_results(), *first]


def test_a_context_manager_is_exited_by_the_task_that_entered_it(monkeypatch):
    """This holds even after its deadline has passed."""
    with threads() as callers:
        manager = Manager()
        with callers.enter(manager.open()) as task:
            assert ["entered"] == manager.steps
            assert task is not callers.wait(immediate(trio.lowlevel.current_task))
        assert ["entered", "left"] == manager.steps
        with fail_after(WAIT_MAX), callers.enter(manager.open()):
            monkeypatch.setattr(from_threads, "monotonic", lambda: time.monotonic() + WAIT_MAX)
        assert ["entered", "left"] * 2 == manager.steps


def test_a_thread_gets_the_failure_at_the_end_of_its_block():
    """A thread cannot be cancelled earlier."""
    manager = Manager(fails_after=0)
    with pytest.raises(OSError, match="full"), threads() as callers, callers.enter(manager.open()):
        manager.wait_left()


@by_asyncio
async def test_a_block_that_fails_cancels_its_task(callers):
    """As in trio, tasks outside the block are unaffected, and outer cancellations persist."""
    with pytest.raises(OSError, match="full"):
        async with callers.enter(Manager(fails_after=0.01).open()):
            await asyncio.sleep(WAIT_MAX)
    task = asyncio.current_task()
    assert 0 == task.cancelling()
    manager = Manager()
    with pytest.raises(TimeoutError):  # noqa: PT012 - the timeout starts inside the block
        async with asyncio.timeout(None) as timeout, callers.enter(manager.open()):
            timeout.reschedule(0)
            await asyncio.sleep(WAIT_MAX)
    assert ["entered", "left"] == manager.steps


def test_a_thread_gets_the_cause_of_a_shutdown():
    """Pending and later calls get the cause, which also propagates out of nested blocks."""
    told = []

    def work():
        manager = Manager()
        with threads_entered(manager.open(), first, Stopped) as callers:
            for _ in range(2):
                try:
                    callers.run(manager.break_during_call)
                except Stopped as error:
                    told.append(str(error))
            with callers.enter(Manager().open()):
                pytest.fail("there is nothing to enter")

    with pytest.raises(OSError, match="full"):
        work()
    why = ". The cause: OSError('the disk is full')"
    errors = [interrupted(writes=True), not_started()]
    assert [f"{error.reason}{why}. {error.outcome}" for error in errors] == told


def test_a_task_gets_the_cause_of_a_shutdown():
    """Pending calls get the cause, which also propagates out of nested blocks."""
    calls, manager = [], Manager()

    async def work():
        opening = tasks_entered(manager.open(), first, Stopped)
        async with opening as callers, callers.enter(Manager().open()):
            calls.append(asyncio.create_task(callers.run(trio.sleep_forever)))
            await asyncio.sleep(0)
            callers.portal.call_soon(manager.broken.set)
            await callers.run(trio.sleep_forever)

    async def main():
        with pytest.raises(OSError, match="full"):
            await work()
        with pytest.raises(Stopped, match="the disk is full"):
            await calls[0]

    asyncio.run(main())


@pytest.mark.parametrize("is_open", [False, True], ids=["open", "close"])
def test_a_cancelled_open_or_close_leaves_nothing_running(is_open):
    """The program can use the same directory and ports at once."""
    has_entered, has_left = threading.Event(), threading.Event()

    @asynccontextmanager
    async def slow():
        has_entered.set()
        try:
            await trio.sleep(0 if is_open else WAIT_MAX)
            yield
        finally:
            with trio.CancelScope(shield=True):
                await trio.sleep(0.05)
            has_left.set()

    async def main():
        opening = tasks_entered(slow(), first, Stopped)
        if is_open:
            await opening.open()
        call = asyncio.create_task(opening.close() if is_open else opening.open())
        await asyncio.sleep(0)  # the call has begun
        await asyncio.to_thread(has_entered.wait, WAIT_MAX)
        call.cancel()
        await asyncio.wait([call])
        assert has_left.is_set()

    asyncio.run(main())


@by_asyncio
async def test_a_failure_during_exit_is_raised(callers):
    """The late cancellation does not affect the task."""
    manager = Manager(fails_after=0)
    with pytest.raises(OSError, match="full"):
        async with callers.enter(manager.open()):
            manager.wait_left()  # a busy loop sees the failure later
    await asyncio.sleep(0)


@by_asyncio
async def test_cancellation_during_enter_leaks_nothing(callers):
    """The same holds for a task that is cancelled again while it exits."""
    steps = []

    @asynccontextmanager
    async def slow(phase, may_leave):
        steps.append("entering")
        try:
            if phase == "entering":
                await trio.sleep_forever()
            yield
        finally:
            steps.append("leaving")
            with trio.CancelScope(shield=True):
                await may_leave.wait()
            steps.append("left")

    async def enter(manager):
        async with callers.enter(manager):
            pass

    for phase in ("entering", "leaving"):
        steps.clear()
        may_leave = trio.Event()
        task = asyncio.create_task(enter(slow(phase, may_leave)))
        while phase not in steps:  # noqa: ASYNC110 - another thread appends to the list
            await asyncio.sleep(0.001)
        for _ in range(2):
            task.cancel()
            await asyncio.sleep(0.001)
        ended_early = task.done()
        callers.portal.call_soon(may_leave.set)
        await asyncio.wait([task])
        assert task.cancelled()
        assert not ended_early
        assert ["entering", "leaving", "left"] == steps


@pytest.mark.parametrize("cause", ["the manager fails", "the block raises"])
def test_an_error_at_the_exit_does_not_swallow_a_cancellation(cause):
    """A loop that tries again after `SessionLost` would otherwise never end."""
    is_leaving, may_leave = threading.Event(), trio.Event()

    @asynccontextmanager
    async def lost():
        try:
            with trio.move_on_after(0.05 if cause == "the manager fails" else WAIT_MAX):
                yield
        finally:
            is_leaving.set()
            await may_leave.wait()
        raise OSError("the lock is lost")

    async def hold(callers):
        async with callers.enter(lost()):
            if cause == "the block raises":
                raise OSError("the work has failed")
            await asyncio.Event().wait()

    @by_asyncio
    async def main(callers):
        task = asyncio.create_task(hold(callers))
        await asyncio.to_thread(is_leaving.wait, WAIT_MAX)
        await asyncio.sleep(0.02)  # the task waits for the exit
        task.cancel()
        callers.portal.call_soon(may_leave.set)
        await asyncio.wait([task])
        assert task.cancelled()

    main()


class Numbers:
    """Yields 0 to 2 slowly, and consumes each number even if the caller has given up."""

    def __init__(self):
        self.left = [0, 1, 2]

    def __aiter__(self):
        return self

    async def __anext__(self):
        with trio.CancelScope(shield=True):
            await trio.sleep(0.02)
        if not self.left:
            raise StopAsyncIteration
        return self.left.pop(0)


@by_asyncio
async def test_a_cancelled_read_loses_no_item(callers):
    """The item in transit goes to the next call."""
    reader, read = AsyncioIterator(callers, Numbers()), []
    while len(read) < 3:
        with suppress(TimeoutError):
            async with asyncio.timeout(0.005):
                read.append(await anext(reader))
    assert [0, 1, 2] == read
    assert [] == [number async for number in reader]


@by_asyncio
async def test_a_cancelled_read_loses_no_error(callers):
    """A watch reports the restore of its cluster only once."""
    has_raised = threading.Event()

    class Once(AsyncIterator[str]):
        async def __anext__(self):
            if has_raised.is_set():
                return "an older item"
            has_raised.set()
            raise ValueError("restored")

    reader = AsyncioIterator(callers, Once())
    reading = asyncio.ensure_future(anext(reader))
    await asyncio.sleep(0)
    assert has_raised.wait(WAIT_MAX)
    reading.cancel()
    with pytest.raises(ValueError, match="restored"):
        await anext(reader)


@by_asyncio
async def test_readers_that_share_an_iterator_get_different_items(callers):
    reader = AsyncioIterator(callers, Numbers())
    assert [0, 1] == sorted(await asyncio.gather(anext(reader), anext(reader)))


def test_a_thread_can_exhaust_an_async_iterator():
    """The wrapper behaves like any other iterator."""
    with threads() as callers:
        assert [0, 1, 2] == list(ThreadIterator(callers, Numbers()))


@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")
def test_pending_calls_fail_when_trio_ends():
    """They get the error that ended it. Later callers get a new thread."""
    outcomes = []

    def work(callers, function):
        try:
            callers.run(function)
        except Stopped as error:
            outcomes.append(str(error))

    async def die():
        raise KeyboardInterrupt

    with threads() as callers:
        waiting, trio_thread = Waiting(), callers.wait(immediate(threading.current_thread))
        worker = threading.Thread(target=work, args=(callers, waiting))
        worker.start()
        assert waiting.began.wait(WAIT_MAX)
        work(callers, die)
        worker.join(WAIT_MAX)
        trio_thread.join(WAIT_MAX)
        assert [str(interrupted(writes=True))] * 2 == outcomes
        with pytest.raises(Stopped, match="open another"):
            callers.run(lambda: number(1))
        with threads() as others:
            assert 1 == others.run(lambda: number(1))


def test_a_blocking_call_from_the_trio_thread_raises():
    """It would otherwise deadlock."""
    with threads() as callers, pytest.raises(RuntimeError, match="wait for itself"):
        callers.wait(immediate(lambda: callers.run(lambda: number(1))))


def test_a_failed_trio_thread_start_reports_its_cause(monkeypatch):
    """The next caller tries to start it again."""

    def run(_):
        raise OSError("too many open files")

    with monkeypatch.context() as patch:
        patch.setattr(trio, "run", run)
        with pytest.raises(OSError, match="too many"), threads():
            pytest.fail("there is no trio")
    with threads() as callers:
        assert 1 == callers.run(lambda: number(1))


def test_the_trio_thread_exits_with_the_last_context_manager():
    """A process without open context managers can therefore fork safely."""
    with threads(), threads() as callers:
        thread = callers.wait(immediate(threading.current_thread))
        with threads() as others:
            assert thread is others.wait(immediate(threading.current_thread))
        assert thread.is_alive()
    thread.join(WAIT_MAX)
    assert not thread.is_alive()


@pytest.mark.long
def test_all_packages_of_a_process_share_the_thread():
    """A second event loop would only compete with the first one for the interpreter."""
    links, storage = MemoryNetwork().link("ann"), MemoryStorage(members=Members(voters=("ann",)))
    with (
        quorum.blocking.open_replica("ann", Counter(), storage=storage, links=links) as replica,
        rumor.blocking.open_agent("ann") as agent,
    ):
        replica.do(Counter.add, 1)
        assert ["ann"] == list(agent.members)
        assert 1 == sum(thread.name == "trio" for thread in threading.enumerate())


@pytest.mark.parametrize("writes", [False, True])
def test_only_a_call_that_writes_can_be_in_doubt(writes):
    """Whatever ends a read, it has changed nothing."""
    manager = Manager()
    errors = []

    def make_error(error):
        errors.append(error)
        return Stopped(str(error))

    with (
        pytest.raises(OSError, match="full"),
        threads_entered(manager.open(), first, make_error) as callers,
    ):
        callers.run(manager.break_during_call, writes=writes)
    assert writes == errors[0].in_doubt
    assert writes == ("may have happened" in str(errors[0]))


@pytest.mark.parametrize("writes", [False, True])
def test_a_timeout_says_whether_a_change_is_in_doubt(writes):
    """For a read it is not."""
    text = "may have happened" if writes else "Nothing was written"
    with threads() as callers, fail_after(0.02), pytest.raises(TimeoutError, match=text):
        callers.run(trio.sleep_forever, writes=writes)


def test_timed_out_threads_do_not_block_later_wakeups():
    """Threads wake each other in turn, but one that has timed out wakes no other."""
    replies = []

    def answer_all(reply):
        for deliver in (*replies, reply):
            deliver(outcome.Value("answered"))

    with open_portal() as portal:
        callers = from_threads.ThreadCallers(portal, lambda error: error)
        for _ in range(4):
            with pytest.raises(TimeoutError), from_threads.fail_after(0):
                callers.wait(replies.append)
        assert callers.wait(answer_all) == "answered"

"""Every thread of a large batch gets its result, whatever the others do next."""

from __future__ import annotations

import signal
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import suppress
from queue import SimpleQueue
from threading import Event, get_ident

import pytest
import trio
from outcome import Value

from quorumkit._bridge import wake_chain
from quorumkit._bridge.callers import immediate
from quorumkit._bridge.from_threads import ThreadCallers, fail_after
from quorumkit._bridge.portal import open_portal

THREADS = 32


def batched(portal):
    """Return a function whose calls are answered together, when all threads have called."""
    callers, replies = ThreadCallers(portal, RuntimeError), []

    def start(reply):
        replies.append(reply)
        if len(replies) == THREADS:
            while replies:
                replies.pop()(Value(1))

    def call():
        with fail_after(90):  # so that a failed test leaves no thread behind
            return callers.wait(start)

    return call


@pytest.mark.parametrize("calls", [1, 20])
def test_chained_wakeups_reach_every_waiting_thread(calls):
    """It does not depend on further calls of the threads."""
    with ThreadPoolExecutor(THREADS) as pool, open_portal() as portal:
        call = batched(portal)
        sums = pool.map(lambda _: sum(call() for _ in range(calls)), range(THREADS), timeout=60)
        assert list(sums) == [calls] * THREADS


def test_chained_wakeups_continue_after_the_portal_closes():
    """The portal ends as soon as the first thread has its result."""
    with ThreadPoolExecutor(THREADS) as pool:
        with open_portal() as portal:
            call = batched(portal)
            futures = [pool.submit(call) for _ in range(THREADS)]
            assert next(as_completed(futures, 60))
        assert [future.result(60) for future in futures] == [1] * THREADS


async def slow_answer():
    await trio.sleep(0.05)
    return "own"


def test_each_call_gets_its_own_result_although_sleepers_are_reused():
    """Sleepers pass between threads, and every fifth call gives up at once."""

    def call(number):
        if number % 5 == 0:
            with suppress(TimeoutError), fail_after(0):
                callers.wait(immediate(lambda: "late"))
        with fail_after(90):
            return callers.wait(immediate(lambda: number))

    with ThreadPoolExecutor(2 * THREADS) as pool, open_portal() as portal:
        callers = ThreadCallers(portal, RuntimeError)
        assert list(pool.map(call, range(3000))) == list(range(3000))


def test_a_late_wakeup_does_not_end_the_next_call(monkeypatch):
    """A thread can time out with its result, before the chain reaches it."""
    not_woken = SimpleQueue()

    def deliver_without_waking(_chain, results):
        for sleeper, result in results:
            sleeper.result = result
            not_woken.put(sleeper)

    with open_portal() as portal, fail_after(90):
        callers = ThreadCallers(portal, RuntimeError)
        with monkeypatch.context() as patch:
            patch.setattr(wake_chain.WakeChain, "deliver", deliver_without_waking)
            with suppress(TimeoutError), fail_after(0.1):
                callers.wait(immediate(lambda: "earlier"))
            not_woken.get(timeout=60).asleep.release()
        assert callers.run(slow_answer) == "own"


def test_a_call_that_times_out_does_not_return_an_earlier_result():
    """It uses the sleeper of the call before it."""
    with open_portal() as portal:
        callers = ThreadCallers(portal, RuntimeError)
        assert callers.wait(immediate(lambda: "earlier")) == "earlier"
        with pytest.raises(TimeoutError), fail_after(0):
            callers.wait(lambda _reply: None)


@pytest.mark.skipif(not hasattr(signal, "pthread_kill"), reason="Windows cannot signal a thread")
def test_a_call_from_a_signal_handler_does_not_block_other_wakeups():
    """The handler waits for a call that is answered together with the one that it interrupted."""
    replies, is_handling, results, waiting = [], Event(), [], get_ident()

    def answer_both(reply):
        for deliver in (*replies, reply):
            deliver(Value(1))

    def interrupt():
        while not is_handling.wait(0.01):
            if replies:
                signal.pthread_kill(waiting, signal.SIGUSR1)
        return callers.wait(answer_both)

    def handle(*_):
        if not is_handling.is_set():
            is_handling.set()
            results.append(other.result(10))

    before = signal.signal(signal.SIGUSR1, handle)
    try:
        with ThreadPoolExecutor(1) as pool, open_portal() as portal:
            callers = ThreadCallers(portal, RuntimeError)
            other = pool.submit(interrupt)
            results.append(callers.wait(replies.append))
    finally:
        signal.signal(signal.SIGUSR1, before)
    assert results == [1, 1]

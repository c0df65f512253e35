"""Every thread of a large batch gets its result, whatever the others do next."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor, as_completed

import pytest
from outcome import Value

from quorumkit.bridge import wake_chain
from quorumkit.bridge.from_threads import ThreadCallers, fail_after
from quorumkit.bridge.portal import open_portal

THREADS = wake_chain.RELAY_THREADS_MIN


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
def test_a_relay_ends_when_threads_do_not_call_again(calls):
    """No thread continues the relay after its last call."""
    with ThreadPoolExecutor(THREADS) as pool, open_portal() as portal:
        call = batched(portal)
        sums = pool.map(lambda _: sum(call() for _ in range(calls)), range(THREADS), timeout=60)
        assert list(sums) == [calls] * THREADS


def test_a_relay_ends_with_its_portal(monkeypatch):
    """Its timer is cancelled then."""
    monkeypatch.setattr(wake_chain, "RELAY_SECONDS", 3600)
    with ThreadPoolExecutor(THREADS) as pool:
        with open_portal() as portal:
            call = batched(portal)
            futures = [pool.submit(call) for _ in range(THREADS)]
            assert next(as_completed(futures, 60))
        assert [future.result(60) for future in futures] == [1] * THREADS

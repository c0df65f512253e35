"""Wakes threads that have their results, one after the other.

Only one thread can have the interpreter's lock. If several were woken together, each would fall
asleep again to wait for it, and so would the trio thread. So each thread wakes the next one.

It normally does so when it wakes up. Threads that call in a loop do better with a *relay*: each
wakes the next when it makes its next call, just before it releases the interpreter's lock. If the
threads do not call again in time, a timer ends the relay, and further attempts become rarer.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from functools import partial
from threading import Lock
from typing import Any

import trio
from outcome import Maybe

from quorumkit.bridge.portal import Portal, Reply

RELAY_THREADS_MIN = 32
"""The smallest batch for which a relay is worth its timer."""

RELAY_SECONDS = 60e-6
"""The time limit of a relay, for each of its threads."""

SKIPPED_BATCHES_MAX = 4096
"""The most batches between two attempts at a relay."""


class Sleeper:
    """A thread that waits for a result. Once it has been woken, it can serve another call."""

    __slots__ = ("asleep", "is_awake", "reply", "result")

    def __init__(self, on_result: Callable[[Sleeper, Maybe[Any]], None]) -> None:
        self.reply: Reply[Any] = partial(on_result, self)
        self.result: Maybe[Any] | None = None
        self.is_awake = False
        self.asleep = Lock()
        """Held until there is a result."""
        self.asleep.acquire()


class WakeChain:
    """Threads that have their results and still sleep. The last one flushes the calls of all."""

    def __init__(self, portal: Portal) -> None:
        self._portal = portal
        self._sleepers: deque[Sleeper] = deque()
        self._relay: object = None
        """Identifies the relay in progress. After clearing it, always wake the next thread."""
        self._batches_to_skip = self._backoff = 0

    def deliver(self, results: Iterable[tuple[Sleeper, Maybe[Any]]]) -> None:
        """Give threads their results, and wake the first; called in the trio thread."""
        for sleeper, result in results:
            sleeper.result = result
            self._sleepers.append(sleeper)
        count = len(self._sleepers)
        if count >= RELAY_THREADS_MIN and self._relay is None and not self._portal.ended:
            if self._batches_to_skip:
                self._batches_to_skip -= 1
            else:
                self._relay = relay = object()
                self._portal.nursery.start_soon(self._limit_relay, relay, count * RELAY_SECONDS)
        self._wake_next()

    def before_sleep(self) -> None:
        """Continue a relay, or flush; called by a thread that has posted a call."""
        if not self._sleepers:
            self._relay = None
            self._wake_next()
        elif self._relay is not None:
            self._wake_next()

    def after_sleep(self, sleeper: Sleeper) -> None:
        """Continue the chain; called by a thread that has its result, or has given up."""
        sleeper.is_awake = True
        if self._relay is None:
            self._wake_next()

    async def _limit_relay(self, relay: object, seconds: float) -> None:
        try:
            await trio.sleep(seconds)
        finally:  # also when the portal ends
            if self._relay is relay:
                self._relay = None
                self._backoff = min(2 * self._backoff + 1, SKIPPED_BATCHES_MAX)
                self._batches_to_skip = self._backoff
                self._wake_next()
            else:
                self._backoff //= 2

    def _wake_next(self) -> None:
        while self._sleepers:
            try:
                sleeper = self._sleepers.popleft()
            except IndexError:  # another thread took the last one
                break
            sleeper.asleep.release()
            if not sleeper.is_awake:  # else it has given up, and wakes no other
                return
        self._portal.flush()

"""Wakes waiting threads one at a time when their results are ready.

Only one thread can hold the GIL. If several were woken together, all but one would immediately
block on it again, and so would the trio thread. Instead, each woken thread wakes the next.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from functools import partial
from threading import Lock
from typing import Any

from outcome import Outcome

from quorumkit._bridge.portal import Portal, Reply


class Sleeper:
    """A thread that waits for a result. Once it has been woken, it can serve another call."""

    __slots__ = ("asleep", "is_awake", "reply", "result")

    def __init__(self, on_result: Callable[[Sleeper, Outcome[Any]], None]) -> None:
        self.reply: Reply[Any] = partial(on_result, self)
        self.result: Outcome[Any] | None = None
        self.is_awake = False
        """True if the chain must not rely on this thread to wake the next one.

        Either it has given up, or it is the main thread, where a signal handler may interrupt the
        wait and make a call of its own.
        """
        self.asleep = Lock()
        """Held until there is a result."""
        self.asleep.acquire()


class WakeChain:
    """The threads that have results but still sleep.

    The last one to wake flushes the portal, so the next calls of all of them form one batch.
    """

    def __init__(self, portal: Portal) -> None:
        self._portal = portal
        self._sleepers: deque[Sleeper] = deque()

    def deliver(self, results: Iterable[tuple[Sleeper, Outcome[Any]]]) -> None:
        """Give threads their results, and wake the first; called in the trio thread."""
        for sleeper, result in results:
            sleeper.result = result
            self._sleepers.append(sleeper)
        self._wake_next()

    def before_sleep(self) -> None:
        """Flush, unless the chain will do so; called by a thread that has posted a call."""
        if not self._sleepers:
            self._portal.flush()

    def after_sleep(self, sleeper: Sleeper) -> None:
        """Continue the chain; called by a thread that has its result, or has given up."""
        sleeper.is_awake = True
        self._wake_next()

    def _wake_next(self) -> None:
        while self._sleepers:
            try:
                sleeper = self._sleepers.popleft()
            except IndexError:  # another thread took the last one
                break
            sleeper.asleep.release()
            if not sleeper.is_awake:
                return
        self._portal.flush()

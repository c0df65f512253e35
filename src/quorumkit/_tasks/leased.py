"""The value of a context manager whose block may run only until a deadline, such as a lock."""

from __future__ import annotations

import os
import threading
from time import monotonic

import trio


class Leased:
    """A deadline on trio's clock that any thread can read, even while the trio thread is busy.

    Create it in the trio thread. Once any thread has seen the lease expire, it stays expired, even
    if a renewal arrives. A forked process treats it as expired, because it would never learn of the
    real expiry.
    """

    def __init__(self, deadline: float) -> None:
        self.deadline = deadline
        """The time until which the block may run. Renewals extend it."""
        self.is_used_elsewhere = False
        """True while the block runs in asyncio or another thread.

        Such a block keeps running if the context manager is cancelled, so nothing may be released
        yet.
        """
        is_in_trio = trio.lowlevel.in_trio_run()  # a unit test may make a token anywhere
        self._now = trio.lowlevel.current_clock().current_time if is_in_trio else monotonic
        self._process = os.getpid()
        self._is_over = False
        self._ended = threading.Event()
        """Wakes the threads in `wait_until_over`."""

    def seconds_left(self) -> float:
        """Return the seconds until the deadline, or 0 if the lease has expired."""
        seconds = self.deadline - self._now()
        if seconds <= 0 or os.getpid() != self._process:
            self._is_over = True
        return 0.0 if self._is_over else seconds

    def end(self) -> None:
        """Expire the lease before its deadline."""
        self._is_over = True
        self._ended.set()

    def wait_until_over(self, seconds: float) -> None:
        """Block this thread until the lease expires, or for at most `seconds`."""
        end = monotonic() + seconds
        while (pause := min(end - monotonic(), self.seconds_left())) > 0:
            self._ended.wait(min(pause, threading.TIMEOUT_MAX))

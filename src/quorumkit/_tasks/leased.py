"""The client side of a lease: the deadline of a block, and the renewals that extend it."""

from __future__ import annotations

import os
import threading
from collections.abc import Awaitable, Callable
from math import inf
from time import monotonic

import trio
from attrs import define, field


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
        self._pid = os.getpid()
        self._has_expired = False
        self._ended = threading.Event()
        """Wakes the threads in `wait_until_over`."""

    def seconds_left(self) -> float:
        """Return the seconds until the deadline, or 0 if the lease has expired."""
        seconds = self.deadline - self._now()
        if seconds <= 0 or os.getpid() != self._pid:
            self._has_expired = True
        return 0.0 if self._has_expired else seconds

    def end(self) -> None:
        """Expire the lease before its deadline."""
        self._has_expired = True
        self._ended.set()

    def wait_until_over(self, timeout: float) -> None:
        """Block this thread until the lease expires, or for at most `timeout` seconds."""
        end = monotonic() + timeout
        while (pause := min(end - monotonic(), self.seconds_left())) > 0:
            self._ended.wait(min(pause, threading.TIMEOUT_MAX))


@define(slots=False)
class LeaseHolder:
    """Renews the lease of a lock, a session or a kept row, and tracks its deadline.

    The servers count a lease from the arrival of a request, so the holder counts from the moment
    at which it `sent` the last successful one (Chubby's session lease; Burrows 2006, section 2.8).
    """

    _request: Callable[[], Awaitable[object]]
    """Sends one renewal. Its result is false if the servers have ended the lease."""
    sent: float
    _period: float
    _validity_seconds: float
    _retry_after: float
    _retry_on: tuple[type[Exception], ...]
    sleep_until_due: Callable[[float], Awaitable[None]] = field(
        default=trio.sleep_until, init=False
    )
    """Waits for the time of the next renewal. A replacement may return earlier."""
    problem: str = field(default="", init=False)
    """Why the current renewal has not succeeded; empty until it begins."""
    _renewal_scope: trio.CancelScope = field(factory=trio.CancelScope, init=False)
    _guarded_scope: trio.CancelScope | None = field(default=None, init=False)
    lease: Leased = field(init=False)

    def __attrs_post_init__(self) -> None:
        self._extend(self.sent)

    def guard(self, lease: Leased) -> trio.CancelScope:
        """Keep `lease` up to date, and return a scope that is cancelled when it expires or is lost.

        From now on, expiry is final. Without a guard, a late renewal revives the lease.
        """
        lease.deadline = self.lease.deadline
        self.lease = lease
        self._guarded_scope = trio.CancelScope(deadline=lease.deadline)
        return self._guarded_scope

    def lose(self) -> None:
        """End the lease, and cancel `run` and the guarded scope."""
        self.lease.end()
        self._renewal_scope.cancel()
        if self._guarded_scope is not None:
            self._guarded_scope.cancel()

    def seconds_paused(self, now: float) -> float:
        """Return how long this process itself has delayed the current renewal."""
        return min(now, self._renewal_started_at) - self._renewal_due_at

    async def run(self, scope: trio.CancelScope | None = None) -> None:
        """Renew until the servers end the lease, or `scope` is cancelled (default: by `lose`)."""
        with scope or self._renewal_scope:
            while True:
                await self.sleep_until_due(self._renewal_due_at)
                if not await self.renew():
                    return

    async def renew(self) -> bool:
        """Renew once, retrying through an outage. Return False if the lease is lost."""
        self._renewal_started_at = trio.current_time()
        self.problem = "no leader has answered"
        while True:
            sent = trio.current_time()
            try:
                if is_held := bool(await self._request()):
                    self._extend(sent)
            except self._retry_on as error:
                self.problem = str(error)
                await trio.sleep(self._retry_after)
            else:
                return is_held

    def _extend(self, sent: float) -> None:
        if self._guarded_scope is None:
            self.lease = Leased(sent + self._validity_seconds)
        elif self.lease.seconds_left():
            self.lease.deadline = self._guarded_scope.deadline = sent + self._validity_seconds
        else:
            self.lose()
        self.sent = sent
        self.problem = ""
        # A slow response must not count as a pause of this process.
        self._renewal_due_at = max(sent + self._period, trio.current_time())
        self._renewal_started_at = inf

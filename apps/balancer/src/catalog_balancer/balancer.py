"""The load balancer of one service, for threads, trio and asyncio."""

# ruff: noqa: SLF001 - `Balancer` and `Pick` are one unit

from __future__ import annotations

import asyncio
import threading
import time
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from logging import WARNING
from math import inf
from random import Random
from types import TracebackType
from typing import Final, Protocol
from weakref import WeakSet

import sniffio
import trio

from catalog_balancer.log import log_event
from catalog_balancer.outliers import Failure
from catalog_balancer.pool import (
    Attempt,
    BalancerConfig,
    Endpoint,
    EndpointStatistics,
    NoInstance,
    Pool,
)

POLL_SECONDS: Final = 0.01
"""The pause of a request that waits for the first instance. Polling suits every event loop."""
WAIT_SECONDS: Final = 5.0
"""The default of `BalancerConfig.wait`."""
RELOAD_SECONDS_MAX: Final = 600.0
"""A service whose last instance has left counts as being reloaded for this time."""
NO_TIMEOUT_SECONDS: Final = 60.0
"""The time that an HTTP request without a timeout waits for such a service."""
DRAINING: Final = "it is draining"
"""The `Endpoint.problem` of an instance that is about to leave."""
DEADLINE_SECONDS_MIN: Final = 0.1
"""An attempt that is cancelled after this time has probably missed its caller's deadline. That
counts as an error, so it ejects only an instance at which it happens more often than at others."""


class Connected(Protocol):
    """Keeps connections to instances, as an adapter does."""

    def disconnect(self, balancer: Balancer, address: str) -> None:
        """Close those to an idle instance that has left. Any thread calls it, with a lock."""


class Balancer:
    """A thread-safe load balancer for the instances of one service.

    `Balancers` creates balancers that track the registry. If you create one yourself, supply its
    instances with `update`.
    """

    def __init__(
        self, service: str, config: BalancerConfig | None = None, *, datacenter: str = ""
    ) -> None:
        self.service = service
        self.datacenter = datacenter
        """The data centre to take instances from. If empty, the nearest one that has any."""
        self.config = config or BalancerConfig()
        self.endpoints: tuple[Endpoint, ...] = ()
        """The instances passed to the last `update`."""
        self.outage = "the registry has not answered yet"
        """Why the instances may be out of date, for errors; empty while they are current."""
        self.used_at = time.monotonic()
        """The time of the last `pick` or `statistics`, or of the last lookup in `Balancers`."""
        self.on_use: Callable[[], object] | None = None
        """A callback that resumes tracking. `Balancers` sets it while the service is idle."""
        self._emptied_at = -inf
        """The time at which the last usable instance has left; `-inf` if it has failed instead."""
        self._pool = Pool(service, self.config, Random())
        self._lock = threading.Lock()
        self._pending_results: deque[tuple[Attempt, float, str | None, Failure]] = deque()
        """Ends of attempts that wait for the lock. The garbage collector may end an attempt in a
        thread that holds the lock already."""
        self._addresses: set[str] = set()
        self._in_flight: Counter[str] = Counter()
        """The attempts by address."""
        self._connected: WeakSet[Connected] = WeakSet()

    def update(self, endpoints: Iterable[Endpoint]) -> None:
        """Replace the instances."""
        endpoints = tuple(endpoints)
        with self._locked() as pool:
            pool.update(endpoints)
            self.endpoints = endpoints
            self.outage = ""
            before, self._addresses = self._addresses, pool.addresses()
            if before and not self._addresses:
                has_failed = any(
                    endpoint.problem not in ("", DRAINING)
                    for endpoint in endpoints
                    if endpoint.address in before
                )
                self._emptied_at = -inf if has_failed else time.monotonic()
            for address in before - self._addresses:
                self._disconnect_if_gone(address)

    def pick(self, key: str | bytes | None = None, *, timeout: float = 0.0) -> Pick:
        """Choose an instance for the duration of a `with` or `async with` block.

            with balancer.pick() as instance:
                call(instance.host, instance.port)

        An exception that escapes the block counts against the instance, so catch errors caused by
        the request itself inside the block. Use `Pick.retry` to retry on another instance.

        Args:
            key: requests with equal keys go to the same instance while it is usable.
            timeout: how many seconds the caller can wait for an instance that is being reloaded.

        Raises:
            NoInstance: on entering the block, if no instance became available in time; see
                `config.wait`.

        """
        return Pick(self, key, timeout)

    def statistics(self) -> tuple[EndpointStatistics, ...]:
        """Return the instances with their requests, failures and latencies."""
        self.note_use()
        with self._locked() as pool:
            return pool.statistics()

    def note_use(self) -> None:
        """Mark this service as still in use, so that `Balancers` keeps tracking it."""
        self.used_at = time.monotonic()
        if (on_use := self.on_use) is not None:
            on_use()

    def _deadline(self, timeout: float | None) -> float:
        """Return the time until which a request with this timeout waits for an instance."""
        now = time.monotonic()
        if self.config.wait is not None:
            return now + self.config.wait
        if now > self._emptied_at + RELOAD_SECONDS_MAX:
            return now + WAIT_SECONDS
        return now + max(WAIT_SECONDS, NO_TIMEOUT_SECONDS if timeout is None else timeout)

    def add_connected(self, connected: Connected) -> None:
        """Register an adapter, by weak reference, to be told when to close its connections."""
        with self._lock:
            self._connected.add(connected)

    @contextmanager
    def _locked(self) -> Iterator[Pool]:
        with self._lock:
            self._record_results()
            yield self._pool
            self._record_results()
            changes = self._pool.changes_to_log(now=time.monotonic())
        self._log(changes)

    def _finish_attempt(self, attempt: Attempt, failure: str | None, kind: Failure) -> None:
        self._pending_results.append((attempt, time.monotonic(), failure, kind))
        if self._lock.acquire(blocking=False):  # otherwise its holder or the next one records it
            try:
                self._record_results()
                changes = self._pool.changes_to_log(now=time.monotonic())
            finally:
                self._lock.release()
            self._log(changes)

    def _log(self, changes: Iterable[tuple[Endpoint, str]]) -> None:
        """Log ejections and returns. Do not hold the lock, because a handler may call a service."""
        for endpoint, failure in changes:
            reason = failure.partition(":")[0]  # an error's text may contain the request's URL
            service = self.service
            name = f"{endpoint.name} at {endpoint.address}"
            if reason:
                text = "service %(service)r: %(instance)s is ejected until it recovers: %(reason)s"
                log_event(
                    WARNING, "instance_ejected", text, service=service, instance=name, reason=reason
                )
            else:
                text = "service %(service)r: %(instance)s is no longer ejected"
                log_event(WARNING, "instance_returned", text, service=service, instance=name)

    def _record_results(self) -> None:
        while self._pending_results:
            attempt, now, failure, kind = self._pending_results.popleft()
            self._pool.finish(attempt, now=now, failure=failure, kind=kind)
            address = attempt.endpoint.address
            self._in_flight[address] -= 1
            if not self._in_flight[address]:
                del self._in_flight[address]
                self._disconnect_if_gone(address)

    def _disconnect_if_gone(self, address: str) -> None:
        if address not in self._addresses and address not in self._in_flight:
            for client in self._connected:
                client.disconnect(self, address)


class Pick:
    """One request and its attempts, created by `Balancer.pick`.

    Enter it once for each attempt:

        pick = balancer.pick()
        while True:
            with pick as instance:
                try:
                    return call(instance)
                except OSError as error:
                    if not pick.retry(error, safe=isinstance(error, ConnectionRefusedError)):
                        raise
    """

    def __init__(self, balancer: Balancer, key: str | bytes | None, timeout: float | None) -> None:
        balancer.note_use()
        self._balancer = balancer
        self._key = key
        self._deadline = balancer._deadline(timeout)
        self._earlier_attempts: list[Attempt] = []
        self._current_attempt: Attempt | None = None
        self._next_attempt: Attempt | None = None
        """The attempt that `retry` has chosen."""
        self._last_reason = ""

    def __enter__(self) -> Endpoint:
        while (endpoint := self._start()) is None:
            time.sleep(POLL_SECONDS)
        return endpoint

    async def __aenter__(self) -> Endpoint:
        while (endpoint := self._start()) is None:
            await pause()
        return endpoint

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if error is None:
            self._finish("")
            return
        took = time.monotonic() - self._current_attempt.started if self._current_attempt else 0.0
        if (
            isinstance(error, asyncio.CancelledError | trio.Cancelled)
            and took > DEADLINE_SECONDS_MIN
        ):
            self._finish(f"the caller gave up after {took:.1f} s", Failure.SERVER_ERROR)
        self._finish(describe(error) if isinstance(error, Exception) else None)
        self._current_attempt, self._next_attempt = self._next_attempt, None
        self._finish(None)  # the retry will not take place

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.__exit__(kind, error, traceback)

    def retry(self, failure: Exception | str, *, safe: bool) -> bool:
        """Record that the current attempt failed, and return whether the request may be retried.

        If the result is true, exit the block and enter it again to get another instance.

        Args:
            failure: an exception if the instance did not respond, or a string that describes an
                error response, such as `status 503`.
            safe: true if the request was not sent, or is idempotent.

        """
        if isinstance(failure, str):
            self._finish(failure, Failure.SERVER_ERROR)
        else:
            self._finish(describe(failure))
        chosen: Attempt | str = "it may have been carried out"
        if safe:
            with self._balancer._locked() as pool:
                chosen = pool.retry(self._earlier_attempts, now=time.monotonic(), key=self._key)
                self._count_in_flight(chosen)
        if isinstance(chosen, str):
            self._last_reason = chosen
            return False
        self._next_attempt = chosen
        return True

    def abandon(self) -> None:
        """End the attempt without penalizing the instance, because the caller was at fault."""
        self._finish(None)

    def explain(self) -> str:
        """Describe the failure, naming the service and each of its instances."""
        service = self._balancer.service
        outage = self._balancer.outage
        with self._balancer._locked() as pool:
            reasons = pool.explain()
        if outage:
            reasons = f"{reasons}; {outage}" if self._balancer.endpoints else outage
        if not self._earlier_attempts:
            return f"service {service!r} has no usable instance: {reasons}"
        return (
            f"a request to service {service!r} failed, and is not repeated because "
            f"{self._last_reason}: {reasons}"
        )

    @property
    def _usable_count(self) -> int:
        """The number of addresses at which the service has a usable instance."""
        return len(self._balancer._addresses)

    def _start(self) -> Endpoint | None:
        now = time.monotonic()
        self._current_attempt, self._next_attempt = self._next_attempt, None
        if self._current_attempt is None:
            with self._balancer._locked() as pool:
                self._current_attempt = pool.start(now=now, key=self._key)
                self._count_in_flight(self._current_attempt)
        if self._current_attempt is None and now >= self._deadline:
            raise NoInstance(self.explain())
        return None if self._current_attempt is None else self._current_attempt.endpoint

    def _count_in_flight(self, attempt: Attempt | str | None) -> None:
        if isinstance(attempt, Attempt):
            self._balancer._in_flight[attempt.endpoint.address] += 1

    def _answered(self, failure: str) -> None:
        if (attempt := self._current_attempt) is not None:
            with self._balancer._locked() as pool:
                pool.answered(attempt, now=time.monotonic(), failure=failure)

    def _finish(self, failure: str | None, kind: Failure = Failure.NO_ANSWER) -> None:
        if (attempt := self._current_attempt) is not None:
            self._current_attempt = None
            self._earlier_attempts.append(attempt)
            self._balancer._finish_attempt(attempt, failure, kind)


async def pause() -> None:
    """Sleep for `POLL_SECONDS`, with asyncio or trio."""
    sleep = trio.sleep if sniffio.current_async_library() == "trio" else asyncio.sleep
    await sleep(POLL_SECONDS)


def describe(error: BaseException) -> str:
    """Return the class and the text of an error, for the explanation of a failure."""
    return f"{type(error).__name__}: {error}"[:200].removesuffix(": ")

"""The load balancer of one service, for threads, trio and asyncio."""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Iterable
from random import Random
from types import TracebackType
from typing import Final

import sniffio
import trio

from catalog.balancer.pool import (
    Attempt,
    BalancerConfig,
    Endpoint,
    EndpointStatistics,
    NoInstance,
    Pool,
)

POLL_SECONDS: Final = 0.01
"""The pause of a request that waits for the first instance. Polling suits every event loop."""


class Balancer:
    """Chooses among the instances of one service; any thread may use it.

    `Balancers` makes balancers that follow the registry. One that you make yourself gets its
    instances from `update`.
    """

    def __init__(self, service: str, config: BalancerConfig | None = None) -> None:
        self.service = service
        self.config = config or BalancerConfig()
        self.outage = "the registry has not answered yet"
        """Why the instances may be out of date, for errors; empty while they are current."""
        self._pool = Pool(service, self.config, Random())
        self._lock = threading.Lock()

    def update(self, endpoints: Iterable[Endpoint]) -> None:
        """Replace the instances."""
        endpoints = tuple(endpoints)
        with self._lock:
            self._pool.update(endpoints)
            self.outage = ""

    def pick(self, key: str | bytes | None = None) -> Pick:
        """Choose an instance for the block of a `with` or an `async with` statement.

            with balancer.pick() as instance:
                call(instance.host, instance.port)

        An exception that leaves the block ejects the instance, so catch those that are the
        request's own fault inside it. `Pick.retry` repeats a request on another instance.

        Args:
            key: requests with equal keys go to the same instance while that one is usable.

        Raises:
            NoInstance: on entering the block, if there was no instance for `config.wait` seconds.

        """
        return Pick(self, key)

    def statistics(self) -> tuple[EndpointStatistics, ...]:
        """Return the instances with their requests, failures and latencies."""
        with self._lock:
            return self._pool.statistics()


class Pick:
    """One request with its attempts; made by `Balancer.pick`.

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

    def __init__(self, balancer: Balancer, key: str | bytes | None) -> None:
        self._balancer = balancer
        self._pool, self._lock = balancer._pool, balancer._lock  # noqa: SLF001 - they are one unit
        self._key = key
        self._deadline = time.monotonic() + balancer.config.wait
        self._earlier: list[Attempt] = []
        self._present: Attempt | None = None
        self._next: Attempt | None = None
        """The attempt that `retry` has chosen."""
        self._last_reason = ""

    def __enter__(self) -> Endpoint:
        while (endpoint := self._start()) is None:
            time.sleep(POLL_SECONDS)
        return endpoint

    async def __aenter__(self) -> Endpoint:
        while (endpoint := self._start()) is None:
            sleep = trio.sleep if sniffio.current_async_library() == "trio" else asyncio.sleep
            await sleep(POLL_SECONDS)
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
        self._finish(_describe(error) if isinstance(error, Exception) else None)
        self._present, self._next = self._next, None
        self._finish(None)  # the retry will not take place

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.__exit__(kind, error, traceback)

    def retry(self, failure: Exception | str, *, safe: bool) -> bool:
        """Eject the present instance, and return whether the request may be repeated.

        If the result is true, leave the block and enter it again, which gives another instance.

        Args:
            failure: what went wrong.
            safe: true if the request was not sent, or is idempotent.

        """
        self._finish(failure if isinstance(failure, str) else _describe(failure))
        chosen: Attempt | str = "it may have been carried out"
        if safe:
            with self._lock:
                chosen = self._pool.retry(self._earlier, now=time.monotonic(), key=self._key)
        if isinstance(chosen, str):
            self._last_reason = chosen
            return False
        self._next = chosen
        return True

    def abandon(self) -> None:
        """End the attempt without blaming the instance, for an error of the caller's own."""
        self._finish(None)

    def explain(self) -> str:
        """Return a sentence about the failure, with the service and each of its instances."""
        service, outage = self._balancer.service, self._balancer.outage
        with self._lock:
            reasons = self._pool.explain()
            if outage:
                reasons = f"{reasons}; {outage}" if self._pool.statistics() else outage
        if not self._earlier:
            return f"service {service!r} has no usable instance, so nothing was sent: {reasons}"
        return (
            f"a request to service {service!r} failed, and is not repeated because "
            f"{self._last_reason}: {reasons}"
        )

    def _start(self) -> Endpoint | None:
        now = time.monotonic()
        self._present, self._next = self._next, None
        if self._present is None:
            with self._lock:
                self._present = self._pool.start(now=now, key=self._key)
        if self._present is None and now >= self._deadline:
            raise NoInstance(self.explain())
        return None if self._present is None else self._present.endpoint

    def _finish(self, failure: str | None) -> None:
        if (attempt := self._present) is not None:
            self._present = None
            self._earlier.append(attempt)
            with self._lock:
                self._pool.finish(attempt, now=time.monotonic(), failure=failure)


def _describe(error: BaseException) -> str:
    return f"{type(error).__name__}: {error}"[:200].removesuffix(": ")

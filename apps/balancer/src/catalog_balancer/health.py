"""Asks an application whether it can serve; see the argument `healthy` of `Registered`."""

from __future__ import annotations

from collections.abc import Callable
from inspect import isawaitable
from logging import WARNING

import trio

from catalog_balancer.balancer import describe
from catalog_balancer.connection import EventLoop
from catalog_balancer.log import log_event
from quorumkit import Outage


class HealthCheck:
    """Calls the application's function for the thread that sends the heartbeats."""

    def __init__(self, service: str, function: Callable[[], object], loop: EventLoop) -> None:
        self._service = service
        self._function = function
        self._loop = loop
        self._one_thread = trio.CapacityLimiter(1)
        """A thread cannot be cancelled, so the next call waits for one that hangs."""
        self._outage = Outage()

    async def problem(self, timeout: float) -> str:
        """Return why the application is unhealthy, or an empty string. Log each change."""
        problem = f"`healthy` did not return within {timeout:.3g} s"
        with trio.move_on_after(timeout) as scope:
            # While a token is replaced there are two callers. The wait for a turn does not count.
            async with self._one_thread:
                scope.deadline = trio.current_time() + timeout
            try:
                result = await self._call()
                problem = "" if result else f"`healthy` returned {result!r:.100}"
            except Exception as error:  # noqa: BLE001 - it becomes the check's output
                problem = f"`healthy` raised {describe(error)}"
        if problem and self._outage.failed(problem, trio.current_time()):
            text = "service %(service)r is critical, because %(reason)s"
            log_event(WARNING, "unhealthy", text, service=self._service, reason=problem)
        elif not problem and self._outage.ended():
            text = "service %(service)r is healthy"
            log_event(WARNING, "healthy", text, service=self._service)
        return problem

    async def _call(self) -> object:
        """Call the function in a thread, where it may block. Await its result in the loop."""
        (result,) = await trio.to_thread.run_sync(
            lambda: [self._function()],  # trio rejects a bare coroutine as the result
            abandon_on_cancel=True,
            limiter=self._one_thread,
        )
        return await self._loop.wait_for(result) if isawaitable(result) else result

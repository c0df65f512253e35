"""Runs the `follow` callback of `Balancers` where the rest of the user's code runs."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import nullcontext, suppress
from typing import Any, Final

import trio

import catalog
from catalog_balancer.balancer import Balancer
from quorumkit import (
    AsyncioCallers,
    Ended,
    Portal,
    TaskCancelled,
    ThreadCallers,
    UserLoop,
    in_thread,
    is_async,
    with_portal,
)

LOOP_END_SECONDS: Final = 1.0
"""The pause after asyncio has cancelled the function. The program usually ends meanwhile."""


class UserFollow:
    """Gives `follow` a client of `catalog.blocking`, `catalog.aio` or trio, as it needs."""

    def __init__(self, function: Callable[[Any, Balancer], Any]) -> None:
        self._function = function
        self._loop: UserLoop | None = None
        self._running_loop: asyncio.AbstractEventLoop | None = None
        self.note_loop()

    def note_loop(self) -> None:
        """Use the caller's asyncio loop, if it has one and the previous loop has stopped."""
        if self._running_loop is None or self._running_loop.is_closed():
            with suppress(RuntimeError):
                self._loop = UserLoop()
                self._running_loop = asyncio.get_running_loop()

    async def __call__(self, client: catalog.Catalog, balancer: Balancer) -> None:
        """Run the function until it ends or is cancelled; the background thread calls this."""
        async with with_portal(nullcontext()) as (portal, _):
            while True:
                with suppress(TaskCancelled):  # the end of the user's loop is no error to report
                    await self._adapt_function()(portal, client, balancer)
                    return
                await trio.sleep(LOOP_END_SECONDS)

    def _adapt_function(self) -> Callable[[Portal, catalog.Catalog, Balancer], Awaitable[Any]]:
        if not is_async(self._function):
            return in_thread(self._in_thread)
        if self._loop is None or (self._running_loop and self._running_loop.is_closed()):
            return lambda _portal, client, balancer: self._function(client, balancer)
        return self._loop.adapt(self._in_loop)

    def _in_loop(self, portal: Portal, client: catalog.Catalog, balancer: Balancer) -> Any:
        return self._function(
            catalog.aio.Catalog(AsyncioCallers(portal, _cancelled_error), client), balancer
        )

    def _in_thread(self, portal: Portal, client: catalog.Catalog, balancer: Balancer) -> Any:
        facade = catalog.blocking.Catalog(ThreadCallers(portal, _cancelled_error), client)
        return self._function(facade, balancer)


def _cancelled_error(error: Ended) -> catalog.QuorumError:
    """Return the error for the calls of a function that goes on after it was cancelled."""
    return (catalog.Indeterminate if error.in_doubt else catalog.NoServers)(error.reason)

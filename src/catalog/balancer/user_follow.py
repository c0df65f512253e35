"""Runs the function `follow` of `Balancers` where the rest of the user's code runs."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import nullcontext, suppress
from typing import Any

import catalog
from catalog.balancer.balancer import Balancer
from catalog.features.kv.held import ended
from quorumkit.bridge.from_asyncio import AsyncioCallers
from quorumkit.bridge.from_threads import ThreadCallers
from quorumkit.bridge.portal import Portal, with_portal
from quorumkit.bridge.user_functions import UserLoop, in_thread, is_async


class UserFollow:
    """Gives `follow` a client of `catalog.blocking`, `catalog.aio` or trio, as it needs."""

    def __init__(self, function: Callable[[Any, Balancer], Any]) -> None:
        self._function = function
        self._loop: UserLoop | None = None
        self._running: asyncio.AbstractEventLoop | None = None
        self.note_loop()

    def note_loop(self) -> None:
        """Use the caller's asyncio loop, if it has one and the earlier one has ended."""
        if self._running is None or self._running.is_closed():
            with suppress(RuntimeError):
                self._loop, self._running = UserLoop(), asyncio.get_running_loop()

    async def __call__(self, client: catalog.Catalog, balancer: Balancer) -> None:
        """Run the function until it ends or is cancelled; the background thread calls this."""
        async with with_portal(nullcontext()) as (portal, _):
            if not is_async(self._function):
                await in_thread(self._in_thread)(portal, client, balancer)
            elif self._loop is None or (self._running and self._running.is_closed()):
                await self._function(client, balancer)
            else:
                await self._loop.adapt(self._in_loop)(portal, client, balancer)

    def _in_loop(self, portal: Portal, client: catalog.Catalog, balancer: Balancer) -> Any:
        return self._function(catalog.aio.Catalog(AsyncioCallers(portal, ended), client), balancer)

    def _in_thread(self, portal: Portal, client: catalog.Catalog, balancer: Balancer) -> Any:
        facade = catalog.blocking.Catalog(ThreadCallers(portal, ended), client)
        return self._function(facade, balancer)

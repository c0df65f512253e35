"""Fails lookups early if no server is alive, so that clients can try another resolver."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

import trio

from catalog import Catalog, QuorumError, Role
from catalog.lowlevel import Lookups

GRACE_SECONDS: Final = 0.1
"""The time that each lookup gets in any case, and the interval of the checks."""


class Watchdog:
    """Watches all lookups with one task, which runs while there are any."""

    def __init__(self, catalog: Catalog) -> None:
        self._catalog = catalog
        self._lookups: dict[trio.CancelScope, tuple[float, str | None]] = {}
        self._is_running = False

    def add(self, scope: trio.CancelScope, service: str | None) -> None:
        """Watch a lookup; `service` is its name in lower case, if it is of this data centre."""
        self._lookups[scope] = trio.current_time() + GRACE_SECONDS, service
        if not self._is_running:
            self._is_running = True
            self._catalog.nursery.start_soon(self._run)

    def remove(self, scope: trio.CancelScope) -> None:
        """Forget a lookup that has finished."""
        del self._lookups[scope]

    async def _run(self) -> None:
        while self._lookups:
            await trio.sleep(GRACE_SECONDS)
            now = trio.current_time()
            late = {scope: name for scope, (due, name) in self._lookups.items() if due <= now}
            if late:
                with suppress(QuorumError):  # the lookups have their own deadlines
                    await self._cancel_if_no_servers(late)
        self._is_running = False

    async def _cancel_if_no_servers(self, lookups: dict[trio.CancelScope, str | None]) -> None:
        members = await self._catalog.members()
        if any(member.role is Role.SERVER and member.health.alive for member in members):
            return
        local = await self._catalog.call(Lookups.gossip_services)
        if local is None:
            return  # no name needs a server
        for scope, name in lookups.items():
            if name not in local:
                scope.cancel()

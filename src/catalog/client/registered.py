"""The program's end of a registration that lasts as long as a block; see `Catalog.registered`.

The program is an *owner* of the service (`Register.owner`). It keeps a `Hold` request open, by
whose end the agent learns that the program has ended. If that request fails, the agent may have
restarted, so the program registers again.
"""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from logging import WARNING
from time import time_ns
from typing import TYPE_CHECKING
from uuid import uuid4

import trio

from catalog.errors import CatalogError, Indeterminate, NotRegistered, PermissionDenied, Unavailable
from catalog.features.local.requests import Deregister, Hold, Register
from catalog.registry.services.values import Service
from catalog.log import log_event
from quorumkit.backoff import pauses
from quorumkit.nursery import background_task
from quorumkit.outage import Outage

if TYPE_CHECKING:
    from catalog.client.base import Registry


DEREGISTER_SECONDS = 2.0
"""The timeout for deregistering at the end of `registered`. The agent then continues alone."""
REGISTER_PAUSE_SECONDS = (0.25, 5.0)
"""The first and the longest pause between attempts to register again."""
HOLD_PAUSE_SECONDS = (0.25, 0.5)
"""The range of the pause after a registration has lost its connection to the agent."""
PROGRAM = uuid4().hex[:8]
"""With the process ID it names this process, also among containers."""


class Listing(int):
    """The index at which the catalog has got a service of `Catalog.registered`."""

    connected = True
    """False from the loss of the agent until the service is registered again."""


@asynccontextmanager
async def open_registration(registry: Registry, service: Service) -> AsyncIterator[Listing]:
    """Register a service until the block ends; yield the index at which the catalog has it."""
    owner = f"{time_ns():020}-{uuid4().hex[:8]}-{PROGRAM}.{os.getpid()}"
    request = Register(service, keep=registry.is_remote, owner=owner)
    refused, listing = False, Listing()

    def report(*, connected: bool) -> None:
        listing.connected = connected

    try:
        async with background_task(registry.nursery, partial(_hold, registry, request, report)):
            try:
                listing = Listing(await registry.ask(request))
            except ValueError:
                refused = True  # after any other error the agent may have it, and would keep it
                raise
            yield listing
    finally:
        if not refused:
            await _deregister(registry, service.id, owner)


async def _hold(registry: Registry, request: Register, report: Callable[..., None]) -> None:
    """Show the agent that this process lives; register again after each lost connection."""
    hold = Hold(request.service.id, request.owner)
    with suppress(CatalogError, ValueError):
        await registry.ask(hold)
    again = partial(_register_again, registry, request, report)
    while True:
        report(connected=False)
        await trio.sleep(registry.random.uniform(*HOLD_PAUSE_SECONDS))
        async with background_task(registry.nursery, again):
            with suppress(CatalogError, ValueError):
                await registry.ask(hold)


async def _register_again(
    registry: Registry, request: Register, report: Callable[..., None]
) -> None:
    pause, outage = pauses(*REGISTER_PAUSE_SECONDS, registry.random), Outage()
    while True:
        try:
            await registry.ask(request)
        except (CatalogError, ValueError) as error:
            if outage.failed(type(error).__name__, trio.current_time()):
                text = "service %(service)r is not registered yet: %(error)s"
                log_event(
                    WARNING, "not_registered", text, service=request.service.id, error=str(error)
                )
            await trio.sleep(next(pause))
        else:
            report(connected=True)
            if outage.ended():
                text = "service %(service)r is registered again"
                log_event(WARNING, "registered_again", text, service=request.service.id)
            return


async def _deregister(registry: Registry, service_id: str, owner: str) -> None:
    with (
        trio.move_on_after(DEREGISTER_SECONDS, shield=True),
        # Another client removed it, or the agent will remove it shortly. A token is denied only if
        # the service is not this owner's.
        suppress(NotRegistered, Unavailable, Indeterminate, PermissionDenied),
    ):
        await registry.ask(Deregister(service_id, owner=owner))

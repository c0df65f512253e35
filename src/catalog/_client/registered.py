"""The client side of a block-scoped registration with an agent; see `Catalog.registered`.

The program is an *owner* of the service (`Claim.owner`). It keeps a `Registrar.hold` call open, so
that the agent notices when the program exits. If that call fails, the agent may have restarted, so
the program registers again.
"""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from logging import WARNING
from random import Random
from time import time_ns
from uuid import uuid4

import trio

from catalog._client.base import BaseCatalog
from catalog._cluster.log import log_event
from catalog._node.local.registrar import Registrar
from catalog._registry.services.values import Service
from catalog.errors import (
    Denied,
    Indeterminate,
    NoLeader,
    NoServers,
    NotRegistered,
    QuorumError,
    Unavailable,
)
from quorumkit._tasks.backoff import pauses
from quorumkit._tasks.nursery import background_task
from quorumkit._tasks.outage import Outage

DEREGISTER_SECONDS = 2.0
"""The timeout for deregistering at the end of `registered`. The agent then continues alone."""
REGISTER_PAUSE_SECONDS = (0.25, 5.0)
"""The first and the longest pause between attempts to register again."""
HOLD_PAUSE_SECONDS = (0.25, 0.5)
"""The range of the pause after a registration has lost its connection to the agent."""
PROGRAM = uuid4().hex[:8]
"""Together with the process ID, this identifies the process, even across containers."""


class Listing(int):
    """The index at which the catalog stored a service from `Catalog.registered`."""

    connected = True
    """False from the loss of the agent or the servers until the service is registered again."""


@asynccontextmanager
async def open_registration(
    catalog: BaseCatalog, service: Service, *, needs_servers: bool = True
) -> AsyncIterator[Listing]:
    """Register a service until the block ends; yield the index at which the catalog has it.

    Without `needs_servers`, it is enough that the agent has the service, and the index may be 0.
    """
    owner = f"{time_ns():020}-{uuid4().hex[:8]}-{PROGRAM}.{os.getpid()}"
    refused, listing = False, Listing()

    async def register() -> int:
        return await catalog.call(Registrar.register, service, keep=catalog.is_remote, owner=owner)

    async def hold() -> None:
        with suppress(QuorumError, ValueError):
            await catalog.call(Registrar.hold, service.id, owner)

    async def register_again() -> None:
        await repeat_until_done(register, service.id, catalog.random)
        listing.connected = True

    async def stay_registered() -> None:
        """Show the agent that this process lives; register again after each lost connection."""
        await hold()
        while True:
            listing.connected = False
            await trio.sleep(catalog.random.uniform(*HOLD_PAUSE_SECONDS))
            async with background_task(catalog.nursery, register_again):
                await hold()

    try:
        async with background_task(catalog.nursery, stay_registered):
            try:
                listing = Listing(await register())
            except ValueError:
                refused = True  # after any other error the agent may have it, and would keep it
                raise
            except (NoLeader, NoServers) as error:
                if needs_servers or error.__cause__ is not None:  # the agent was not reached
                    raise
            yield listing
    finally:
        if not refused:
            await _deregister(catalog, service.id, owner)


async def repeat_until_done(
    register: Callable[[], Awaitable[object]], service_id: str, random: Random
) -> None:
    """Repeat a registration until it succeeds, and log its failures."""
    pause, outage = pauses(*REGISTER_PAUSE_SECONDS, random), Outage()
    while True:
        try:
            await register()
            break
        except (QuorumError, ValueError) as error:
            if outage.failed(type(error).__name__, trio.current_time()):
                text = "service %(service)r is not registered yet: %(error)s"
                log_event(WARNING, "not_registered", text, service=service_id, error=str(error))
            await trio.sleep(next(pause))
    if outage.ended():
        text = "service %(service)r is registered again"
        log_event(WARNING, "registered_again", text, service=service_id)


async def _deregister(catalog: BaseCatalog, service_id: str, owner: str) -> None:
    with (
        trio.move_on_after(DEREGISTER_SECONDS, shield=True),
        # Another client removed it, or the agent will remove it shortly. A token is denied only if
        # the service is not this owner's.
        suppress(NotRegistered, Unavailable, Indeterminate, Denied),
    ):
        try:
            await catalog.call(Registrar.deregister, service_id, owner=owner)
        except Denied:
            await catalog.call(Registrar.withdraw, service_id, owner)

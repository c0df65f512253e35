"""Thousands of subscriptions that must survive an incident in a registry."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AsyncExitStack
from functools import partial
from itertools import product
from secrets import token_hex

import trio

import catalog
from tests.soak.machines import SECRET, Machine
from tests.soak.waiting import TIMEOUT, Failure

CLIENTS_PER_MACHINE = 10
SERVICES = 100
"""Each client subscribes to all of them."""


async def subscribe_during(
    incident: Callable[[], None], machines: list[Machine], token: str
) -> None:
    """Fail unless every subscription sees an instance that is registered after the incident."""
    names = [f"service-{token_hex(4)}" for _ in range(SERVICES)]
    connect = partial(catalog.connect, secret=SECRET, token=token, timeout=TIMEOUT)
    async with AsyncExitStack() as stack:
        clients = [
            await stack.enter_async_context(connect(machine.address))
            for machine in machines * CLIENTS_PER_MACHINE
        ]
        subscribers = await stack.enter_async_context(trio.open_nursery())
        with trio.fail_after(TIMEOUT):
            async with trio.open_nursery() as starting:  # all at once, as when a fleet restarts
                for client, name in product(clients, names):
                    starting.start_soon(subscribers.start, _wait_for_instance, client, name)

        await trio.to_thread.run_sync(incident)

        survivor = next(machine for machine in machines if machine.server.is_started)
        async with connect(survivor.address) as provider:
            for name in names:
                await provider.register(catalog.Service(name), keep=False)
        subscribers.cancel_scope.deadline = trio.current_time() + TIMEOUT
    if subscribers.cancel_scope.cancelled_caught:
        raise Failure("Some subscriptions have not seen the instances that were registered last.")


async def _wait_for_instance(
    client: catalog.Client, name: str, task_status: trio.TaskStatus[None]
) -> None:
    async with client.subscribe(name) as subscription:
        await anext(subscription)
        task_status.started()
        while not subscription.view.instances:
            await anext(subscription)

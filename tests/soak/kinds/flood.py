"""Thousands of callers resubmit stored orders, which keeps servers busy but adds no order.

Usage: python -P flood.py class|registry SERVER, in the folder of the application
"""

import asyncio
import os
import sys
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from importlib import import_module

import catalog.aio
import quorum.aio

CALLERS = 2000
ORDERS_PER_CALL = 100
SECONDS = 10


async def flood(call: Callable[[], Awaitable[object]]) -> None:
    """Print the outcomes. Fail if no call is answered, or on an error that load cannot explain."""
    outcomes, deadline = Counter[str](), time.monotonic() + SECONDS

    async def keep_calling() -> None:
        while time.monotonic() < deadline:
            try:
                await call()
                outcomes["answered"] += 1
            except (quorum.Unavailable, quorum.Indeterminate) as error:
                outcomes[type(error).__name__] += 1

    await asyncio.gather(*(keep_calling() for _ in range(CALLERS)))
    print(dict(outcomes))
    assert outcomes["answered"]


async def flood_class(server: str) -> None:
    program = import_module("busy_shop")
    async with quorum.aio.connect(server, timeout=60) as shop:
        orders = (await shop.read(program.Shop.listing))[:ORDERS_PER_CALL]

    async def resubmit() -> None:
        with suppress(program.OrderExists):
            await shop.do(program.Shop.add, orders)

    async with quorum.aio.connect(server, timeout=5) as shop:
        await flood(resubmit)


async def flood_registry(server: str) -> None:
    kind, token = import_module("warehouse").Warehouse, os.environ["MANAGEMENT_TOKEN"]
    async with catalog.aio.connect(server, kind, token=token) as registry:
        orders = (await registry.read(kind.all_orders))[:ORDERS_PER_CALL]
        await flood(lambda: registry.do(kind.add_orders, orders))


if __name__ == "__main__":
    sys.path.insert(0, "")
    asyncio.run({"class": flood_class, "registry": flood_registry}[sys.argv[1]](sys.argv[2]))

"""Many customers each watch their own order, while all orders are listed.

Usage: python -P customers.py SERVER, in the folder of `busy_shop.py`
"""

import asyncio
import sys
from importlib import import_module

from quorum import aio

CUSTOMERS = 300


async def main(server: str) -> None:
    """Fail if a watcher wakes although its order is the same."""
    sys.path.insert(0, "")
    kind = import_module("busy_shop").Shop
    async with aio.connect(server, timeout=60) as shop:
        orders = (await shop.read(kind.listing))[:CUSTOMERS]
        watches = [shop.watch(kind.find, order.key) for order in orders]
        assert await asyncio.gather(*map(anext, watches)) == orders
        changes = [asyncio.ensure_future(anext(watch)) for watch in watches]
        summaries = shop.watch(kind.summary)
        for _ in range(5):  # the site's load goes on writing
            await anext(summaries)
        assert (await shop.read(kind.listing))[:CUSTOMERS] == orders
        assert all(change.cancel() for change in changes)


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))

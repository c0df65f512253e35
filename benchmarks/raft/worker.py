"""A node program that uses `serve_and_connect`, like a worker of a web server."""

from __future__ import annotations

import asyncio
from itertools import cycle
from typing import Any

from benchmarks.raft.application import Application
from benchmarks.raft.store import KEYS, VALUE, Store
from quorum import aio
from quorum.bench.load import node_parser, node_settings, orders, say


async def work(settings: dict[str, Any]) -> None:
    """Execute the order `role` and those of `Application`, until the standard input ends."""
    async with aio.serve_and_connect(Store(), **settings) as store:
        keys = cycle(KEYS)
        application = Application(lambda: store.do(Store.put, next(keys), VALUE))
        async for order in orders():
            if order["cmd"] == "role":
                say(ev="role", leader=(await store.status()).leader == settings["name"])
            else:
                await application.obey(order)


if __name__ == "__main__":
    asyncio.run(work(node_settings(node_parser(__doc__).parse_args())))

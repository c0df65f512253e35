"""A node program that runs under `quorum serve`, like a worker of a web server."""

from __future__ import annotations

import asyncio
import os
import sys
from itertools import cycle
from typing import Any

from benchmarks.raft.application import Application
from benchmarks.raft.store import KEYS, VALUE, Store
from quorum import aio
from quorum._cli.bench_harness.load import node_parser, node_settings, orders, run_load, say


async def work(settings: dict[str, Any]) -> None:
    """Execute the orders `role` and `load`, and those of `Application`, until the input ends."""
    async with aio.connect() as store:
        keys = cycle(KEYS)

        async def write() -> None:
            await store.do(Store.put, next(keys), VALUE)

        application = Application(write)
        async for order in orders():
            if order["cmd"] == "role":
                say(ev="role", leader=(await store.status()).leader == settings["name"])
            elif order["cmd"] == "load":
                await run_load(write, order)
            else:
                await application.obey(order)


def start_under_server(settings: dict[str, Any]) -> None:
    """Become the server, whose application is this program."""
    members = ",".join(map("=".join, settings["members"].items()))
    options = [f"--name={settings['name']}", f"--data-dir={settings['data_dir']}"]
    server = ["-m", "quorum", "serve", "benchmarks.raft.store:Store", f"--members={members}"]
    os.execv(sys.executable, [sys.executable, *server, *options, "--", *sys.orig_argv])


if __name__ == "__main__":
    given = node_settings(node_parser(__doc__).parse_args())
    if "QUORUM_SERVERS" in os.environ:
        asyncio.run(work(given))
    else:
        start_under_server(given)

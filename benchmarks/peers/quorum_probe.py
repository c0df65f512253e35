"""Our server and our client for `python -m benchmarks failover --clients`, with default settings.

    quorum_probe.py serve NAME MEMBERS
    quorum_probe.py probe SERVER...

The client prints the time of each acknowledged write, and of each change that its watch reports.
"""

from __future__ import annotations

import asyncio
import sys
import time

import trio

import quorum
from quorum import aio
from quorum.batteries import Counter


async def serve(name: str, members: str) -> None:
    """Run a server, which announces its leadership in the words that etcd uses."""
    async with quorum.serve(
        Counter(), name=name, data_dir="data", members=members, insecure=True
    ) as replica:
        seen = None
        while True:
            seen = await replica.server.wait_role_change(seen)
            if seen.leader == name:
                print(f"became leader at term {seen.term}")


async def probe(servers: list[str]) -> None:
    """Write and watch. Like etcd's client, ours is given the addresses of all servers."""
    async with aio.connect(servers, timeout=60) as counter:

        async def watch() -> None:
            async for _ in counter.watch(Counter.get):
                print(f"watch {time.time():.3f}")

        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(watch())
            while True:
                await counter.do(Counter.add, 1)
                print(f"write {time.time():.3f}")
                await asyncio.sleep(0.05)


if __name__ == "__main__":
    if sys.argv[1] == "serve":
        trio.run(serve, sys.argv[2], sys.argv[3])
    else:
        asyncio.run(probe(sys.argv[2:]))

"""Our node program for the `network` benchmark, with default settings.

    quorum_caller.py ADDRESS                           a client
    quorum_caller.py ADDRESS NAME MEMBERS DIRECTORY    a server with embedded callers

`benchmarks.network.caller` describes its commands.
"""

from __future__ import annotations

import sys
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any

from attrs import frozen

from benchmarks.network.caller import KEY, run
from benchmarks.raft.orders import Order
from benchmarks.raft.store import Store
from quorum import QuorumError, aio


@frozen
class QuorumHandle:
    """A replica or a client."""

    store: Any

    async def write(self, order: Order) -> None:
        """See `Handle.write`."""
        await self.store.do(Store.put, KEY, order)

    async def read(self, *, stale: bool) -> Order | None:
        """See `Handle.read`."""
        read = self.store.read_stale if stale else self.store.read
        order: Order | None = await read(Store.get, KEY)
        return order

    async def watch(self) -> AsyncGenerator[Order | None, None]:
        """See `Handle.watch`."""
        async for order in self.store.watch(Store.get, KEY):
            yield order

    async def hand_over(self, name: str) -> bool:
        """See `Handle.hand_over`. This needs a replica."""
        server = self.store.server
        if server.is_leader and server.name != name:
            with suppress(QuorumError):  # the benchmark asks again
                await server.transfer_leadership(name)
        return bool(server.is_leader and server.name == name)


@asynccontextmanager
async def open_client(address: str) -> AsyncIterator[QuorumHandle]:
    async with aio.connect([address], Store) as client:
        yield QuorumHandle(client)


@asynccontextmanager
async def open_server(_address: str) -> AsyncIterator[QuorumHandle]:
    name, members, directory = sys.argv[2:]
    async with aio.serve(Store(), name=name, members=members, data_dir=directory) as replica:
        yield QuorumHandle(replica)


if __name__ == "__main__":
    run(open_server if sys.argv[2:] else open_client, sys.argv[1])

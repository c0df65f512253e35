"""etcd's node program for the `network` benchmark: `etcd_caller.py ADDRESS`. Needs `aetcd`."""

from __future__ import annotations

import sys
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any

import aetcd  # type: ignore[import-untyped,import-not-found,unused-ignore]
from attrs import frozen

from benchmarks.network.caller import KEY, run
from benchmarks.raft.orders import Order, from_json, to_json


@frozen
class EtcdHandle:
    """A client of one server."""

    client: Any

    async def write(self, order: Order) -> None:
        """See `Handle.write`."""
        await self.client.put(KEY.encode(), to_json(order))

    async def read(self, *, stale: bool) -> Order | None:
        """See `Handle.read`."""
        found = await self.client.get(KEY.encode(), serializable=stale)
        return from_json(found.value) if found else None

    async def watch(self) -> AsyncGenerator[Order | None, None]:
        """See `Handle.watch`."""
        events = await self.client.watch(KEY.encode())
        try:
            yield None
            async for event in events:
                yield from_json(event.kv.value)
        finally:
            await events.cancel()

    async def hand_over(self, name: str) -> bool:
        """See `Handle.hand_over`."""
        maintenance = self.client.maintenancestub
        with suppress(aetcd.rpc.AioRpcError):  # the benchmark asks again
            status = await maintenance.Status(aetcd.rpc.StatusRequest())
            if status.leader != status.header.member_id:
                return False
            ids = {member.name: member.id async for member in self.client.members()}
            if status.leader == ids[name]:
                return True
            await maintenance.MoveLeader(aetcd.rpc.MoveLeaderRequest(targetID=ids[name]))
        return False


@asynccontextmanager
async def open_client(address: str) -> AsyncIterator[EtcdHandle]:
    host, _, port = address.rpartition(":")
    # By default, a new client would reuse the connection of another client in this process.
    options = {"grpc.use_local_subchannel_pool": 1}
    async with aetcd.Client(host, int(port), options=options) as client:
        yield EtcdHandle(client)


if __name__ == "__main__":
    run(open_client, sys.argv[1])

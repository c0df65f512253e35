"""Servers of `serve` on loopback, which a test starts, stops and moves."""

from __future__ import annotations

from contextlib import suppress
from functools import partial

import trio

import quorum
from quorum import Config
from quorum.batteries import Counter
from quorum.health import check
from quorumkit import free_ports
from quorumkit._net.addresses import parse_address
from tests.quorum.net.helpers import wait_until

QUICK = Config(heartbeat=0.03, election_timeout=0.3)
NAMES = ("n1", "n2", "n3")


class Site:
    """Servers on loopback. By default each is known by its name, which is also its directory."""

    def __init__(self, nursery, home):
        self.nursery, self.home = nursery, home
        self.free = [f"127.0.0.1:{port}" for port in free_ports(6)]
        self.members = {name: self.free.pop() for name in NAMES}
        self.running, self._stops = {}, {}

    async def start(self, *names, disk=None, **settings):
        for name in names:
            defaults = {"name": name, "data_dir": self.home / (disk or name), "raft": QUICK}
            defaults["members"] = self.members
            await self.nursery.start(self._serve, name, defaults | settings)

    async def _serve(self, name, settings, task_status):
        stop, stopped = self._stops[name] = trio.Event(), trio.Event()
        async with quorum.serve(Counter(), **settings) as self.running[name]:
            task_status.started()
            await stop.wait()
        stopped.set()

    async def stop(self, *names):
        for name in names:
            stop, stopped = self._stops.pop(name)
            stop.set()
            await stopped.wait()
            del self.running[name]

    async def bootstrap(self):
        await self.start(*NAMES)
        await self.wait_converged(self.members)

    async def wait_converged(self, addresses):
        """Wait until the members are ready and store these addresses, then replicate a write."""
        replicas = [self.running[name] for name in addresses if name in self.running]

        def is_whole(replica):
            now = replica.server.statistics()
            return check(now).ready and dict(now.members.addresses) == addresses

        await wait_until(lambda: all(map(is_whole, replicas)))
        total = await replicas[0].do(Counter.add, 1)
        assert {total} == {await replica.read(Counter.get) for replica in replicas}

    async def lose_each_in_turn(self, addresses):
        for name, address in addresses.items():
            await self.stop(name)
            await self.wait_converged(addresses)
            await self.start(name, bind=address)
            await self.wait_converged(addresses)

    async def proxy(self, address, target):
        async def pump(source, sink):
            with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
                async with sink:
                    async for data in source:
                        await sink.send_all(data)

        async def forward(outer):
            with suppress(OSError):
                inner = await trio.open_tcp_stream(*parse_address(target))
                self.nursery.start_soon(pump, outer, inner)
                await pump(inner, outer)

        host, port = parse_address(address)
        await self.nursery.start(partial(trio.serve_tcp, forward, port, host=host))

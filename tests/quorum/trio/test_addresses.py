"""Servers change their addresses, and the cluster is whole again without any command."""

from __future__ import annotations

from contextlib import suppress
from functools import partial

import pytest
import trio

import quorum
from benchmarks.cluster import free_ports
from quorum import Config, Members
from quorum.backup import restore
from quorum.batteries import Counter
from quorum.health import check
from quorumkit.addresses import parse_address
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
            defaults = {"name": name, "directory": self.home / (disk or name), "raft": QUICK}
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

    async def found(self):
        await self.start(*NAMES)
        await self.wait_whole(self.members)

    async def wait_whole(self, addresses):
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
            await self.wait_whole(addresses)
            await self.start(name, listen=address)
            await self.wait_whole(addresses)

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


@pytest.fixture
async def site(nursery, tmp_path):
    """A site whose servers do not run yet."""
    return Site(nursery, tmp_path)


@pytest.mark.parametrize(("disk", "host"), [("n3", "127.0.0.1"), ("empty", "0.0.0.0")])
async def test_a_server_returns_at_a_new_address(site, disk, host):
    """Nobody edits `members`. The others restart meanwhile, so each time it needs a snapshot."""
    await site.found()
    new = site.free.pop()
    for _ in range(2):
        await site.stop("n3")
        await site.running["n1"].do(Counter.add, 1)
        await site.running["n2"].read(Counter.get)
        await site.stop("n1", "n2")
        await site.start("n1", "n2")
        await site.start("n3", disk=disk, listen=new.replace("127.0.0.1", host))
        await site.wait_whole(site.members | {"n3": new})


@pytest.mark.parametrize("are_swapped", [False, True])
async def test_a_site_that_has_moved_survives_a_new_disk_and_any_server(site, are_swapped):
    """The new disk makes the leader write configurations, which must not bring old addresses."""
    await site.found()
    await site.stop(*NAMES)
    first, *others = site.members.values()
    site.members = dict(zip(NAMES, [*others, first] if are_swapped else site.free, strict=True))
    await site.found()
    await site.stop("n3")
    (site.home / "n3").rename(site.home / "lost")
    await site.start("n3")
    await site.wait_whole(site.members)
    await site.lose_each_in_turn(site.members)


async def test_a_learner_that_has_moved_is_found(site):
    """It never campaigns, so it has no message of Raft to send."""
    await site.found()
    await site.running["n1"].server.change_members(Members(voters=NAMES[:2], learners=["n3"]))
    await site.wait_whole(site.members)
    await site.stop("n3")
    await site.start("n3", listen=site.free[0])
    await site.wait_whole(site.members | {"n3": site.free[0]})


async def test_a_replaced_server_that_runs_again_takes_nothing_back(site):
    """It is at the address in `members`, and its connections are the newest."""
    await site.found()
    await site.stop("n3")
    await site.start("n3", disk="empty", listen=site.free[0])
    addresses = site.members | {"n3": site.free[0]}
    await site.wait_whole(addresses)
    index = site.running["n3"].server.statistics().members_index

    await site.start("twin", name="n3", disk="n3")
    await trio.sleep(4 * QUICK.election_timeout)
    assert index == site.running["n1"].server.statistics().members_index
    await site.stop("n1")
    await site.wait_whole(addresses)
    await site.start("n1")
    await site.wait_whole(addresses)
    assert index == site.running["n1"].server.statistics().members_index


async def test_the_address_of_a_proxy_is_preferred_as_soon_as_it_answers(site):
    """Until then, these settings look like those of a server that has moved."""
    await site.found()
    await site.stop("n3")
    await site.start("n3", listen=site.free[0])
    await site.wait_whole(site.members | {"n3": site.free[0]})
    await site.proxy(site.members["n3"], site.free[0])
    await site.wait_whole(site.members)


async def test_a_server_that_is_added_behind_a_proxy_keeps_that_address(site):
    """Its own settings do not mention the proxy."""
    await site.found()
    outer, inner, _ = site.free
    await site.proxy(outer, inner)
    await site.start("n4", listen=inner)
    await site.running["n1"].server.add_member("n4", outer)
    await site.wait_whole(site.members | {"n4": outer})
    await trio.sleep(2 * QUICK.election_timeout)
    await site.wait_whole(site.members | {"n4": outer})


async def test_a_backup_is_restored_at_another_address(site):
    """The only server stores its address without the help of a peer, and the cluster grows."""
    await site.found()
    await site.running["n1"].server.backup(site.home / "backup")
    await site.stop(*NAMES)
    storage = quorum.JournalStorage(site.home / "restored", node="n1", cluster="counter")
    await restore(site.home / "backup", storage, Members(voters=["n1"]))
    first, second, _ = site.free

    await site.start("n1", disk="restored", listen=first)
    await site.wait_whole({"n1": first})
    await site.start("n4", listen=second)
    await site.running["n1"].server.add_member("n4", second)
    await site.wait_whole({"n1": first, "n4": second})

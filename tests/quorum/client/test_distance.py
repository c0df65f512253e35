"""A client beside one server and far from the others, in virtual time."""

from __future__ import annotations

from contextlib import AsyncExitStack, asynccontextmanager
from itertools import cycle
from random import Random
from unittest.mock import patch

import pytest
import trio
from attrs import define, evolve

import quorum
from quorum.lowlevel import Members, MemoryNetwork, MemoryStorage, open_replica
from quorumkit._tasks.nursery import background_tasks
from tests.simulation.api.network import HERE, TICK, WAN_TICKS, Listener, Network

NAMES = ("ann", "bob", "cem")
ALL = [f"{name}:7000" for name in NAMES]
LOCAL = "localhost:7000"
"""Another address of ann, as the workers of `quorum serve -- COMMAND` get it."""


@define
class Visits:
    count: int = 0

    @quorum.command
    def add(self) -> None:
        self.count += 1

    def answered_by(self) -> tuple[str, int]:
        return HERE.get(), self.count


class Disk(MemoryStorage):
    hangs = False

    def persist_nowait(self, order):
        return not self.hangs and super().persist_nowait(order)

    async def persist(self, batch):
        while self.hangs:  # noqa: ASYNC110 - virtual time
            await trio.sleep(1)
        await super().persist(batch)


class Regions(Network):
    """Servers with `Config.wan()`, of which the last one leads."""

    def __init__(self, names, near, ticks):
        super().__init__(Random(0))
        self.ticks = 1
        self.link_ticks = {frozenset(("client", name)): ticks for name in {*names} - {*near}}
        self.raft, self.replicas = MemoryNetwork(delay=ticks * TICK), {}
        members = Members(names, addresses=[(name, f"{name}:7000") for name in names])
        self.disks = {name: Disk(members=members) for name in names}
        self.dns = {"localhost": ["ann"], "twice": ["ann", "unreachable"], "all": names}
        self.backends = cycle(names)

    async def look_up(self, host, port, **_):
        return [(0, 0, 0, "", (found, port)) for found in self.dns.get(host, [host])]

    async def dial(self, host, _port, **_):
        if host == "unreachable":
            await trio.sleep_forever()
        host = next(self.backends) if host == "balancer" else host
        await trio.sleep(2 * self.ticks_between("client", host) * TICK)  # the handshake of TLS
        return await super().dial(host, _port)

    async def start(self, name, stack, nursery):
        HERE.set(name)
        disk, links = self.disks[name], self.raft.link(name)
        config = evolve(quorum.Config.wan(), priority=1.0 if name == max(self.disks) else 0.1)
        opening = open_replica(name, Visits(), storage=disk, links=links, config=config)
        self.replicas[name] = replica = await stack.enter_async_context(opening)
        self.listeners[name] = Listener()
        nursery.start_soon(trio.serve_listeners, replica.serve_client, [self.listeners[name]])

    async def break_ann(self, fault):
        match fault:
            case "hung disk":
                self.disks["ann"].hangs = True
            case "isolated":
                self.raft.isolate("ann")
            case "unheard":  # it hears the leader, and so believes that it is healthy
                self.raft.cut("ann", "cem")
            case "silent":
                self.cut([("ann", "client")])
        await self.replicas["bob"].do(Visits.add)

    def repair(self):
        self.disks["ann"].hangs = False
        self.raft.heal()
        self.heal(self._cuts[:])


@asynccontextmanager
async def open_regions(given, *, names=NAMES, near=("ann",), ticks=WAN_TICKS, **options):
    """Yield the servers, and a client that has made one call."""
    regions = Regions(names, near, ticks)
    async with AsyncExitStack() as stack:
        stack.enter_context(regions.installed())
        stack.enter_context(patch("trio.socket.getaddrinfo", regions.look_up))
        nursery = await stack.enter_async_context(background_tasks())
        nursery.start_soon(regions.run)
        for name in names:
            await regions.start(name, stack, nursery)
        stack.callback(regions.repair)
        await regions.replicas["ann"].do(Visits.add)
        assert regions.replicas[names[-1]].server.is_leader
        HERE.set("client")
        async with quorum.connect(given, random=Random(1), **options) as client:
            await client.do(Visits.add)
            yield regions, client


async def servers_used(client, seconds):
    """Make a stale read each second, and return the server that answered each."""
    names = []
    for _ in range(seconds):
        await trio.sleep(1)
        names.append((await client.read_stale(Visits.answered_by))[0])
    return names


@pytest.mark.parametrize(
    ("given", "ticks"), [(ALL, 13), (ALL, WAN_TICKS), ("all:7000", WAN_TICKS)], ids=str
)
async def test_a_client_leaves_a_near_server_whose_disk_hangs(autojump_clock, given, ticks):
    async with open_regions(given, ticks=ticks) as (regions, client):
        assert await servers_used(client, 1) == ["ann"]
        await regions.break_ann("hung disk")
        await trio.sleep(15)
        await client.do(Visits.add)
        assert (await client.read(Visits.answered_by))[0] != "ann"


async def test_a_client_finds_the_majority_beyond_two_near_servers(autojump_clock):
    names, near = (*NAMES, "dan", "eve"), NAMES[:2]
    async with open_regions(LOCAL, names=names, near=near) as (regions, client):
        regions.raft.isolate(*near)
        await trio.sleep(15)
        await client.do(Visits.add)


@pytest.mark.parametrize("given", [ALL, LOCAL], ids=["all", "one"])
async def test_a_transfer_reaches_a_distant_leader(autojump_clock, given):
    async with open_regions(given, near=NAMES[:2]) as (_, client):
        for successor in ("bob", "cem", "ann"):
            await client.transfer_leadership(successor)
            assert (await client.status()).leader == successor


@pytest.mark.parametrize(
    ("given", "prefer", "expected"),
    [
        (LOCAL, None, "ann"),
        ("balancer:7000", None, "ann"),
        (ALL, "bob:7000", "bob"),
        (["twice:7000", *ALL], "twice:7000", "ann"),
        (ALL, None, "cem"),
        ("all:7000", None, "cem"),
        (lambda: [LOCAL], None, "cem"),
    ],
)
async def test_only_a_client_without_a_preferred_server_moves_to_the_leader(
    autojump_clock, given, prefer, expected
):
    async with open_regions(given, prefer=prefer) as (_, client):
        assert (await servers_used(client, 15))[-1] == expected


@pytest.mark.parametrize("fault", ["hung disk", "isolated", "unheard", "silent"])
async def test_a_client_returns_to_its_server_only_after_the_repair(autojump_clock, fault):
    async with open_regions(LOCAL) as (regions, client):
        await regions.break_ann(fault)
        await trio.sleep(15)
        await client.do(Visits.add)
        assert "ann" not in await servers_used(client, 15)
        regions.repair()
        assert (await servers_used(client, 12))[-1] == "ann"
        await client.do(Visits.add)


@pytest.mark.parametrize("idle_timeout", [0.1, 60])
async def test_a_client_that_makes_only_stale_reads_returns(autojump_clock, idle_timeout):
    async with open_regions(LOCAL, idle_timeout=idle_timeout) as (regions, client):
        await regions.break_ann("hung disk")
        assert (await servers_used(client, 18))[-1] != "ann"
        regions.repair()
        assert (await servers_used(client, 12))[-1] == "ann"


async def test_a_client_that_only_watches_returns(autojump_clock):
    async def server_after_writes():
        for _ in range(5):
            await trio.sleep(2)
            await regions.replicas["bob"].do(Visits.add)
            name, _ = await anext(watch)
        return name

    async with open_regions(LOCAL) as (regions, client):
        watch = client.watch(Visits.answered_by)
        await regions.break_ann("hung disk")
        assert await server_after_writes() != "ann"
        regions.repair()
        assert await server_after_writes() == "ann"


@pytest.mark.parametrize("given", ["balancer:7000", "all:7000"])
async def test_one_address_for_all_servers_is_enough(autojump_clock, given):
    """The client cannot reach the addresses that the servers advertise."""
    async with open_regions(given) as (regions, client):
        regions.dns |= {name: ["unreachable"] for name in NAMES}
        await client.transfer_leadership("bob")
        await client.transfer_leadership("cem")
        await regions.break_ann("hung disk")
        await trio.sleep(15)
        await client.do(Visits.add)


async def test_the_preferred_server_must_be_listed():
    with pytest.raises(quorum.ConfigError, match="prefer"):
        async with quorum.connect(ALL, prefer=LOCAL):
            pass


async def test_a_call_that_is_too_new_asks_each_server_once(autojump_clock):
    """The client does not return to its own server halfway."""
    async with open_regions(LOCAL, names=(*NAMES, "dan", "eve")) as (_, client):
        refusal = quorum.errors.MachineTooOld("no such command")
        with (
            patch("quorum._replica.service.service.Service._write", side_effect=refusal) as write,
            pytest.raises(TypeError, match="no such command"),
        ):
            await client.do(Visits.add)
        assert write.call_count == 5

"""No check passes because it reached a limit, or because nothing happened."""

from contextlib import suppress
from dataclasses import dataclass
from functools import partial

import pytest
import trio
from attrs import define

import catalog.testing
import rumor.testing
from quorum import command
from quorum.errors import ConfigError, MachineFailed
from quorum.lowlevel import Members, MemoryNetwork, MemoryStorage, Replicated, encode
from quorum.testing import (
    LINK_CHECKS,
    STORAGE_CHECKS,
    Cluster,
    SimulationFailed,
    check_machine,
    check_upgrade,
    open_cluster,
    simulate,
)
from tests.quorum.conftest import Journal


@dataclass
class Cell:
    value: int | None = None

    @command
    def set(self, value: int) -> None:
        self.value = value

    @command
    def refuse(self) -> None:
        raise KeyError("pear")

    @command
    def diverge(self) -> None:
        self.value = id(self)

    def get(self) -> int | None:
        return self.value


async def put(client):
    value = client.unique()
    await client.put("cell", value, client.replica.do(Cell.set, value))


def named(checks, name):
    return next(check for check in checks if check.__name__ == name)


def test_a_history_beyond_the_search_limit_fails(monkeypatch):
    async def workload(client):
        await put(client)
        await client.get("cell", client.replica.read(Cell.get))

    monkeypatch.setattr("quorum.testing._linearizability.STATES_MAX", 3)
    with pytest.raises(SimulationFailed, match=r"could not be checked .* use fewer `clients`"):
        simulate(Cell, workload=workload, seeds=[0], seconds=0)


@pytest.mark.long
def test_a_stale_read_among_30_clients_does_not_pass():
    async def read(client):
        return 1 if client.notes["writes"] > 120 else await client.replica.read(Cell.get)

    async def workload(client):
        await put(client)
        client.notes["writes"] += 1
        await client.get("cell", read(client))

    with pytest.raises(SimulationFailed, match="Linearizability"):
        simulate(Cell, workload=workload, clients=30, seeds=[0], seconds=3)


def test_a_history_without_reads_fails():
    with pytest.raises(SimulationFailed, match=r"no `client\.get` returned"):
        simulate(Cell, workload=put, seeds=[0], seconds=0)


@pytest.mark.parametrize(("machine", "commands"), [(Journal, []), (Cell, [encode(Cell.refuse)])])
def test_check_upgrade_needs_a_command_that_succeeds(machine, commands):
    with pytest.raises(ValueError, match="nothing was tested"):
        check_upgrade(machine, machine, commands)


@pytest.mark.long
@pytest.mark.parametrize("commands", [[], [encode(Cell.refuse)]])
def test_check_machine_needs_a_command_that_succeeds(commands):
    with pytest.raises(ValueError, match="nothing was tested"):
        check_machine(partial(Replicated, Cell()), commands)


async def test_a_cluster_that_ends_without_a_quorum_is_still_compared(autojump_clock):
    async def diverge():
        async with open_cluster(Cell) as cluster:
            await cluster.replicas["n1"].do(Cell.set, 1)
            await cluster.settle()
            for name in cluster.servers:
                cluster.network.isolate(name)
            cluster.machines["n2"].value = 2

    with pytest.raises(MachineFailed, match="n1 differs from n2"):
        await diverge()


@pytest.mark.parametrize(("sends_max", "message"), [(0, "in vain"), (1, "too few of a burst")])
async def test_a_link_cannot_keep_the_order_by_dropping(
    autojump_clock, monkeypatch, sends_max, message
):
    network = MemoryNetwork()
    send = network.link("ann").send
    monkeypatch.setattr(
        network.link("ann"), "send", lambda sends: len(sends) > sends_max or send(sends)
    )

    with pytest.RaisesGroup(pytest.RaisesExc(AssertionError, match=message)):
        await named(LINK_CHECKS, "keeps_the_order_for_each_peer")(network.link)


async def test_a_port_that_delivers_nothing_fails(autojump_clock, monkeypatch):
    network = rumor.testing.MemoryNetwork()

    async def open_port(address, listener):
        port = await network.open_port(address, listener=listener)
        monkeypatch.setattr(type(port), "send_nowait", lambda *_: None)
        return port

    with pytest.raises(AssertionError, match="in vain"):
        await named(rumor.testing.PORT_CHECKS, "carries_datagrams")(open_port)


async def test_a_storage_that_keeps_nothing_fails_each_check_of_durability():
    passed = set()
    for check in STORAGE_CHECKS:
        with suppress(AssertionError):
            await check(lambda: MemoryStorage(members=Members(voters=("a",))))
            passed.add(check.__name__)

    assert {
        "is_complete",
        "deletes_replaced_snapshots",
        "keeps_few_snapshots_that_are_not_used",
        "keeps_snapshots_that_come_in_chunks",
        "refuses_snapshots_that_are_not_there",
    } == passed


@define
class Unstable(catalog.BaseRegistry):
    address: int = 0

    @command
    def diverge(self) -> None:
        self.address = id(self)


@pytest.mark.parametrize("is_cut", [False, True])
async def test_a_registrys_last_command_is_compared(autojump_clock, is_cut):
    async def diverge():
        async with catalog.testing.open_cluster(Unstable, clients=0) as cluster:
            await cluster.settle()
            leader = await cluster.leader()
            if is_cut:
                cluster.partition(min(cluster.nodes.keys() - {leader.name}))
            await leader.do(Unstable.diverge)

    with pytest.raises(AssertionError, match="different states"):
        await diverge()


async def test_a_registry_that_ends_without_a_quorum_is_still_compared(autojump_clock):
    async def diverge():
        async with catalog.testing.open_cluster(Unstable, clients=0) as cluster:
            await cluster.settle()
            leader = await cluster.leader()
            await cluster.nodes[min(cluster.nodes.keys() - {leader.name})].do(Unstable.diverge)
            for name in cluster.nodes:
                cluster.partition(name)

    with pytest.raises(AssertionError, match="different states at entry"):
        await diverge()


async def test_the_last_command_is_compared(autojump_clock):
    async def diverge():
        async with open_cluster(Cell) as cluster:
            leader = cluster.replicas[(await cluster.leader()).name]
            await leader.do(Cell.set, 1)
            await trio.sleep(3)
            await leader.do(Cell.diverge)

    with pytest.raises(MachineFailed, match="not deterministic"):
        await diverge()


async def test_a_servers_failure_does_not_merely_cancel_the_test(autojump_clock):
    with pytest.RaisesGroup(ConfigError):
        async with trio.open_nursery() as nursery:
            await Cluster(nursery, object, Members(voters=("a",))).start()

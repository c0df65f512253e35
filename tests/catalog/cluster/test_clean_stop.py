"""However the block of a self-forming server exits, a leader hands over and loses no write."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import pytest
import trio
from attrs import define, evolve, field

import catalog
import quorum
from quorum._server.server import loop_of
from quorum.core import Forward
from tests.catalog.cluster.test_open_replica import FAST, free_address
from tests.quorum.replica.test_edited_code import CHECKED, OLD

pytestmark = pytest.mark.long

RAFT = evolve(catalog.AgentConfig("any").raft, election_timeout=2.0)


class Mistake(Exception):
    """An error of the application."""


@define
class Servers:
    """Three servers, each in a task that leaves its block in the way that `stop` is given."""

    nursery: trio.Nursery
    directory: Any
    addresses: dict[str, str] = field(factory=lambda: {name: free_address() for name in "abc"})
    running: dict[str, Any] = field(factory=dict)
    _exits: dict[str, trio.MemorySendChannel[str]] = field(factory=dict)

    def start(self, open_server, *names):
        for name in names:
            settings: dict[str, Any] = FAST | {"join": list(self.addresses.values()), "raft": RAFT}
            settings |= {"bind": self.addresses[name], "data_dir": self.directory / name}
            config = catalog.AgentConfig(name, bootstrap_expect=3, **settings)
            self._exits[name], exits = trio.open_memory_channel[str](0)
            self.nursery.start_soon(self._run, name, open_server(config), exits)

    async def _run(self, name, opening, exits):
        with suppress(Mistake), trio.CancelScope() as scope:
            async with opening as self.running[name]:
                way = await exits.receive()
                if way == "exception":
                    raise Mistake
                if way == "cancellation":
                    scope.cancel()
                    await trio.sleep_forever()
        del self.running[name]
        await exits.receive()

    async def stop(self, name, way="return"):
        await self._exits[name].send(way)
        await self._exits[name].send("the block has exited")

    async def are_ready(self):
        servers = list(self.running.values())
        return len(servers) == 3 and all([await server.is_ready() for server in servers])

    def raft(self, name) -> quorum.Server:
        running = self.running[name]
        return running.server if isinstance(running, quorum.Replica) else running.node.raft

    def leader_last(self):
        return sorted(self.running, key=lambda name: self.raft(name).is_leader)


def replica_of(kind):
    return lambda config: catalog.open_replica(config, kind())


@pytest.mark.parametrize("way", ["return", "exception", "cancellation"])
@pytest.mark.parametrize(
    "open_server", [replica_of(OLD), catalog.open_catalog], ids=["class", "registry"]
)
async def test_a_leader_has_a_successor_when_its_block_has_exited(
    nursery, tmp_path, eventually, caplog, open_server, way
):
    caplog.set_level("INFO")
    servers = Servers(nursery, tmp_path)
    servers.start(open_server, *"abc")
    await eventually(servers.are_ready)
    *_, leader = servers.leader_last()

    await servers.stop(leader, way)

    *_, successor = servers.leader_last()
    assert servers.raft(successor).is_leader
    assert f"{leader} is follower, term {servers.raft(successor).statistics().term}" in caplog.text


async def test_a_write_that_a_follower_acknowledged_during_the_stop_survives_an_edit(
    nursery, tmp_path, eventually
):
    """Its answer to the offer is still on the way when the leader leaves its block."""
    servers, held = Servers(nursery, tmp_path), []
    servers.start(replica_of(OLD), *"abc")
    await eventually(servers.are_ready)
    third, follower, leader = servers.leader_last()
    await servers.running[follower].do(OLD.add, "eva")
    await servers.stop(third)
    links: Any = loop_of(servers.raft(follower)).links
    send = links.send

    def send_only_calls(orders):
        held.extend(order for order in orders if not isinstance(order.message, Forward))
        send([order for order in orders if isinstance(order.message, Forward)])

    links.send = send_only_calls
    await servers.running[follower].do(OLD.add, "al")
    async with trio.open_nursery() as stopping:
        stopping.start_soon(servers.stop, leader)
        await trio.sleep(0.2)
        links.send = send
        send(held)
    await servers.stop(follower)

    servers.start(replica_of(CHECKED), third, leader)
    await eventually(lambda: _has_leader(servers))
    servers.start(replica_of(CHECKED), follower)
    await eventually(servers.are_ready)
    for replica in servers.running.values():
        assert ["eva", "al"] == await replica.read(lambda users: users.names)


async def test_a_server_whose_block_is_cancelled_stops_cleanly(agents, caplog):
    """Its port closes first, which must not look like a failure to Raft."""
    await (await agents.start_server("s1", bootstrap_expect=1)).wait_leader()
    await agents.crash("s1")
    assert [] == [record for record in caplog.records if record.levelname == "ERROR"]


async def _has_leader(servers):
    return any(servers.raft(name).is_leader for name in servers.running)

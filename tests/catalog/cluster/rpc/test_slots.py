"""Programs cannot use up the connections that agents need."""

from __future__ import annotations

from contextlib import AsyncExitStack

import pytest
import trio
from attrs import evolve

from catalog import NoServers, Service
from catalog._agent import raft_server
from catalog._client.remote import IDLE_SECONDS
from catalog._cluster.rpc import serving
from catalog._cluster.rpc.handshake import Hello
from catalog._registry.keys.part import Keys
from catalog.testing import open_cluster
from quorum.net import _client_port

LIMIT = 4


@pytest.fixture
def small_servers(monkeypatch):
    """Each server accepts `LIMIT` clients."""
    for module in (raft_server, _client_port):
        monkeypatch.setattr(module, "clients_max", lambda: LIMIT)


async def follow(watch):
    async for _ in watch:
        pass


@pytest.mark.usefixtures("small_servers")
@pytest.mark.parametrize("path", ["direct", "relayed"])
async def test_an_agent_registers_while_clients_use_all_connection_slots(autojump_clock, path):
    """The programs keep watching, and those that were refused keep trying."""
    async with open_cluster(servers=1) as cluster, AsyncExitStack() as stack:
        if path == "relayed":
            cluster._network._cuts.add(("", "s1"))
        programs = [await stack.enter_async_context(cluster.connect("c1")) for _ in range(LIMIT)]
        async with trio.open_nursery() as watchers:
            for program in programs:
                watchers.start_soon(follow, program.watch(Keys.get, "key"))
            await trio.sleep(5)
            async with cluster.connect("c1", timeout=2) as late:
                with pytest.raises(NoServers, match="clients already"):
                    await late.get("key")

            for name in ("c2", "c3"):
                assert await (await cluster.start(name)).register(Service("web"))
            watchers.cancel_scope.cancel()


@pytest.mark.usefixtures("small_servers")
async def test_idle_clients_release_their_connections(autojump_clock):
    """A server can serve more programs than its connection limit."""
    async with open_cluster(servers=1) as cluster, AsyncExitStack() as stack:
        programs = [await stack.enter_async_context(cluster.connect("c1")) for _ in range(LIMIT)]
        for group in (programs[:-1], programs[1:]):
            for program in group:
                assert await program.put("key", b"")
            await trio.sleep(IDLE_SECONDS + 1)


async def test_programs_and_agents_have_separate_limits_at_the_port(autojump_clock, monkeypatch):
    """An agent needs a connection for calls too, for example to join."""
    monkeypatch.setattr(serving, "CONNECTIONS_MAX", 1)
    monkeypatch.setattr(serving, "clients_max", lambda: 2)  # for calls, and for the replica
    async with open_cluster(servers=1, clients=0) as cluster, cluster.connect("s1") as program:
        await program.get("key")
        with pytest.raises(NoServers, match="2 connections already"):
            async with cluster.connect("s1"):
                pass

        agent = await cluster.start("c1")
        assert await agent.register(Service("web"))


def test_a_relayed_stream_differs_only_by_a_trailing_field():
    own = Hello("c", "agent", "id", "registry", "dc2")
    relayed = evolve(own, is_relayed=True)

    assert relayed == Hello.from_frame(relayed.to_frame())
    assert own.to_frame().body.split(b"\0") == relayed.to_frame().body.split(b"\0")[:4]

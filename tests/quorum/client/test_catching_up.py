"""Clients leave a server that is catching up, and pin only a committed cluster ID."""

from __future__ import annotations

from contextlib import asynccontextmanager

import pytest
import trio
from trio.testing import memory_stream_pair

import quorum
from quorum._core.messages import AppendEntries
from quorum.batteries import Counter
from quorum.health import check
from quorum.testing import open_cluster
from quorumkit._simulation.scheduling import without_threads
from quorumkit._tasks.nursery import background_tasks
from tests.quorum.disk_cluster import until

CONFIG = quorum.Config(heartbeat=0.2, election_timeout=1.0)


@pytest.fixture(autouse=True)
def _no_threads():
    with without_threads():
        yield


@asynccontextmanager
async def connect(cluster, first):
    """Open a client that knows all servers, and whose first connection leads to `first`."""
    reached = []

    async def open_stream(address):
        name = address.removesuffix(":1")
        if name not in cluster.replicas or not (reached or name == first):
            raise ConnectionRefusedError
        reached.append(name)
        ours, theirs = memory_stream_pair()
        nursery.start_soon(cluster.replicas[name].serve_client, theirs)
        return ours

    addresses = [f"{name}:1" for name in cluster.members.voters]
    async with (
        background_tasks() as nursery,
        quorum.connect(addresses, Counter, open_stream=open_stream, timeout=7) as client,
    ):
        yield client


def withhold(link, names, patch):
    """Let heartbeats reach these servers, but neither entries nor snapshots."""
    send, send_snapshot = link.send, link.send_snapshot

    def passes(outgoing):
        has_entries = isinstance(outgoing.message, AppendEntries) and outgoing.message.entries
        return not (has_entries and outgoing.to in names)

    async def send_late(*arguments):
        await trio.sleep(9)
        await send_snapshot(*arguments)

    patch.setattr(link, "send", lambda sends: send(list(filter(passes, sends))))
    patch.setattr(link, "send_snapshot", send_late)


@asynccontextmanager
async def lagging(cluster, name, *, needs_snapshot=True):
    """Add 1 to the counter, and keep that from a follower until the block ends."""
    leader = await cluster.leader()
    with pytest.MonkeyPatch.context() as patch:
        withhold(cluster.links[leader.name], [name], patch)
        await cluster.replicas[leader.name].do(Counter.add)
        if needs_snapshot:
            await leader.take_snapshot(keep_tail=False)
        with trio.fail_after(8):
            yield
        assert cluster.servers[name].applied_index < leader.applied_index
    await cluster.settle()
    await until(lambda: check(cluster.servers[name].statistics()).ready)


async def a_follower(cluster):
    await until(
        lambda: all(check(server.statistics()).ready for server in cluster.servers.values())
    )
    return cluster.followers(await cluster.leader())[0].name


CALLS = {
    "write": lambda client: client.do(Counter.add, 0),
    "read": lambda client: client.read(Counter.get),
    "stale read": lambda client: client.read_stale(Counter.get),
    "watch": lambda client: anext(client.watch(Counter.get)),
}


@pytest.mark.parametrize("call", CALLS)
async def test_a_new_client_leaves_a_server_that_waits_for_a_snapshot(autojump_clock, call):
    """That server knows the leader, but cannot answer."""
    async with open_cluster(Counter, config=CONFIG) as cluster:
        name = await a_follower(cluster)
        await cluster.stop(name)
        async with lagging(cluster, name):
            await cluster.start(name)
            await cluster.servers[name].wait_leader()
            async with connect(cluster, name) as client:
                assert 1 == await CALLS[call](client)


@pytest.mark.parametrize("needs_snapshot", [False, True])
@pytest.mark.parametrize("call", ["write", "read", "watch"])
async def test_a_connected_client_leaves_a_server_that_falls_behind(
    autojump_clock, call, needs_snapshot
):
    """The server neither restarts nor loses its leader."""
    async with open_cluster(Counter, config=CONFIG) as cluster:
        name = await a_follower(cluster)
        async with connect(cluster, name) as client:
            assert 0 == await CALLS[call](client)
            async with lagging(cluster, name, needs_snapshot=needs_snapshot):
                assert 1 == await CALLS[call](client)


async def test_a_waiting_watch_leaves_a_server_that_falls_behind(autojump_clock):
    """It has passed its read barrier before the change."""
    seen = []

    async def follow(client):
        async for value in client.watch(Counter.get):
            seen.append(value)  # noqa: PERF401 - the loop never ends

    async with open_cluster(Counter, config=CONFIG) as cluster:
        name = await a_follower(cluster)
        async with connect(cluster, name) as client, background_tasks() as nursery:
            nursery.start_soon(follow, client)
            await trio.sleep(2)
            async with lagging(cluster, name, needs_snapshot=False):
                await until(lambda: seen == [0, 1])


async def test_a_backup_leaves_a_server_that_falls_behind(autojump_clock, tmp_path):
    """The server has not opened a snapshot for it yet."""
    async with open_cluster(Counter, config=CONFIG) as cluster:
        name = await a_follower(cluster)
        async with lagging(cluster, name), connect(cluster, name) as client:
            assert await client.backup(tmp_path / "backup") > cluster.servers[name].applied_index


async def test_a_client_does_not_pin_an_uncommitted_cluster_id(autojump_clock, monkeypatch):
    """The first leader fails during the bootstrap, and its successor chooses another ID."""

    def proposed_ids():
        ids = {
            name: server.statistics().members.cluster_id for name, server in cluster.servers.items()
        }
        return [item for item in ids.items() if item[1]]

    async with open_cluster(Counter, config=CONFIG) as cluster:
        for link in cluster.links.values():
            withhold(link, cluster.servers, monkeypatch)
        await until(proposed_ids)
        ((first, lost_id),) = proposed_ids()
        async with connect(cluster, first) as client:
            with trio.move_on_after(1):
                await client.read(Counter.get)
            await cluster.stop(first)
            monkeypatch.undo()

            assert 1 == await client.do(Counter.add)
        await cluster.start(first)
        await cluster.settle()
        assert cluster.servers[first].statistics().cluster_id not in ("", lost_id)

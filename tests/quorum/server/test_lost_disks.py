"""Disks and servers are lost and replaced: no second bootstrap, and no loss of fault tolerance."""

from __future__ import annotations

from contextlib import asynccontextmanager

import pytest
import trio

import quorum
from quorum import Config
from quorum.batteries import Counter
from quorum.health import check
from quorum.lowlevel import Members, MemoryStorage, TcpLinks
from quorumkit import free_ports

QUICK = Config(heartbeat=0.02, election_timeout=0.1)
INITIAL_MEMBERS = Members(voters=("ann",))


async def wipe(cluster, name, members=None):
    await cluster.stop(name)
    del cluster.storages[name]
    await cluster.start(name, members=members)


async def ready(cluster, name):
    with trio.fail_after(120):
        while not check(cluster.servers[name].statistics()).ready:  # noqa: ASYNC110
            await trio.sleep(0.01)


async def grow(cluster):
    await cluster.start("ann", members=INITIAL_MEMBERS)
    await (await cluster.leader()).propose(b"x")
    for name in ("bob", "cem"):
        await cluster.start(name, members=Members())
        await cluster.servers["ann"].add_member(name)
        await ready(cluster, name)


@pytest.mark.long
async def test_disks_can_be_replaced_one_by_one_guided_by_readiness(cluster, autojump_clock):
    """On a slow network a server has the state long before its vote counts."""
    cluster.config, cluster.network.delay = Config.wan(), 0.05
    await cluster.start()
    await (await cluster.leader()).propose(b"x")
    for name in cluster.members.voters:
        await ready(cluster, name)
    for name in cluster.members.voters:
        await wipe(cluster, name)
        await ready(cluster, name)

    assert [b"x"] == await cluster.agree()


async def test_the_loss_of_most_disks_is_named_with_its_remedy(cluster, autojump_clock, caplog):
    """The survivor's health and log name the servers, and no server is ready."""
    await cluster.start()
    leader = await cluster.leader()
    lost = [server.name for server in cluster.followers(leader)]
    for name in lost:
        await cluster.stop(name)
        del cluster.storages[name]
    await trio.sleep(10)
    await cluster.start(*lost)
    await trio.sleep(5)

    diagnosis = f"a majority has lost its data: the data directories of {', '.join(lost)} are new"
    assert diagnosis in check(leader.statistics()).why
    assert diagnosis in caplog.text
    for server in cluster.servers.values():
        assert "quorum recover" in check(server.statistics()).why


async def test_the_first_server_waits_for_its_cluster_behind_a_partition(cluster, autojump_clock):
    """Its settings still name it as the only initial voter."""
    await grow(cluster)
    await cluster.servers["ann"].transfer_leadership("bob")
    await trio.sleep(1)

    cluster.network.isolate("ann")
    await wipe(cluster, "ann", INITIAL_MEMBERS)
    await trio.sleep(30)
    assert cluster.servers["ann"].leader is None
    cluster.network.heal()
    await ready(cluster, "ann")
    assert [b"x"] == await cluster.agree()


async def test_the_first_server_waits_when_all_restart_together(cluster, autojump_clock):
    """It starts first, and could elect itself before the others have a leader."""
    await grow(cluster)
    for _ in range(2):
        for name in cluster.members.voters:
            await cluster.stop(name)
        del cluster.storages["ann"]
        await cluster.start("ann", members=INITIAL_MEMBERS)
        await trio.sleep(1.2)
        await cluster.start("bob", "cem")
        await ready(cluster, "ann")
        assert [b"x"] == await cluster.agree()


@asynccontextmanager
async def over_tcp(name, port, members, **options):
    links = TcpLinks(name, "test", bind=("127.0.0.1", port), config=QUICK, **options)
    storage = MemoryStorage(members=members)
    async with quorum.lowlevel.open_replica(
        name, Counter(), storage=storage, links=links, config=QUICK
    ) as it:
        yield it.server


async def test_the_first_server_probes_known_addresses_before_bootstrapping():
    """Here the running cluster never connects to it."""
    async with over_tcp("bob", port := free_ports(1)[0], Members(voters=("bob",))) as bob:
        await bob.wait_leader()
        async with over_tcp(
            "ann", 0, INITIAL_MEMBERS, addresses={"bob": f"127.0.0.1:{port}"}
        ) as ann:
            await trio.sleep(5 * QUICK.election_timeout)
            assert bob.statistics().cluster_id == ann.statistics().awaited_cluster
            assert ann.leader is None


async def test_the_first_server_waits_for_a_peer_that_does_not_answer(monkeypatch):
    """It bootstraps as soon as the peer's port turns out to be closed."""
    monkeypatch.setattr("quorum.net._tcp.HANDSHAKE_TIMEOUT", 0.1)
    (silent,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    address = f"127.0.0.1:{silent.socket.getsockname()[1]}"
    async with silent, over_tcp("ann", 0, INITIAL_MEMBERS, addresses={"bob": address}) as ann:
        await trio.sleep(5 * QUICK.election_timeout)
        assert ann.leader is None
        await silent.aclose()
        with trio.fail_after(10):
            await ann.wait_leader()


async def test_the_first_server_waits_a_while_for_a_peer_behind_a_broken_proxy(monkeypatch):
    """The proxy closes each connection, which does not tell whether the peer lives."""
    monkeypatch.setattr("quorum.net._tcp.SEARCH_SECONDS", 2.0)
    (proxy,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    address = f"127.0.0.1:{proxy.socket.getsockname()[1]}"
    async with proxy, over_tcp("ann", 0, INITIAL_MEMBERS, addresses={"bob": address}) as ann:
        attempts = 0
        with trio.fail_after(10):
            while ann.leader is None:
                with trio.move_on_after(0.1):
                    await trio.aclose_forcefully(await proxy.accept())
                    attempts += 1
    assert attempts > 1


async def test_the_first_server_gives_unknown_peers_time_to_connect():
    """Its settings name no other address, and the only other server has no leader."""
    first, second = free_ports(2)
    initial_members = Members(voters=("ann",), addresses=[("ann", f"127.0.0.1:{first}")])
    with trio.fail_after(20):
        async with over_tcp("bob", second, None) as bob:
            async with over_tcp("ann", first, initial_members) as ann:
                await ann.wait_leader()
                await ann.add_member("bob", f"127.0.0.1:{second}")
                while not check(bob.statistics()).ready:  # noqa: ASYNC110
                    await trio.sleep(0.01)
            await trio.sleep(1)
            async with over_tcp("ann", first, initial_members) as ann:
                while not (ann.leader or ann.statistics().awaited_cluster):  # noqa: ASYNC110
                    await trio.sleep(0.01)
                assert ann.leader is None


@pytest.mark.parametrize("replaces_leader", [False, True])
async def test_a_replaced_server_votes_until_its_successor_does(
    cluster, autojump_clock, replaces_leader
):
    """Another server may fail during the replacement, even if the successor does not start."""
    await cluster.start()
    leader = await cluster.leader()
    names = [server.name for server in (leader, *cluster.followers(leader))]
    old, other = names[0 if replaces_leader else 1], names[2]
    await leader.replace_member(old, "typo")
    await leader.replace_member("typo", "dan")
    await cluster.stop(other)
    with trio.fail_after(5):
        await leader.propose(b"x")

    await cluster.start(other)
    await cluster.start("dan", members=Members())
    await ready(cluster, "dan")
    wanted = Members(voters={*names, "dan"} - {old})
    assert wanted == cluster.servers["dan"].statistics().members


async def test_a_removal_that_would_stop_the_cluster_is_refused(cluster, autojump_clock):
    """One of three servers is down. It can be removed, but not a healthy one in its place."""
    await cluster.start()
    leader = await cluster.leader()
    down, healthy = (server.name for server in cluster.followers(leader))
    await cluster.stop(down)
    await trio.sleep(1)

    with pytest.raises(quorum.errors.ChangeRefused, match="do not answer"):
        await leader.remove_member(healthy)
    await leader.remove_member(down)
    await leader.propose(b"x")

"""Tests of several data centres on loopback."""

from __future__ import annotations

import base64
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

import pytest
import trio

import rumor
from catalog import Agent, AgentConfig, NoPath, Service, StartError, Unavailable, View, connect
from catalog._agent.reconcile import SERVERS
from catalog._agent.wan.pool import WAN_MEMBERS
from catalog._cluster.agent_info import MemberHealth
from catalog._cluster.rpc.connections import Connections
from catalog._cluster.rpc.handshake import Handshake
from catalog._registry.keys.part import Keys
from catalog.errors import NoServers
from catalog.operator import KeyAction, Membership, Wan
from quorumkit._tls.secret import new_secret
from rumor._snapshot import MAGIC, Snapshot, pack, read

LOCAL = rumor.Config.local()
ALIVE, FAILED, LEFT = MemberHealth.ALIVE, MemberHealth.FAILED, MemberHealth.LEFT


def settings(datacenter: str, *others: Agent, **more: Any) -> dict[str, Any]:
    """Return a server's settings for joining the WAN pool."""
    return {
        "datacenter": datacenter,
        "bind_wan": "127.0.0.1:0",
        "retry_join_wan": [other.address_wan for other in others],
        "gossip_wan": LOCAL,
        **more,
    }


async def healths(agent: Agent) -> dict[str, MemberHealth]:
    """The servers of all data centres, as an agent sees them."""
    found = await agent.call(Wan.datacenters)
    return {server.member.name: server.member.health for there in found for server in there.servers}


@pytest.fixture
def until(eventually) -> Callable[..., Awaitable[None]]:
    """Wait until an agent sees the servers of all data centres like this."""

    async def until(agent: Agent, **expected: MemberHealth) -> None:
        async def holds() -> bool:
            seen = await healths(agent)
            return seen == {name.replace("_", "."): health for name, health in expected.items()}

        await eventually(holds)

    return until


@pytest.fixture
def crash(agents, eventually) -> Callable[[str], Awaitable[None]]:
    """Stop a server after it has saved its member list, which takes half a second."""

    async def crash(name: str) -> None:
        async def is_noted() -> bool:
            return bool(read((agents.directory / name / WAN_MEMBERS).read_bytes()).members)

        await eventually(is_noted)
        await agents.crash(name)

    return crash


@pytest.fixture
async def pair(agents, until) -> tuple[Agent, Agent]:
    """One server each in data centres a and b, joined over the WAN."""
    home = await agents.start_server("s1", bootstrap_expect=1, **settings("a"))
    away = await agents.start_server("s2", bootstrap_expect=1, **settings("b", home))
    for agent in (home, away):
        await until(agent, s1_a=ALIVE, s2_b=ALIVE)
        with trio.fail_after(40):
            await agent.wait_leader()
    return home, away


async def test_each_data_centre_has_its_own_catalog_and_is_reachable(agents, pair):
    """Writes, reads and members work from a client agent and from its users."""
    home, away = pair
    client = await agents.start("c1", datacenter="a", join=[home.address])
    await away.register(Service("web", port=80))
    async with connect(client.address) as user:
        for number, catalog in enumerate((home, client, user)):
            there = catalog.at("b")
            await there.put("where", b"%d" % number)
            found = await there.get("where")
            assert found is not None
            assert b"%d" % number == found.value
            assert [80] == [
                instance.service.port for instance in (await there.lookup("web")).instances
            ]
            assert ["s2"] == [member.name for member in await there.members()]

    assert await away.get("where") is not None
    assert await home.get("where") is None
    assert {SERVERS} == set(await home.services())
    assert ["c1", "s1"] == [member.name for member in await home.members()]


@pytest.mark.long
async def test_a_data_centre_is_used_although_its_leader_has_no_wan_port(agents, until):
    """Each hop has TLS. After ten writes a client tries to move to the leader."""
    secret = {"secret": new_secret()}
    home = await agents.start_server("s1", bootstrap_expect=1, **settings("a", **secret))
    leader = await agents.start_server("t1", bootstrap_expect=1, datacenter="b", **secret)
    door = await agents.start_server("t2", join=[leader.address], **settings("b", home, **secret))
    await until(home, s1_a=ALIVE, t2_b=ALIVE)
    await door.wait_leader()

    async with connect(home.address, secret=secret["secret"]) as user:
        for catalog in (home, user):
            there, keys = catalog.at("b"), catalog.at("b").watch(Keys.get, "k")
            await anext(keys)
            for number in range(15):
                index = await there.put("k", b"%d" % number)
            with trio.fail_after(40):
                while (await anext(keys)).index < index:
                    pass
    assert b"14" == (await leader.get("k")).value


@pytest.mark.long
async def test_calls_do_not_keep_waiting_for_a_data_centre_that_is_down(pair, until, crash):
    """Only the first one finds that out by its timeout."""
    home, _ = pair
    await home.at("b").put("k", b"v")
    await crash("s2")
    await until(home, s1_a=ALIVE, s2_b=FAILED)
    with pytest.raises(NoPath, match="all of them have failed"):
        await home.at("b").get("k")
    with pytest.raises(NoPath, match="all of them have failed"):
        await home.node.servers.routes("b").handle()


@pytest.mark.long
async def test_one_address_joins_all_servers_of_both(agents, until):
    """Later servers join too. A server that leaves its data centre leaves the pool."""
    first = await agents.start_server("s1", bootstrap_expect=1, **settings("a"))
    await agents.start_server("s2", join=[first.address], **settings("a"))
    far = await agents.start_server("t1", bootstrap_expect=1, **settings("b"))
    assert 1 == await far.call(Wan.join, (first.address_wan or "",))
    await until(far, s1_a=ALIVE, s2_a=ALIVE, t1_b=ALIVE)
    late = await agents.start_server("s3", join=[first.address], **settings("a"))
    await until(far, s1_a=ALIVE, s2_a=ALIVE, s3_a=ALIVE, t1_b=ALIVE)
    with trio.fail_after(40):
        await late.leave()

    await until(far, s1_a=ALIVE, s2_a=ALIVE, s3_a=LEFT, t1_b=ALIVE)


@pytest.mark.long
async def test_a_restarted_server_rejoins_without_seeds(agents, pair, until, crash):
    """It has a new address. Until it returns it counts as failed, and the error says so."""
    home, away = pair
    await away.put("k", b"v")
    await crash("s2")
    await until(home, s1_a=ALIVE, s2_b=FAILED)
    with pytest.raises(NoPath, match="all of them have failed, as seen from here"):
        await home.at("b").get("k")
    again = await agents.start_server("s2", **settings("b"))
    for agent in (home, again):
        await until(agent, s1_a=ALIVE, s2_b=ALIVE)

    found = await home.at("b").get("k")
    assert found is not None
    assert b"v" == found.value


async def test_a_data_centre_that_is_down_still_exists_after_a_restart(agents):
    """Otherwise DNS would deny its names, and prepared queries would report no instances there."""
    saved = Snapshot(AgentConfig("s1").pool_wan, "s1.a", {"s2.b": ("127.0.0.1", 1)})
    (agents.directory / "s1").mkdir()
    (agents.directory / "s1" / WAN_MEMBERS).write_bytes(MAGIC + pack(saved.compact()))
    agent = await agents.start_server("s1", bootstrap_expect=1, **settings("a"))
    assert {"s1.a": ALIVE, "s2.b": FAILED} == await healths(agent)
    await agent.call(Wan.force_leave, "s2.b")
    assert {"s1.a": ALIVE} == await healths(agent)


@pytest.mark.long
async def test_a_data_centre_is_reached_again_after_it_was_rebuilt(agents, pair):
    """It has a new cluster ID. The first call succeeds, and readers resume by themselves."""
    home, away = pair
    agent = await agents.start("c1", datacenter="a", join=[home.address])
    async with (
        connect(agent.address) as program,
        connect(agent.address) as watcher,
        home.at("b").subscribe_keys("") as keys,
    ):
        callers = [catalog.at("b") for catalog in (home, agent, program)]
        for there in callers:
            await there.put("colour", b"red")
        watch = watcher.at("b").watch(Keys.get, "colour")
        assert b"red" == (await anext(watch)).value.value

        addresses = {"bind": away.address, "bind_wan": away.address_wan}
        await agents.crash("s2")
        rebuilt = await agents.start(
            "s2", server=True, bootstrap_expect=1, **settings("b", home, **addresses)
        )
        with trio.fail_after(40):
            await rebuilt.wait_leader()
            await rebuilt.put("colour", b"green")
            async for reply in watch:
                if reply.value and reply.value.value == b"green":
                    break
            while [b"green"] != [entry.value for entry in keys.view]:
                await anext(keys)
        for there in callers:
            assert b"green" == (await there.get("colour")).value
            assert await there.put("shape", b"round")


@pytest.mark.long
async def test_a_subscription_resumes_after_the_other_data_centre_was_down(agents, pair, crash):
    """It answers meanwhile, says how old that is, and misses nothing."""
    home, away = pair
    await away.register(Service("web", "web-1"))
    async with home.at("b").subscribe("web") as web:
        first = await anext(web)
        assert isinstance(first, View)
        await crash("s2")
        await trio.sleep(0.5)
        assert ["web-1"] == [instance.service.id for instance in web.view.instances]
        assert web.age >= 0.5
        again = await agents.start_server("s2", **settings("b", home))
        await again.register(Service("web", "web-2"))
        with trio.fail_after(40):
            async for _ in web:
                if "web-2" in [instance.service.id for instance in web.view.instances]:
                    break


@pytest.mark.long
async def test_force_leave_removes_a_failed_wan_server(pair, until, crash):
    """A failed server then counts as having left; a live one does not."""
    home, _ = pair
    with pytest.raises(ValueError, match=r"failed member 's2\.b'"):
        await home.call(Wan.force_leave, "s2.b")
    await crash("s2")
    await until(home, s1_a=ALIVE, s2_b=FAILED)
    await home.call(Wan.force_leave, "s2.b")

    assert {"s1.a": ALIVE, "s2.b": LEFT} == await healths(home)
    with pytest.raises(NoPath, match="no data centre 'b' is known, only a"):
        await home.at("b").get("k")


@pytest.mark.long
async def test_unreachable_data_centres_delay_nothing(agents, unused_address):
    """A server starts, serves and stops as if it were alone."""
    with trio.socket.socket() as deaf:  # accepts connections, but never answers
        await deaf.bind(("127.0.0.1", 0))
        deaf.listen()
        host, port = deaf.getsockname()
        seeds = [f"{host}:{port}", unused_address, "no.such.host.invalid:1"]
        with trio.fail_after(20):
            async with agents.open(
                "s1",
                server=True,
                bootstrap_expect=1,
                data_dir=agents.directory / "s1",
                bind_wan="127.0.0.1:0",
                retry_join_wan=seeds,
            ) as alone:
                await alone.put("k", b"v")
                assert {"s1.dc1": ALIVE} == await healths(alone)
                await alone.leave()


@pytest.mark.long
async def test_agents_of_two_data_centres_do_not_gossip(agents, pair):
    """Joining another data centre by its LAN address gives an explanatory error."""
    home, away = pair
    says = "belongs to data centre 'a', but this agent belongs to 'b'.* join by retry_join_wan"
    with pytest.raises(StartError, match=says):
        async with agents.open("c1", datacenter="b", join=[home.address], retry_join=30.0):
            pass
    with pytest.raises(Unavailable, match=r"cluster with ID .* join by retry_join_wan"):
        await away.call(Membership.join_gossip, (home.address,))

    assert ["s2"] == [member.name for member in await away.members()]


@pytest.mark.long
async def test_the_wan_port_serves_servers_only(pair, caplog):
    """It refuses users, agents that mistake it for the LAN port, and invalid data."""
    home, _ = pair
    assert home.address_wan is not None
    with pytest.raises(NoServers, match="is not a WAN server name"):
        async with connect(home.address_wan):
            pass
    host, port = home.address_wan.split(":")
    for data in (
        b"QRM1 let me in",
        b"CAT1" + bytes(100),
        b"RUM1" + b"\xff" * 100,
        b"GET / HTTP/1.1",
    ):
        stream = await trio.open_tcp_stream(host, int(port))
        async with stream:
            with trio.fail_after(20), suppress(trio.BrokenResourceError):
                await stream.send_all(data)
                await stream.send_eof()
                assert b"" == await stream.receive_some()

    assert await home.at("b").get("k") is None


@pytest.mark.long
async def test_the_wan_pool_has_its_own_keys(agents, until, crash):
    """One request in any data centre changes them, and they survive a restart."""
    old, new = (base64.b64encode(bytes([number]) * 32).decode() for number in (1, 2))
    home = await agents.start_server("s1", bootstrap_expect=1, **settings("a", encrypt_wan=old))
    away = await agents.start_server(
        "s2", bootstrap_expect=1, **settings("b", home, encrypt_wan=old)
    )
    await until(home, s1_a=ALIVE, s2_b=ALIVE)
    report = await away.call(Wan.change_keys, KeyAction.ROTATE, base64.b64decode(new))
    assert (2, 1) == (report.members, len(report.keys))
    await crash("s2")
    await until(home, s1_a=ALIVE, s2_b=FAILED)
    await agents.start_server("s2", **settings("b", encrypt_wan=old))
    await until(home, s1_a=ALIVE, s2_b=ALIVE)

    with pytest.raises(ValueError, match="no keyring"):
        await home.call(Membership.change_keys)


@pytest.mark.usefixtures("loopback_addresses")
async def test_wan_traffic_leaves_from_the_wan_address(agents):
    """Streams and requests use the same source as datagrams, so firewalls can identify them."""
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.2.1")
    host, port = listener.socket.getsockname()
    places = {"bind_wan": "127.0.1.1:0", "retry_join_wan": [f"{host}:{port}"]}
    async with listener:
        await agents.start("s1", server=True, bootstrap_expect=1, **places)
        with trio.fail_after(40):
            async with await listener.accept() as stream:
                assert "127.0.1.1" == stream.socket.getpeername()[0]
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.2.1")
    address = listener.socket.getsockname()
    async with listener, trio.open_nursery() as nursery:
        connections = Connections(nursery, Handshake("", ""), source="127.0.1.1")
        nursery.start_soon(connections.reach, [address])
        async with await listener.accept() as stream:
            assert "127.0.1.1" == stream.socket.getpeername()[0]
            nursery.cancel_scope.cancel()


@pytest.mark.long
async def test_each_data_centre_has_its_own_cache_entries(agents, until):
    """A service of the same name elsewhere is another one."""
    home = await agents.start_server("s1", bootstrap_expect=1, **settings("a"))
    away = await agents.start_server("t1", bootstrap_expect=1, **settings("b", home))
    await until(home, s1_a=ALIVE, t1_b=ALIVE)
    for agent in (home, away):
        await agent.register(Service("web", agent.name))

    for _ in range(2):
        for catalog, expected in ((home, "s1"), (home.at("b"), "t1")):
            found = await catalog.lookup("web", max_age=60.0)
            assert [expected] == [instance.service.id for instance in found.instances]


async def test_a_provider_without_an_agent_is_found_from_another_data_centre(pair):
    """Its node is in its own data centre, and it can register only there."""
    home, away = pair
    web = Service("web", address="10.0.0.7")
    async with connect(home.address) as provider, provider.registered(web):
        (instance,) = (await away.at("a").lookup("web")).instances
        assert ("at-10.0.0.7", "a") == (instance.node.name, instance.node.datacenter)
        with pytest.raises(ValueError, match="data centre"):
            await provider.at("b").register(web)

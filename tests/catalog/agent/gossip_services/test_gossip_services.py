"""Tests of gossip services: without servers, mixed with Raft services, and during outages."""

from __future__ import annotations

import pytest
import trio
import trio.testing

from catalog import HttpCheck, ServersNeeded, Service, TtlCheck, Unavailable, connect
from catalog._agent.local.registrar import Registrar
from catalog._agent.lookups import Lookups
from catalog._agent.wan.route import Wan
from catalog._registry.services.part import Services
from tests.catalog.blocking_queries import wait_change
from tests.catalog.conftest import TEST_TIMEOUT


def web(id: str, **fields) -> Service:
    """Return an instance of `web` with gossip replication."""
    return Service("web", id, replication="gossip", **fields)


def ids(view) -> list[str]:
    """Return the IDs of the instances in a view."""
    return sorted(instance.service.id for instance in view.instances)


async def finds(catalog, *wanted: str) -> None:
    """Wait with blocking queries until exactly these instances of `web` are healthy."""
    with trio.fail_after(TEST_TIMEOUT):
        found = await catalog.lookup("web")
        while ids(found) != sorted(wanted):
            found = await wait_change(catalog, "web", found.index)


async def next_change(subscription) -> tuple[str, str]:
    """Return the kind and the ID of the next change."""
    with trio.fail_after(TEST_TIMEOUT):
        change = await anext(subscription)
    return change.kind.value, change.instance.service.id


@pytest.fixture
async def pair(agents):
    """Two agents without servers."""
    ann = await agents.start("ann", serverless=True)
    return ann, await agents.start("bob", serverless=True, join=[ann.address])


@pytest.fixture
async def mixed(agents):
    """A server with a Raft instance of `web`, and two client agents."""
    server = await agents.start("s", server=True, bootstrap_expect=1)
    await server.register(Service("web", "stored", tags=["a"]))
    return server, *[await agents.start(name, join=[server.address], timeout=0.3) for name in "xy"]


async def test_health_follows_checks_maintenance_and_the_agent(pair):
    """A service needs no setting of its own in a cluster without servers."""
    ann, bob = pair
    async with connect(bob.address) as remote, remote.subscribe("web") as changes:
        assert [] == ids(await anext(changes))
        await ann.register(Service("web", checks=[TtlCheck(600.0)]))
        assert ("added", "web") == await next_change(changes)
        assert ["gossip"] == [instance.service.replication for instance in changes.view.instances]
    await finds(bob)
    await ann.heartbeat("web")
    await finds(bob, "web")
    await ann.maintain()
    await finds(bob)
    await ann.maintain(enable=False)
    await finds(bob, "web")
    await ann.leave()
    await finds(bob)


async def test_keys_sessions_and_locks_say_that_they_need_servers(pair):
    """The error reaches a client in another process as well."""
    async with connect(pair[0].address) as ann:
        for call in (ann.get, ann.create_session, lambda key: ann.put(key, b"")):
            with pytest.raises(ServersNeeded, match="needs servers"):
                await call("ann")
        with pytest.raises(ServersNeeded):
            async with ann.lock("job"):
                pass
        with pytest.raises(ServersNeeded):
            async with ann.subscribe_keys() as keys:
                await anext(keys)
        assert ["dc1"] == [datacenter.name for datacenter in await ann.call(Wan.datacenters)]


async def test_a_service_that_does_not_fit_is_refused(agents):
    """The earlier registration stays."""
    ann = await agents.start("ann", serverless=True, gossip_services_bytes_max=16_384)
    await ann.register(web("one"))
    with pytest.raises(ValueError, match="too large for gossip"):
        await ann.register(web("one", meta={f"k{n}": "v" * 500 for n in range(40)}))
    assert (web("one"),) == await ann.call(Registrar.services)
    assert ["one"] == ids(await ann.lookup("web"))


async def test_records_have_no_check_definitions_and_invalid_ones_are_ignored(pair):
    """A definition may contain a secret."""
    ann, bob = pair
    await ann.node.gossip.publish("s/other", b"not a service")
    await ann.register(
        web("checked", checks=[HttpCheck("http://127.0.0.1:1/?secret", interval=600.0)])
    )
    assert "secret" not in repr(ann.node.gossip.records())
    await ann.register(web("one"))
    await finds(bob, "one")


async def test_persisted_services_are_published_again_after_a_restart(agents, tmp_path):
    """The other services of the old process disappear."""
    bob = await agents.start("bob", serverless=True)
    settings = {"serverless": True, "join": [bob.address], "data_dir": tmp_path}
    ann = await agents.start("ann", **settings)
    await ann.register(web("kept"), keep=True)
    await ann.register(web("lost"))
    await finds(bob, "kept", "lost")
    await agents.crash("ann")
    await agents.start("ann", bind=ann.address, **settings)
    await finds(bob, "kept")


@pytest.mark.long
async def test_results_merge_raft_and_gossip_instances_but_only_raft_ones_are_logged(mixed):
    """A subscription that began at the servers goes on with changes of both kinds."""
    server, x, y = mixed
    async with y.subscribe("web") as changes:
        assert ["stored"] == ids(await anext(changes))
        await x.register(web("spread", tags=["b"]))
        assert ("added", "spread") == await next_change(changes)
        await x.register(Service("web", "second"))
        assert ("added", "second") == await next_change(changes)
    for agent in mixed:
        await finds(agent, "stored", "spread", "second")
        assert ("a", "b") == (await agent.services())["web"]
        assert ["second", "spread"] == ids((await agent.call(Lookups.node, "x")).value)
        assert 1 == [check.node.name for check in (await agent.call(Lookups.checks)).value].count(
            "x"
        )
    assert ["second", "stored"] == ids((await server.read(Services.lookup, "web")).value)


async def test_an_instance_can_change_its_replication(mixed, eventually):
    """It is removed from where it was."""
    server, x, _ = mixed

    async def kinds():
        replies = [await x.call(Lookups.lookup, "web", replication=it) for it in ("raft", "gossip")]
        return [ids(reply.value) for reply in replies]

    async def has_moved():
        return await kinds() == [[], ["stored"]]

    async def is_back():
        return await kinds() == [["stored"], []]

    await server.register(web("stored"))
    await eventually(has_moved)
    await server.register(Service("web", "stored"))
    await eventually(is_back)


@pytest.mark.long
async def test_gossip_services_outlive_the_servers(mixed, agents):
    """Lookups keep the last Raft instances; a list fails instead of being incomplete."""
    _, x, y = mixed
    await x.register(web("early"))
    await finds(y, "stored", "early")
    async with y.subscribe("web") as changes:
        await anext(changes)
        await agents.crash("s")
        await x.register(web("late"))
        assert ("added", "late") == await next_change(changes)
        await x.deregister("early")
        assert ("removed", "early") == await next_change(changes)
    found = await y.lookup("web")
    assert (["late", "stored"], True) == (ids(found), found.cached)
    assert {"web": ()} == (await y.call(Lookups.services, replication="gossip")).value
    with pytest.raises(Unavailable):
        await y.services()


async def test_a_lookup_that_waits_for_servers_finds_the_first_gossip_instance(agents):
    """The agent has never seen a server or a gossip service when the lookup begins."""
    agent = await agents.start("x", timeout=1.0)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(finds, agent, "first")
        await trio.testing.wait_all_tasks_blocked()
        await agent.register(web("first"))

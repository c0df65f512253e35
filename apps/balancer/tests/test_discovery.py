"""Balancers follow the registry, and `pick` serves any protocol."""

import asyncio
import os
import threading
import warnings
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, nullcontext, suppress
from uuid import uuid4

import pytest
import trio
from attrs import evolve

from apps.balancer.tests.conftest import TEST_TIMEOUT, wait_until
from catalog import (
    AccessConfig,
    AgentConfig,
    ConfigError,
    QuorumError,
    Service,
    TtlCheck,
    View,
    blocking,
)
from catalog.operator import Wan
from catalog.parts import Coordinate, Coordinates
from catalog.testing import open_cluster
from catalog_balancer import Balancer, BalancerConfig, Balancers, Endpoint, NoInstance
from catalog_balancer.connection import AgentAccess
from catalog_balancer.discovery import follow_service

LONG_WAIT = BalancerConfig(wait=TEST_TIMEOUT)


def port_of(balancer):
    with balancer.pick() as instance:
        return instance.port


def test_a_request_waits_for_an_agent_and_for_the_first_instance(unused_address):
    """Programs may start in any order."""
    with Balancers(unused_address, config=LONG_WAIT) as balancers, ThreadPoolExecutor() as threads:
        port = threads.submit(port_of, balancers["web"])
        wait_until(lambda: "cannot be read" in balancers["web"].outage)
        with blocking.open_catalog(AgentConfig.dev(bind=unused_address)) as agent:
            agent.register(Service("web", port=81))
            assert 81 == port.result()
        assert 81 == port_of(balancers["web"]), "the cache outlives the agent"


def test_an_error_distinguishes_an_outage_from_a_service_without_instances(unused_address):
    """Only the registry can say that there is none."""
    with Balancers(unused_address, config=BalancerConfig(wait=0)) as balancers:
        wait_until(lambda: "cannot be read" in balancers["web"].outage)
        with pytest.raises(NoInstance, match="no usable instance: the registry cannot be read"):
            port_of(balancers["web"])


@pytest.mark.long
async def test_a_balancer_knows_of_an_outage_that_begins_later(autojump_clock):
    """It keeps its instances without a majority, and its errors say that they may be old."""
    web = Balancer("web")
    async with open_cluster(servers=2, clients=0) as cluster:
        agent = cluster.nodes["s1"]
        await agent.register(Service("web", port=81))
        agent.nursery.start_soon(follow_service, agent, web)
        await trio.sleep(3)
        assert not web.outage

        await cluster.crash("s2")
        await trio.sleep(20)
        assert "cannot be read" in web.outage
        assert 81 == port_of(web)

        await cluster.start("s2")
        await trio.sleep(12)
        assert not web.outage


async def test_a_balancer_keeps_its_instances_if_it_starts_again_in_an_outage(autojump_clock):
    """It does so with a new token, for which the agent has no copy, but its own instances."""
    web = Balancer("web")
    web.update([Endpoint("a", "10.0.0.1", 81), Endpoint("b", "10.0.0.2", 82)])
    async with open_cluster(servers=1, clients=1) as cluster:
        agent = cluster.nodes["c1"]
        await agent.register(Service("web", port=81))
        await cluster.crash("s1")
        agent.nursery.start_soon(follow_service, agent, web)
        await trio.sleep(20)

        assert [81, 82] == [endpoint.port for endpoint in web.endpoints]


async def test_a_balancer_restarted_in_an_outage_follows_the_agents_local_instances(autojump_clock):
    """It knew only those before its new token, and one has moved since."""
    web = Balancer("web")
    web.update([Endpoint("c1/web", "10.0.0.1", 81)])
    async with open_cluster(servers=1, clients=1) as cluster:
        agent = cluster.nodes["c1"]
        await agent.register(Service("web", port=82))
        await cluster.crash("s1")
        agent.nursery.start_soon(follow_service, agent, web)
        await trio.sleep(5)

        assert [82] == [endpoint.port for endpoint in web.endpoints]


@pytest.mark.parametrize("has_copy", [False, True])
async def test_a_new_worker_keeps_other_data_centres_in_an_outage(autojump_clock, has_copy):
    """The agent knows only its own data centre, and a node of another may have its name."""
    web = Balancer("web")
    web.update([Endpoint("c1/web", "10.9.0.1", 82, priority=1)])
    async with open_cluster(servers=1, clients=1) as cluster:
        agent = cluster.nodes["c1"]
        await agent.register(Service("web", port=81, terminating=True))
        if has_copy:
            agent.nursery.start_soon(follow_service, agent, Balancer("web"))
            await trio.sleep(3)
        await cluster.crash("s1")
        agent.nursery.start_soon(follow_service, agent, web)
        await trio.sleep(10)

        assert [82] == [endpoint.port for endpoint in web.endpoints]


async def test_the_last_instance_of_the_agent_leaves_during_an_outage(autojump_clock):
    """Another service may take its port."""
    web = Balancer("web")
    async with open_cluster(servers=1, clients=1) as cluster:
        agent = cluster.nodes["c1"]
        await agent.register(Service("web", port=81))
        await cluster.crash("s1")
        agent.nursery.start_soon(follow_service, agent, web)
        await trio.sleep(20)
        assert 81 == port_of(web)

        with pytest.raises(QuorumError, match="the agent keeps the change"):
            await agent.deregister("web")
        await trio.sleep(5)
        assert not web.endpoints


def test_the_registry_says_why_an_instance_is_not_used(agent):
    """An instance comes into use when its check passes."""
    agent.register(Service("web", id="a", port=81, checks=[TtlCheck(600)]))
    agent.register(Service("web", id="b", port=82, terminating=True))
    with Balancers(agent.address, config=BalancerConfig(wait=0)) as balancers:
        web = balancers["web"]
        wait_until(web.statistics)
        with pytest.raises(NoInstance, match=r"check service:a is critical.*it is draining"):
            port_of(web)
        agent.heartbeat("a")
        wait_until(lambda: not web.statistics()[0].endpoint.problem)
        assert 81 == port_of(web)


async def test_instances_that_seem_far_away_get_their_share(autojump_clock):
    """After a busy start, the coordinates can put a machine of the same rack at 130 ms."""
    web = Balancer("web", BalancerConfig(policy="round_robin"))
    async with open_cluster(servers=1, clients=1) as cluster:
        agent = cluster.nodes["s1"]
        await agent.register(Service("web", port=81))
        await cluster.nodes["c1"].register(Service("web", port=82))
        places = Coordinate("s1", (0.0,) * 8), Coordinate("c1", (0.13,) + (0.0,) * 7)
        await agent.do(Coordinates.update, places)
        agent.nursery.start_soon(follow_service, agent, web)
        await trio.sleep(3)

        assert [81, 81, 82, 82] == sorted(port_of(web) for _ in range(4))


def datacenter(name, *join):
    config = AgentConfig.dev(bind="127.0.0.1:0")
    places = {"datacenter": name, "bind_wan": "127.0.0.1:0", "retry_join_wan": join}
    return blocking.open_catalog(evolve(config, **places))


def test_requests_fail_over_to_another_data_centre():
    """Its instances are known before they are needed, and are left when one returns here."""
    with datacenter("home") as home, datacenter("away", home.address_wan) as away:
        away.register(Service("web", port=82))
        home.register(Service("web", port=81))
        wait_until(lambda: len(home.call(Wan.datacenters)) == 2)
        with Balancers(home.address, config=LONG_WAIT) as balancers:
            web = balancers["web"]
            assert 81 == port_of(web)
            home.deregister("web")
            wait_until(lambda: port_of(web) == 82)
            home.register(Service("web", port=81))
            wait_until(lambda: port_of(web) == 81)
            assert 82 == port_of(balancers.for_host("web.service.AWAY.consul"))
            assert 81 == port_of(balancers.for_host("web.service.home.dc.consul"))


@pytest.mark.long
def test_a_new_token_keeps_a_data_centre_whose_servers_are_down(tmp_path, monkeypatch):
    """The local servers answer, but they do not know its instances."""
    token = tmp_path / "token"
    token.write_text("old")
    monkeypatch.setenv("CATALOG_TOKEN_FILE", str(token))
    with datacenter("home") as home, Balancers(home.address, config=LONG_WAIT) as balancers:
        with datacenter("away", home.address_wan) as away:
            away.register(Service("web", port=82), keep=True)
            wait_until(lambda: len(home.call(Wan.datacenters)) == 2)
            web = balancers["web"]
            assert 82 == port_of(web)
        before = web.endpoints
        token.write_text("new")
        wait_until(lambda: web.endpoints and web.endpoints is not before)

        assert 82 == port_of(web)


def test_names_mean_the_same_as_in_dns_and_in_the_registry(agent):
    """A tag may have dots, and the case is ignored, also in the names of the settings."""
    agent.register(Service("Web", id="a", port=81, tags=["V1.0"]))
    agent.register(Service("Web", id="b", port=82, tags=["v2"]))
    settings = {"WEB": evolve(LONG_WAIT, policy="round_robin")}
    with Balancers(agent.address, services=settings) as balancers:

        def ports(host):
            balancer = balancers.for_host(host)
            return balancer and {port_of(balancer) for _ in range(2)}

        assert balancers["wEb"] is balancers.for_host("web.service.consul.")
        assert "round_robin" == balancers["web"].config.policy
        assert {81, 82} == ports("web") == ports("_web._tcp.service.consul")
        assert {81} == ports("v1.0.web.service.consul")
        assert {82} == ports("V2.web.service.consul") == ports("_web._v2.service.consul")
        assert ports("service.node.consul") is ports("web.service.example.com") is None


def has_copy_of_a_service(agent):
    copies = list(agent.inner.node.servers.copies._entries.values())
    return any(copy.reply and isinstance(copy.reply.value, View) for copy in copies)


@pytest.mark.long
def test_a_worker_that_starts_during_an_outage_gets_its_agents_cached_instances():
    """Another worker has followed the service. Of other services the agent knows its own part."""
    with ExitStack() as servers:
        server = servers.enter_context(blocking.open_catalog(AgentConfig.dev(bind="127.0.0.1:0")))
        server.register(Service("web", port=81))
        config = AgentConfig("app", bind="127.0.0.1:0", join=[server.address])
        with blocking.open_catalog(config) as agent:
            agent.register(Service("shop", id="a", port=82))
            agent.register(Service("shop", id="b", port=83, checks=[TtlCheck(600)]))
            with Balancers(agent.address, config=LONG_WAIT) as old:
                assert 81 == port_of(old["web"])
                wait_until(lambda: has_copy_of_a_service(agent))
            servers.close()
            with Balancers(agent.address, config=LONG_WAIT) as new:
                assert 81 == port_of(new["web"])
                assert {82} == {port_of(new["shop"]) for _ in range(4)}


@pytest.mark.long
def test_a_rotated_token_file_is_read_again(monkeypatch, tmp_path):
    """The old token does not exist any more."""
    secret, file = str(uuid4()), tmp_path / "token"
    acl = AccessConfig(enabled=True, default_policy="deny", initial_management=secret, agent=secret)
    file.write_text(str(uuid4()))
    monkeypatch.setenv("CATALOG_TOKEN_FILE", str(file))
    with (
        blocking.open_catalog(evolve(AgentConfig.dev(bind="127.0.0.1:0"), acl=acl)) as agent,
        blocking.connect(agent.address, token=secret) as admin,
        Balancers(agent.address, config=LONG_WAIT) as balancers,
    ):
        agent.wait_leader()
        admin.register(Service("web", port=81))
        wait_until(lambda: "cannot be read" in balancers["web"].outage)
        file.write_text(secret)
        assert 81 == port_of(balancers["web"])


@pytest.mark.long
def test_a_forked_worker_follows_the_registry_itself(agent):
    """Web servers fork their workers after they have imported the application."""
    with Balancers(agent.address, config=LONG_WAIT) as balancers:
        agent.register(Service("web", port=81))
        assert 81 == port_of(balancers["web"])
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
            child = os.fork()
        if not child:
            try:
                assert balancers["web"].endpoints, "it begins with the list of its parent"
                wait_until(lambda: port_of(balancers["web"]) == 82)
                os._exit(0)
            finally:
                os._exit(1)
        agent.register(Service("web", port=82))
        assert 0 == os.waitpid(child, 0)[1]


async def test_an_exception_ejects_the_instance_and_a_cancellation_does_not():
    """One caller who gives up says little about the instance."""
    balancer = Balancer("db")
    balancer.update([Endpoint("a", "10.0.0.1", 5432)])
    with trio.move_on_after(0):
        async with balancer.pick():
            await trio.sleep_forever()
    assert not balancer.statistics()[0].ejected

    with suppress(OSError), balancer.pick():
        raise ConnectionResetError

    (seen,) = balancer.statistics()
    assert (True, 2, 1, 0) == (seen.ejected, seen.requests, seen.failures, seen.in_flight)


def test_threads_that_begin_together_share_one_balancer_and_one_connection(agent):
    """The first requests of a newly forked worker begin together like this."""
    before = set(threading.enumerate())
    with Balancers(agent.address) as balancers, ThreadPoolExecutor(8) as threads:
        found = set(threads.map(balancers.__getitem__, ["web"] * 8))
        (thread,) = (
            other for other in set(threading.enumerate()) - before if "balancers" in other.name
        )

    assert (1, False) == (len(found), thread.is_alive())


def test_the_variables_of_the_command_line_are_the_defaults(monkeypatch, tmp_path, issue):
    """The guide to access control tells everybody to set CATALOG_TOKEN_FILE."""
    monkeypatch.setenv("CATALOG_TOKEN_FILE", str(tmp_path / "token"))
    with pytest.raises(ConfigError, match="CATALOG_TOKEN_FILE cannot be read"):
        Balancers()
    files = issue("user.dc1.catalog")
    (tmp_path / "token").write_text("secret\n")
    monkeypatch.setenv("CATALOG_TLS_CA", str(files["tls"].ca))
    with pytest.raises(ConfigError, match="set all of CATALOG_TLS_CA"):
        Balancers()
    monkeypatch.setenv("CATALOG_TLS_CERT", str(files["tls"].cert))
    monkeypatch.setenv("CATALOG_TLS_KEY", str(files["tls"].key))

    access = AgentAccess(None, None, None)
    assert files["tls"] == access.tls
    assert ("secret", "other") == (access.token, AgentAccess(None, None, "other").token)


@pytest.mark.parametrize(
    ("after", "waits"), [([], True), (["it is draining"], True), (["it has crashed"], False)]
)
def test_a_request_waits_for_a_reload_as_long_as_its_caller_would(monkeypatch, after, waits):
    """The only instance is back after the usual wait is over."""
    monkeypatch.setattr("catalog_balancer.balancer.WAIT_SECONDS", 0.0)
    balancer, instance = Balancer("web"), Endpoint("web", "10.0.0.1", 80)
    monkeypatch.setattr("time.sleep", lambda _: balancer.update([instance]))
    balancer.update([instance])
    balancer.update(evolve(instance, problem=problem) for problem in after)

    with nullcontext() if waits else pytest.raises(NoInstance), balancer.pick(timeout=TEST_TIMEOUT):
        pass


def test_an_unused_service_is_evicted_until_it_is_used_again(agent, monkeypatch):
    """At the limit the least recently used service is no longer followed; its balancer stays."""
    monkeypatch.setattr("catalog_balancer.discovery.SERVICES_MAX", 2)
    followed = set()

    async def follow(_client, balancer):
        followed.add(balancer.service)
        balancer.update([Endpoint("one", "10.0.0.1", 80)])
        try:
            await trio.sleep_forever()
        finally:
            followed.discard(balancer.service)

    with Balancers(agent.address, config=LONG_WAIT, follow=follow) as balancers:
        first, _, _ = balancers["a"], balancers["b"], balancers["c"]
        wait_until(lambda: followed == {"b", "c"})
        with first.pick():
            wait_until(lambda: followed == {"a", "c"})
        assert balancers["a"] is first


@pytest.mark.long
def test_the_end_of_the_asyncio_loop_is_not_an_error_of_follow(agent, caplog):
    """`asyncio.run` cancels all tasks at its end. A program that lives on still gets updates."""
    starts = []

    async def follow(client, balancer):
        starts.append(balancer)
        async for _ in client.watch(Coordinates.find):
            balancer.update([Endpoint("a", "10.0.0.1", 80)])

    async def pick(balancers):
        async with balancers["web"].pick():
            pass

    with Balancers(agent.address, config=LONG_WAIT, follow=follow) as balancers:
        asyncio.run(pick(balancers))
        wait_until(lambda: len(starts) > 1)
    assert "trying again" not in caplog.text


def test_follow_runs_in_the_asyncio_loop_of_its_user_or_in_a_thread(agent):
    """An async function gets a client for asyncio, and a plain one a blocking client."""

    async def in_loop(client, balancer):
        await asyncio.sleep(0)
        balancer.update([Endpoint((await client.info())["name"], "10.0.0.1", 80)])

    def in_thread(client, balancer):
        balancer.update([Endpoint(client.info()["name"], "10.0.0.1", 80)])

    async def pick(balancers):
        async with balancers["web"].pick() as instance:
            return instance.name

    for follow in (in_loop, in_thread):
        with Balancers(agent.address, config=LONG_WAIT, follow=follow) as balancers:
            assert asyncio.run(pick(balancers)) == agent.name

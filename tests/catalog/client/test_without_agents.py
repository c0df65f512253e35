"""What a program holds through the servers depends only on that program and on a majority."""

from __future__ import annotations

import socket
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, nullcontext, suppress
from functools import partial
from unittest.mock import patch
from uuid import UUID, uuid4

import pytest
import trio
from attrs import Factory, define, evolve

import catalog
from catalog import (
    AccessConfig,
    AgentConfig,
    BaseRegistry,
    Denied,
    Indeterminate,
    KeptTable,
    NoLeader,
    NotRegistered,
    Overloaded,
    Registry,
    Service,
    SessionLost,
    Status,
    TcpCheck,
    TtlCheck,
)
from catalog._agent import kept_services as providers
from catalog._registry import kept_services
from catalog.lowlevel import Servers
from catalog.parts import KeptServices, Policy, Services, Token, Tokens
from catalog.testing import open_cluster
from quorum._objects.replicated_object import Replicated
from quorumkit import background_tasks, free_ports
from tests.catalog.client.programs import SERVERS, Programs
from tests.quorum.calls.load import burst, compute, flood

WEB = Service("web", address="10.0.0.7", port=80)
KEY = "at-10.0.0.7-80/web"
CHECKED = evolve(WEB, checks=[TtlCheck(10, status=Status.PASSING)])
PATIENT = evolve(WEB, checks=[TtlCheck(600, status=Status.PASSING)])
both_routes = pytest.mark.parametrize("balanced", [False, True], ids=["list", "balancer"])


@asynccontextmanager
async def open_site(*, balanced=False, clients=0, **changes):
    """Yield three servers with production's gossip timing, and a way to start programs."""
    configure = lambda config: evolve(config, gossip=AgentConfig("any").gossip, **changes)
    async with (
        open_cluster(clients=clients, configure=configure) as cluster,
        background_tasks() as nursery,
    ):
        yield cluster, Programs(cluster, nursery, balanced=balanced)
        cluster.heal()


async def healthy(client):
    return [instance.address for instance in (await client.lookup("web")).instances]


async def listed(client):
    return (await client.lookup("web", healthy=False)).instances


async def assert_unchanged(client, act):
    """Check that the instances of `web` do not change at any moment while `act` runs."""
    before = await client.lookup("web")
    await act()
    after = await client.lookup("web")
    assert before.instances
    assert (before.index, before.instances) == (after.index, after.instances)


def pod(number, service=CHECKED):
    return evolve(service, address=f"10.0.{number // 250}.{number % 250 + 1}")


# Faults of servers.


@pytest.mark.long
async def test_a_program_that_overloads_the_servers_keeps_its_instance_and_lock(
    autojump_clock, monkeypatch
):
    """It writes at twice the capacity, for longer than all TTLs."""
    outcomes, apply = Counter[str](), Replicated._apply

    def apply_slowly(*arguments):
        compute(0.06)  # on each of the three servers
        return apply(*arguments)

    async def overload():
        with monkeypatch.context() as patch:
            patch.setattr(Replicated, "_apply", apply_slowly)
            outcomes.update(await flood(partial(client.put, "key", b""), 11, 45))

    async with open_site() as (_, programs):
        client = await programs.provide(CHECKED)
        async with client.lock("a"):
            await assert_unchanged(client, overload)
    assert min(outcomes["success"], outcomes["Overloaded"]) > outcomes.total() / 3


async def test_the_extension_of_ttls_does_not_wait_behind_a_servers_other_writes(autojump_clock):
    """After an election, the providers would expire while it waits."""
    written = []

    async def write():
        written.append(await agent.put("key", b""))

    async with open_cluster() as cluster, trio.open_nursery() as nursery:
        agent = cluster.nodes["s1"]
        await write()
        nursery.start_soon(burst, write, 200)
        await trio.testing.wait_all_tasks_blocked()
        await agent.do(KeptServices.extend, 1.0)
        assert len(written) < 50


@pytest.mark.long
@both_routes
@pytest.mark.parametrize("fault", ["killed", "lost", "isolated"])
async def test_no_fault_of_one_server_changes_an_instance_or_ends_a_lock(
    autojump_clock, balanced, fault
):
    """Each server has the fault in turn, for longer than all TTLs."""
    async with open_site(balanced=balanced) as (cluster, programs), programs.connect() as client:
        for number, service in enumerate((CHECKED, CHECKED, WEB)):
            await programs.provide(pod(number, service))

        async def fail_each_server():
            for name in SERVERS:
                if fault == "killed":
                    await cluster.crash(name)
                else:
                    (programs.lose_machine if fault == "lost" else programs.isolate)(name)
                await trio.sleep(35)
                cluster.heal()
                await cluster.start(name)
                await trio.sleep(10)

        async with client.lock("a"), client.semaphore("b", 2), client.elected("c"):
            await assert_unchanged(client, fail_each_server)
            assert socket.gethostname().encode() == await client.leader("c")


@pytest.mark.long
async def test_instances_and_locks_outlast_all_the_servers_that_a_program_knew(autojump_clock):
    """Each leaves for good, which removes its node."""
    async with open_site() as (cluster, programs):
        client = await programs.provide(CHECKED)
        async with client.lock("a"):
            for number, old in enumerate(SERVERS):
                await cluster.start(f"s{number + 4}")
                await trio.sleep(20)
                await cluster.nodes[old].leave()
            await trio.sleep(20)
        assert [WEB.address] == await healthy(cluster.nodes["s4"])


@pytest.mark.long
async def test_a_provider_that_stopped_during_a_fault_does_not_return(autojump_clock):
    """No server has a copy that it could restore."""
    async with open_site() as (cluster, programs):
        async with programs.connect() as client, client.registered(WEB):
            await cluster.crash("s1")
            await trio.sleep(20)
        gone = await cluster.nodes["s2"].lookup("web", healthy=False)
        await cluster.start("s1")
        await trio.sleep(30)
        assert gone == await cluster.nodes["s1"].lookup("web", healthy=False)
        assert () == gone.instances
        assert SERVERS == tuple(view.node.name for view in await cluster.nodes["s1"].nodes())


@pytest.mark.long
async def test_an_outage_expires_nobody_who_reconnects_slowly(
    autojump_clock,
):
    """The servers take three seconds to accept all connections, two for each provider."""
    quick = evolve(CHECKED, checks=[TtlCheck(4, status=Status.PASSING)])
    async with open_site() as (cluster, programs):
        for number in range(10):
            await programs.provide(pod(number, quick))
        await trio.sleep(2)
        await cluster.nodes["s1"].put("cluster time", b"has used up half of each TTL")
        before = await cluster.nodes["s1"].lookup("web")
        for name in SERVERS:
            await cluster.crash(name)
        await trio.sleep(120)
        programs.dial_seconds = 0.15
        for name in SERVERS:
            cluster.start_soon(name)
        await trio.sleep(15)
        assert before == await cluster.nodes["s1"].lookup("web")
        assert 10 == len(before.instances)


@pytest.mark.long
async def test_providers_have_time_to_leave_a_server_that_stays_isolated(autojump_clock):
    """After a long time without any leader, they try another server only rarely."""
    async with open_site() as (cluster, programs):
        for number in range(9):
            await programs.provide(pod(number))
        before = await cluster.nodes["s1"].lookup("web")
        for name in SERVERS:
            programs.isolate(name)
        await trio.sleep(45)
        cluster.heal()
        programs.isolate("s3")
        await trio.sleep(50)
        assert before == await cluster.nodes["s1"].lookup("web")


async def test_a_provider_that_is_back_stays_while_the_others_reconnect(
    autojump_clock, monkeypatch
):
    """Busy servers lose its connection again. Each provider here stands for 300."""
    monkeypatch.setattr(providers, "RESTART_SECONDS", 300 * providers.RESTART_SECONDS)
    async with open_site() as (cluster, programs):
        await programs.provide(pod(1, CHECKED))
        killed = await programs.provide(pod(2, CHECKED))
        before = await cluster.nodes["s1"].lookup("web")
        for name in SERVERS:
            await cluster.crash(name)
        for name in SERVERS:
            cluster.start_soon(name)
        await trio.sleep(15)

        programs.kill(killed)
        programs.cut_connections(20)
        await trio.sleep(30)
        assert before == await cluster.nodes["s1"].lookup("web")
        await trio.sleep(30)
        assert before.instances[:1] == (await cluster.nodes["s1"].lookup("web")).instances


@pytest.mark.long
async def test_a_subscriber_behind_a_balancer_leaves_an_isolated_server(autojump_clock):
    """Its only address must be dialed again."""
    async with (
        open_site(balanced=True) as (cluster, programs),
        programs.connect() as consumer,
        consumer.subscribe("web") as web,
    ):
        programs.isolate(isolated := (await consumer.info())["name"])
        await trio.sleep(10)
        await cluster.nodes[min({*SERVERS} - {isolated})].register(WEB)
        await trio.sleep(40)
        assert (True, 1) == (web.connected, len(web.view.instances))


# Faults of providers and their connections.


@both_routes
@pytest.mark.parametrize("service", [WEB, CHECKED], ids=["no checks", "TTL check"])
async def test_a_killed_provider_is_removed_after_its_ttl(autojump_clock, balanced, service):
    """Its node goes with it."""
    async with open_site(balanced=balanced) as (cluster, programs):
        victim = await programs.provide(service)
        await programs.provide(pod(0, service))
        await trio.sleep(1)
        programs.kill(victim)
        server = cluster.nodes["s1"]
        await assert_unchanged(server, partial(trio.sleep, 8))
        await trio.sleep(2)
        assert [pod(0).address] == [instance.address for instance in await listed(server)]
        assert len(SERVERS) + 1 == len(await server.nodes())


@both_routes
async def test_a_provider_whose_connections_are_cut_stays_listed(autojump_clock, balanced):
    """It sends no heartbeat in time, because its TTL is long."""
    async with open_site(balanced=balanced) as (cluster, programs), programs.connect() as client:

        async def cut_often():
            for pause in (0.1, 0.3, 1, 1, 2, 5):
                programs.cut_connections()
                await trio.sleep(pause)
            for seconds in (0.3, 1.4, 5, 30):  # a balancer restarts
                programs.cut_connections(seconds)
                await trio.sleep(seconds + 5)

        async with client.registered(PATIENT):
            await trio.sleep(1)
            await assert_unchanged(cluster.nodes["s1"], cut_often)


@pytest.mark.parametrize("fault", ["follower restarts", "leader changes"])
async def test_repeated_faults_of_servers_extend_a_ttl_only_once(autojump_clock, fault):
    """The provider hangs. Each fault comes before the extension of the last one has ended."""
    hung = evolve(WEB, checks=[TtlCheck(20, status=Status.PASSING)])
    async with (
        open_site() as (cluster, programs),
        programs.connect() as client,
        client.registered(hung),
    ):
        for _ in range(4):
            leader = (await cluster.leader()).name
            victim = leader if fault == "leader changes" else max({*SERVERS} - {leader})
            await cluster.crash(victim)
            await trio.sleep(8)
            await cluster.start(victim)
            await trio.sleep(4)
        assert () == await listed(await cluster.leader())


async def test_a_provider_in_a_crash_loop_does_not_stay_healthy(autojump_clock):
    """Its processes overlap as workers would, because the servers cannot see them die."""
    warming_up = evolve(WEB, checks=[TtlCheck(10)])

    async def run_until_killed(*, gets_ready):
        with trio.move_on_after(3):
            async with programs.connect() as client, client.registered(warming_up):
                if gets_ready:
                    await client.heartbeat("web")
                await trio.sleep_forever()

    async with open_site() as (cluster, programs):
        await run_until_killed(gets_ready=True)
        for number in range(8):
            await run_until_killed(gets_ready=False)
            (instance,) = await listed(cluster.nodes["s1"])
            assert (number < 2) == instance.healthy


async def test_a_provider_without_heartbeats_expires_and_returns_with_the_next(autojump_clock):
    """A reconnect is no heartbeat, and the instance returns with the reported status."""
    async with (
        open_site() as (cluster, programs),
        programs.connect() as client,
        client.registered(CHECKED),
    ):
        await trio.sleep(9)
        assert [WEB.address] == await healthy(client)
        await trio.sleep(2)
        programs.cut_connections()
        await trio.sleep(2)
        assert () == await listed(cluster.nodes["s1"])
        for status in (Status.CRITICAL, Status.PASSING, Status.WARNING):
            await client.heartbeat("web", status, "why")
            (instance,) = await listed(client)
            assert (status, "why") == (instance.status, instance.checks[0].output)


# Identity and definition.


async def test_providers_with_the_default_id_do_not_replace_each_other(autojump_clock):
    """They differ in their address, or only in their port."""
    places = [("10.0.0.7", 80), ("10.0.0.7", 81), ("10.0.0.8", 80), ("fd00::1", 80)]
    async with open_site() as (cluster, programs):
        for address, port in places:
            await programs.provide(evolve(WEB, address=address, port=port))
        found = await listed(cluster.nodes["s1"])
        assert places == [(instance.address, instance.service.port) for instance in found]


async def test_the_newest_open_block_defines_an_instance(autojump_clock):
    """A reconnect does not make an old block the newest, and `register` updates a block."""
    version = lambda number: evolve(WEB, meta={"version": str(number)})

    async def current():
        return [instance.service.meta["version"] for instance in await listed(old)]

    async with open_site() as (_, programs), programs.connect() as old:
        async with old.registered(version(1)):
            await old.register(version(2))
            new = await programs.provide(version(3))
            await trio.sleep(1)
            programs.cut_connections()
            await trio.sleep(15)
            assert ["3"] == await current()
            programs.kill(new)
            await trio.sleep(11)
            assert ["2"] == await current()
        assert [] == await current()


async def test_a_registration_without_a_block_outlives_its_connection(autojump_clock, monkeypatch):
    """Any program may send its heartbeats, until it is forgotten. One without checks needs none."""
    monkeypatch.setattr(kept_services, "DOWN_SECONDS", 20.0)
    async with open_site() as (_, programs), programs.connect() as client:
        async with programs.connect() as script:
            await script.register(evolve(CHECKED, id="web-1"))
            await script.register(Service("db", address="db.example.org"))
        for _ in range(3):
            await trio.sleep(8)
            await client.heartbeat("web-1")
        assert [WEB.address] == await healthy(client)
        await trio.sleep(11)
        assert () == await listed(client)
        await client.heartbeat("web-1")
        assert [WEB.address] == await healthy(client)
        await trio.sleep(31)
        with pytest.raises(NotRegistered):
            await client.heartbeat("web-1")
        assert (await client.lookup("db")).instances
        await client.deregister("at-db.example.org/db")
        assert len(SERVERS) == len(await client.nodes())


@contextmanager
def failing_writes(error):
    """Expect a registration to fail with this error. After `Indeterminate` it was applied."""
    do = Servers.do

    async def fail(servers, command, *args, **kwargs):
        if command is not KeptServices.register:
            return await do(servers, command, *args, **kwargs)
        if error is Indeterminate:
            await do(servers, command, *args, **kwargs)
        raise error("injected")

    with patch.object(Servers, "do", fail), pytest.raises(error):
        yield


@pytest.mark.parametrize("error", [Overloaded, NoLeader, Indeterminate])
async def test_later_calls_settle_a_failed_registration(autojump_clock, error):
    async with open_site() as (_, programs), programs.connect() as client:
        with failing_writes(error):
            await client.register(WEB)
        await client.deregister("web")
        assert not await listed(client)

        with failing_writes(error):
            await client.register(CHECKED)
        await client.heartbeat("web")
        assert await healthy(client)


async def test_a_failed_registration_does_not_undo_a_later_removal(autojump_clock):
    """A retry in the background would bring back what an operator has deregistered."""
    async with open_site() as (_, programs), programs.connect() as client:
        async with programs.connect() as operator:
            with failing_writes(Indeterminate):
                await client.register(WEB)
            await operator.deregister(KEY)
        await trio.sleep(3)
        assert not await listed(client)


async def test_a_late_call_does_not_reach_another_provider_with_the_same_id(autojump_clock):
    """A program deregisters once more in its shutdown handler."""
    async with open_site() as (_, programs), programs.connect() as client:
        await programs.provide(pod(0))
        await client.register(CHECKED)
        await client.deregister("web")
        for call in (client.deregister, client.drain, client.heartbeat):
            with pytest.raises(NotRegistered):
                await call("web")
        assert [pod(0).address] == await healthy(client)


@pytest.mark.parametrize("route", [["c1"], SERVERS], ids=["agent", "servers"])
async def test_a_default_id_does_not_reach_another_programs_instance(autojump_clock, route):
    """A stop script means its own machine's instance, which is gone already."""
    async with open_site(clients=1) as (cluster, programs), cluster.connect(*route) as script:
        await programs.provide(CHECKED)
        for call in (script.deregister, script.drain, script.maintain):
            with pytest.raises(NotRegistered, match=KEY):
                await call("web")
        with pytest.raises(NotRegistered, match=KEY if route == SERVERS else "this agent"):
            await script.heartbeat("web", Status.CRITICAL)
        assert [WEB.address] == await healthy(script)


@pytest.mark.parametrize("provides", [False, True])
async def test_a_program_without_an_agent_has_no_node_to_maintain(autojump_clock, provides):
    """The call would otherwise reach the first server."""
    async with (
        open_site() as (_, programs),
        programs.connect() as client,
        client.registered(WEB) if provides else nullcontext(),
    ):
        with pytest.raises(NotRegistered, match="name the ID of a service"):
            await client.maintain()
        assert len(SERVERS) == len((await client.lookup("consul")).instances)


async def test_register_moves_a_block_to_its_new_address(autojump_clock):
    """With the default ID, only the port can change."""
    named = evolve(WEB, id="web-1")
    moves = [(WEB, evolve(WEB, port=81)), (named, evolve(named, address="10.0.0.8"))]
    async with open_site() as (_, programs), programs.connect() as client:
        for old, new in moves:
            async with client.registered(old):
                await client.register(old)
                await client.register(new)
                await trio.sleep(5)
                assert [new] == [instance.service for instance in await listed(client)]
                await client.deregister(new.id)
        assert len(SERVERS) == len(await client.nodes())


@pytest.mark.parametrize("change", ["address", "port"])
async def test_a_tool_can_update_all_instances_that_share_an_id(autojump_clock, change):
    """Outside a block, another address or port means another instance."""
    places = {
        "address": [evolve(pod(number, WEB), id="web-80") for number in range(3)],
        "port": [evolve(WEB, port=port) for port in (81, 82, 83)],
    }
    async with open_site() as (_, programs), programs.connect() as tool:
        for service in places[change]:
            await programs.provide(service)
        canaries = [evolve(service, tags=["canary"]) for service in places[change]]
        for service in canaries:
            await tool.register(service)
        assert canaries == [instance.service for instance in await listed(tool)]


async def test_a_deregistered_instance_does_not_cost_its_siblings_their_heartbeats(autojump_clock):
    """One program serves the default ID at two ports."""
    other = evolve(CHECKED, port=81)
    async with (
        open_site() as (cluster, programs),
        programs.connect() as client,
        client.registered(CHECKED),
        client.registered(other),
    ):
        await cluster.nodes["s1"].deregister(KEY)
        for _ in range(5):
            await client.heartbeat("web")
            await trio.sleep(3)
        assert [other] == [instance.service for instance in await listed(client)]


async def test_an_instance_ends_with_its_last_block_although_a_script_registered_it(autojump_clock):
    """The script's registration has no TTL."""
    async with open_site() as (_, programs), programs.connect() as script:
        provider = await programs.provide(WEB)
        await script.register(evolve(WEB, tags=["canary"]))
        programs.kill(provider)
        await trio.sleep(11)
        assert () == await listed(script)


@pytest.mark.parametrize("call", ["drain", "maintain", "deregister"])
async def test_a_provider_can_withdraw_an_instance_that_has_expired(autojump_clock, call):
    """Its next heartbeat must not bring it back healthy."""
    async with (
        open_site() as (_, programs),
        programs.connect() as client,
        client.registered(CHECKED),
    ):
        await trio.sleep(11)
        await getattr(client, call)("web")
        with suppress(NotRegistered):
            await client.heartbeat("web")
        assert [] == await healthy(client)


@define
class WithReaction(Registry):
    workers: KeptTable[Service] = Factory(KeptTable)

    def _on_row_removed(self, _table, row):
        assert isinstance(row, Service)


async def test_an_applications_reaction_sees_only_its_own_rows(autojump_clock):
    """It need not check which table the row was in."""
    async with (
        open_cluster(WithReaction, clients=0) as cluster,
        cluster.connect(*SERVERS) as client,
    ):
        async with client.registered(WEB):
            await client.drain("web")
            await client.drain("web", terminating=False)
        assert () == await listed(client)


async def test_a_session_can_end_with_its_own_service(autojump_clock):
    """The check is on the instance's node."""
    async with (
        open_site() as (_, programs),
        programs.connect() as client,
        client.registered(CHECKED),
    ):

        async def fail_while_locked():
            async with client.lock("a", service_checks=["service:web"]):
                await client.heartbeat("web", Status.CRITICAL)
                await trio.sleep(2)

        with pytest.raises(SessionLost):
            await fail_while_locked()


# Operators.


@pytest.mark.parametrize("way", ["servers", "client agent", "in process"])
async def test_maintenance_and_draining_outlast_a_restart_of_the_provider(autojump_clock, way):
    """The operator uses any agent."""
    async with open_site(clients=1) as (cluster, programs), AsyncExitStack() as stack:
        operator = cluster.nodes["c1"]
        if way != "in process":
            connection = programs.connect() if way == "servers" else cluster.connect("c1")
            operator = await stack.enter_async_context(connection)
        provider = await programs.provide(CHECKED)
        await operator.maintain(KEY, reason="wrong prices")
        await operator.drain(KEY)
        programs.kill(provider)
        await trio.sleep(30)
        await programs.provide(CHECKED)

        (instance,) = await listed(operator)
        assert (True, "wrong prices") == (instance.service.terminating, instance.checks[-1].notes)
        await operator.maintain(KEY, enable=False)
        assert [] == await healthy(operator)
        await operator.drain(KEY, terminating=False)
        assert [WEB.address] == await healthy(operator)


@pytest.mark.parametrize("service", [WEB, CHECKED], ids=["no checks", "TTL check"])
@pytest.mark.parametrize("way", ["agent", "catalog"])
async def test_a_deregistered_instance_stays_away_until_it_is_registered(
    autojump_clock, caplog, service, way
):
    """Neither its heartbeats nor a reconnect bring it back, and its provider logs why."""
    async with open_site(clients=1) as (cluster, programs):
        provider, operator = await programs.provide(service), cluster.nodes["c1"]
        await programs.provide(pod(0, service))
        with pytest.raises(NotRegistered, match="NODE/ID"):
            await operator.maintain("web")
        if way == "agent":
            await operator.deregister("at-10.0.0.7-80/web")
        else:
            await operator.do(Services.deregister_service, "at-10.0.0.7-80", "web")
        for _ in range(3):
            programs.cut_connections()
            await trio.sleep(12)
            assert [pod(0).address] == await healthy(operator)
        assert 1 == caplog.text.count("was deregistered while this program provides it")
        assert "at-10.0.0.7-80" not in [view.node.name for view in await operator.nodes()]

        await provider.register(service)
        await trio.sleep(15)
        assert 2 == len(await healthy(operator))


# Tokens.

ACL = AccessConfig(enabled=True, default_policy="deny", initial_management="root", agent="root")


async def create_token(cluster, secret, rules):
    root, policy = cluster.nodes["s1"].with_token("root"), Policy(str(uuid4()), secret, rules)
    await root.do(Tokens.set_policy, policy)
    await root.do(Tokens.set_token, token := Token(str(uuid4()), secret, policies=[policy.id]))
    return token


async def test_a_provider_needs_only_write_access_to_its_service(autojump_clock):
    """It returns after an expiry, and exits with a deleted token. Others cannot change it."""
    async with open_site(acl=ACL) as (cluster, programs), programs.connect("web") as web:
        token = await create_token(cluster, "web", 'service "web" { policy = "write" }')
        rules = 'service "api" { policy = "write" } service "web" { policy = "read" }'
        await create_token(cluster, "api", rules)
        root = cluster.nodes["s1"].with_token("root")
        async with web.registered(CHECKED), programs.connect("api") as api:
            await trio.sleep(15)
            await web.heartbeat("web")
            for call in (api.maintain, api.drain, api.deregister, api.heartbeat):
                with pytest.raises(Denied):
                    await call(KEY)
            async with programs.connect("api") as rival:
                await web.register(evolve(CHECKED, id="shared"))
                with pytest.raises(Denied):
                    await rival.register(evolve(CHECKED, name="api", id="shared"))
                await web.deregister("shared")
            assert [WEB.address] == await healthy(root)
            await root.do(Tokens.delete_token, token.accessor)
        await trio.sleep(3)
        assert () == await listed(root)


@pytest.mark.parametrize(
    ("rule", "node"), [('session "no-agent"', "n"), ('session_prefix "s"', "s")]
)
async def test_a_token_that_names_the_servers_still_gets_locks(autojump_clock, caplog, rule, node):
    """Such a session belongs to a server, so the program is warned, once."""
    async with open_site(acl=ACL) as (cluster, programs), programs.connect("app") as client:
        write = '{ policy = "write" }'
        await create_token(cluster, "app", f'{rule} {write} key_prefix "" {write}')
        for _ in range(2):
            async with client.lock("a") as held:
                assert held.session.session.node.startswith(node)
        assert (node == "s") == caplog.text.count("fails with that server")


async def test_a_token_neither_displaces_nor_clears_another_service(autojump_clock, monkeypatch):
    """The maintenance of an absent instance still belongs to its service."""
    async with open_site(acl=ACL) as (cluster, programs), programs.connect("api") as api:
        rules = 'service "api" { policy = "write" } service "web" { policy = "read" }'
        await create_token(cluster, "api", rules)
        root = cluster.nodes["s1"].with_token("root")
        async with programs.connect("root") as web, web.registered(WEB):
            monkeypatch.setattr("os.getpid", lambda: 1)
            async with api.registered(Service("api", address=WEB.address, port=WEB.port)):
                assert [WEB.address] == await healthy(root)
            await web.maintain("web")
        for call in (api.deregister, partial(api.maintain, enable=False)):
            with pytest.raises(Denied):
                await call(KEY)


# Consul's clients.


async def test_a_kept_instance_has_a_node_id_and_a_check(autojump_clock):
    """Traefik files each status under the node's ID, and watches only the checks."""
    async with open_site() as (cluster, programs):
        for number in range(2):
            await programs.provide(pod(number, WEB))
        instances = await listed(cluster.nodes["s1"])
        assert 2 == len({UUID(instance.node.id) for instance in instances})
        for instance in instances:
            assert () == instance.service.checks
            assert [("ttl", Status.PASSING)] == [(it.kind, it.status) for it in instance.checks]


@pytest.mark.parametrize("fault", ["killed", "lost"])
async def test_programs_start_through_a_balancer_while_one_server_is_down(autojump_clock, fault):
    """The balancer has not noticed, and passes every third connection to that server."""
    async with open_site(balanced=True) as (cluster, programs):
        await cluster.crash("s2") if fault == "killed" else programs.lose_machine("s2")
        await trio.sleep(5)
        for _ in range(6):
            async with programs.connect(wait=False) as client, client.registered(WEB):
                assert [WEB.address] == await healthy(client)


# What needs an agent.


@pytest.mark.parametrize(
    ("service", "alternative"),
    [
        (Service("web", port=80), "give it an `address`"),
        (evolve(WEB, checks=[TcpCheck("127.0.0.1:1")]), "give it a `TtlCheck`"),
    ],
    ids=["no address", "probe"],
)
async def test_a_service_that_needs_an_agent_gets_one_warning(
    autojump_clock, caplog, service, alternative
):
    """It is registered with the first server, where its calls go although its ID is not unique."""
    async with open_site() as (_, programs), programs.connect() as client:
        await programs.provide(pod(0))
        for _ in range(2):
            await client.register(service)
        assert {"s1", "at-10.0.0.1-80"} == {instance.node.name for instance in await listed(client)}
        await client.deregister("web")
        assert [pod(0).address] == await healthy(client)
    assert 1 == caplog.text.count(alternative)


async def test_a_separate_check_is_refused_with_the_alternative(autojump_clock):
    """No agent would run it."""
    async with open_site() as (_, programs):
        client = await programs.provide(WEB)
        with pytest.raises(NotRegistered, match="connect to an agent on this machine"):
            await client.register_check(TtlCheck(10, id="more"), "web")


@define
class OnlyServices(BaseRegistry):
    services: Services = Factory(Services)


async def test_servers_without_the_part_keep_the_service_on_the_first_node(autojump_clock, caplog):
    """The warning says what to add."""
    async with (
        open_cluster(OnlyServices, clients=0) as cluster,
        cluster.connect(*SERVERS) as client,
        client.registered(CHECKED),
    ):
        await client.heartbeat("web")
        assert ["s1"] == [instance.node.name for instance in await listed(client)]
    assert 1 == caplog.text.count("`kept_services`")


async def test_a_single_server_on_this_machine_is_an_agent(autojump_clock, caplog):
    """It gets sessions and services, except a block with another IP address."""
    async with open_cluster(servers=1, clients=0) as cluster, cluster.connect("s1") as client:
        own_host = cluster.nodes["s1"].address.rpartition(":")[0]
        for name, address in {"a": "", "b": own_host, "c": "web.example.org"}.items():
            await client.register(evolve(CHECKED, id=name, address=address))
        await client.register(evolve(CHECKED, id="d"))
        async with client.registered(evolve(CHECKED, id="e")):
            nodes = {instance.service.id: instance.node.name for instance in await listed(client)}
        assert dict.fromkeys("abcd", "s1") | {"e": "at-10.0.0.7"} == nodes
        async with client.session() as live:
            assert "s1" == live.session.node
    assert "fails with that server" not in caplog.text


@pytest.mark.long
async def test_one_name_for_all_servers_is_no_agent(agents, eventually, monkeypatch):
    """Over real sockets. The program's name leads first to the server that then stops."""
    (port,) = free_ports(1)
    hosts = {name: f"127.0.0.{number}" for number, name in enumerate(SERVERS, 1)}
    resolve = socket.getaddrinfo

    def resolve_name(host, *args, **kwargs):
        found = hosts.values() if host in ("servers.test", b"servers.test") else [host]
        return [entry for name in found for entry in resolve(name, *args, **kwargs)]

    monkeypatch.setattr(socket, "getaddrinfo", resolve_name)
    servers = {
        name: await agents.start_server(
            name, bootstrap_expect=3, bind=f"{host}:{port}", join=[f"127.0.0.1:{port}"]
        )
        for name, host in hosts.items()
    }
    await servers["s2"].wait_leader()
    async with (
        catalog.connect(f"servers.test:{port}", timeout=30) as client,
        client.registered(evolve(WEB, address="127.0.0.1")),
        client.lock("a", ttl=60, lock_delay=60),
    ):

        async def has_failed():
            return (await servers["s2"].nodes())[1].health.status is Status.CRITICAL

        async def stop_first_server():
            await agents.crash("s1")
            await eventually(has_failed)

        await assert_unchanged(client, stop_first_server)
        assert (await client.get("a")).session

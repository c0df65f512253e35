"""A provider has one connection, and its server folds its renewals with those of the others."""

from __future__ import annotations

import socket
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from itertools import cycle
from uuid import uuid4

import pytest
import trio
from attrs import Factory, define, evolve

import quorum
from catalog import (
    WRITE,
    AccessConfig,
    AgentConfig,
    BaseRegistry,
    Denied,
    Holder,
    Indeterminate,
    KeptTable,
    Need,
    NotRegistered,
    Registry,
    Service,
    Status,
    TtlCheck,
    Unavailable,
    needs,
)
from catalog._agent.relay import Relay
from catalog._registry.kept_instance import Renewal, Report
from catalog.lowlevel import Servers
from catalog.parts import KeptServices, Policy, Token, Tokens
from catalog.testing import open_cluster
from quorumkit import background_tasks, parse_address
from tests.catalog.client.programs import SERVERS, Programs

TTL = 10
UNCHECKED = Service("web", address="10.0.0.7", port=80)
CHECKED = evolve(UNCHECKED, checks=[TtlCheck(TTL, status=Status.PASSING)])
KEY = "at-10.0.0.7-80/web"
ACL = AccessConfig(enabled=True, default_policy="deny", initial_management="root", agent="root")
IDLE_SECONDS = 70
"""The time after which a program has closed every connection that it does not use."""


@define(slots=False)
class Workers(BaseRegistry):
    """A custom registry without services."""

    workers: KeptTable[str] = Factory(KeptTable)

    @needs(Need("workers", WRITE))
    @quorum.command
    def offer(self, name: str, holder: Holder) -> None:
        self.workers.hold(name, name, holder, ttl=TTL)

    @quorum.command
    def offer_briefly(self, name: str, holder: Holder) -> None:
        self.workers.hold(name, name, holder, ttl=2)

    def names(self) -> list[str]:
        return sorted(self.workers)


@define(slots=False)
class Both(Workers, Registry):
    pass


@asynccontextmanager
async def open_site(registry=Registry, *, balanced=False, **changes):
    """Yield three servers with production's gossip timing, and a way to start programs."""
    configure = lambda config: evolve(config, gossip=AgentConfig("any").gossip, **changes)
    async with (
        open_cluster(registry, clients=0, configure=configure) as cluster,
        background_tasks() as nursery,
    ):
        yield cluster, Programs(cluster, nursery, balanced=balanced)
        cluster.heal()


@pytest.fixture
def commands(monkeypatch):
    """Record the name and the arguments of each command that a program or a server sends."""
    sent, do = [], Servers.do

    async def record(self, command, /, *args, **kwargs):
        sent.append((command.__name__, args))
        return await do(self, command, *args, **kwargs)

    monkeypatch.setattr(Servers, "do", record)
    return sent


def pod(number, service=CHECKED):
    return evolve(service, address=f"10.0.1.{number}")


async def healthy(client):
    return [instance.address for instance in (await client.lookup("web")).instances]


@asynccontextmanager
async def unchanged(client):
    """Check that the instances of `web` do not change at any moment of the block."""
    before = await client.lookup("web")
    yield
    after = await client.lookup("web")
    assert before.instances
    assert (before.index, before.instances) == (after.index, after.instances)


async def create_token(cluster, secret):
    rules = 'service "web" { policy = "write" } feature "workers" { policy = "write" }'
    root, policy = cluster.nodes["s1"].with_token("root"), Policy(str(uuid4()), secret, rules)
    await root.do(Tokens.set_policy, policy)
    await root.do(Tokens.set_token, token := Token(str(uuid4()), secret, policies=[policy.id]))
    return token


def server_of(programs):
    """Return the name of the server to which the only program is connected."""
    (name,) = (+programs.connections).elements()
    return name


def another(cluster, name):
    return cluster.nodes[next(other for other in SERVERS if other != name)]


# One connection.


@pytest.mark.parametrize("balanced", [False, True], ids=["list", "balancer"])
async def test_a_provider_needs_one_handshake(autojump_clock, balanced):
    """It has no check, or one that is passing, is critical at first, or has a short TTL."""
    kinds = cycle([[], CHECKED.checks, [TtlCheck(TTL)], [TtlCheck(4)]])
    async with open_site(balanced=balanced) as (cluster, programs):
        for number in range(6):
            await programs.provide(pod(number, evolve(UNCHECKED, checks=next(kinds))))
        await trio.sleep(2 * TTL)
        assert 6 == len(await healthy(cluster.nodes["s1"]))
        assert 6 == programs.handshakes


async def test_names_for_the_servers_cost_no_further_handshake(autojump_clock, monkeypatch):
    async with open_site() as (cluster, programs):
        hosts = {name: parse_address(cluster.nodes[name].address)[0] for name in SERVERS}

        async def resolve(host, port, *_, **__):
            return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (hosts.get(host, host), port))]

        async def dial(address, dial=programs._dial):
            host, port = parse_address(address)
            return await dial(f"{hosts.get(host, host)}:{port}")

        monkeypatch.setattr(trio.socket, "getaddrinfo", resolve)
        monkeypatch.setattr(programs, "_dial", dial)
        monkeypatch.setattr(programs, "_addresses", [f"{name}:8300" for name in SERVERS])
        for number in range(6):
            await programs.provide(pod(number))
        assert 6 == programs.handshakes


async def test_a_provider_learns_of_inherited_maintenance_over_its_connection(
    autojump_clock, caplog
):
    async with open_site() as (cluster, programs):
        first = await programs.provide(CHECKED)
        await cluster.nodes["s1"].maintain(KEY, reason="wrong prices")
        programs.kill(first)
        await programs.provide(CHECKED)
        assert "in maintenance (wrong prices)" in caplog.text
        assert 2 == programs.handshakes


@pytest.mark.parametrize("seconds", [0.001, 0.005, 0.009])
@pytest.mark.parametrize("fault", ["killed", "frozen"])
async def test_a_registration_survives_the_loss_of_its_server_during_the_first_write(
    autojump_clock, fault, seconds
):
    async def fail(name):
        await trio.sleep(seconds)
        programs.lose_machine(name)
        if fault == "killed":
            await cluster.crash(name)
            programs.cut_connections()

    async with (
        open_site() as (cluster, programs),
        programs.connect() as client,
        client.registered(Service("other", address="10.0.0.8")),  # so the next call is the write
        trio.open_nursery() as nursery,
    ):
        name = server_of(programs)
        nursery.start_soon(fail, name)
        async with client.registered(CHECKED):
            assert [CHECKED.address] == await healthy(another(cluster, name))


@asynccontextmanager
async def delaying(monkeypatch, cluster, command):
    """Hold a server's next write of a command back until the block ends, and let it be in doubt."""
    held, do = [], Servers.do

    async def hold_back(self, called, /, *args, **kwargs):
        if called is command and not held:
            held.append(args)
            raise Indeterminate("the server is paused")
        return await do(self, called, *args, **kwargs)

    monkeypatch.setattr(Servers, "do", hold_back)
    yield
    await cluster.nodes["s1"].do(command, *held[0])


async def test_a_late_first_write_does_not_bring_a_stopped_provider_back(
    autojump_clock, monkeypatch
):
    async with open_site() as (cluster, programs), programs.connect() as client:
        async with delaying(monkeypatch, cluster, KeptServices.begin):
            async with client.registered(CHECKED):
                assert [CHECKED.address] == await healthy(client)
            await trio.sleep(60)
        assert [] == await healthy(client)


async def test_a_late_first_write_does_not_undo_a_new_definition(autojump_clock, monkeypatch):
    async with (
        open_site() as (cluster, programs),
        programs.connect() as client,
        AsyncExitStack() as stack,
    ):
        async with delaying(monkeypatch, cluster, KeptServices.begin):
            await stack.enter_async_context(client.registered(CHECKED))
            await client.register(evolve(CHECKED, tags=["new"]))
        assert [("new",)] == [it.service.tags for it in (await client.lookup("web")).instances]


async def test_a_late_status_does_not_undo_a_newer_one(autojump_clock, monkeypatch):
    async with (
        open_site() as (cluster, programs),
        programs.connect() as client,
        client.registered(CHECKED),
    ):
        async with delaying(monkeypatch, cluster, KeptServices.heartbeat):
            await client.heartbeat("web", Status.CRITICAL)
            assert [] == await healthy(client)
            await client.heartbeat("web")
        assert [CHECKED.address] == await healthy(client)


# What a fold may do.


async def test_providers_share_log_entries_and_wake_no_reader(autojump_clock):
    async with open_site() as (cluster, programs):
        for number in range(45):
            await programs.provide(pod(number))
        leader = await cluster.leader()
        first_index = leader.raft.applied_index
        async with unchanged(leader):
            await trio.sleep(12)
        # They have sent about 170 heartbeats, and each server writes twice per second.
        assert leader.raft.applied_index - first_index <= 3 * 2 * 13


@pytest.mark.parametrize("event", ["critical", "explained", "expired", "deregistered", "redefined"])
async def test_a_late_fold_changes_nothing(autojump_clock, commands, event):
    status = Status.CRITICAL if event == "explained" else Status.PASSING
    service = evolve(CHECKED, checks=[TtlCheck(TTL, status=status)])
    async with (
        open_site() as (cluster, programs),
        programs.connect() as client,
        client.registered(service),
    ):
        server = cluster.nodes["s1"]
        await client.heartbeat("web", status)
        ((renewal,),) = dict(commands)["renew_all"]
        match event:
            case "critical":
                await client.heartbeat("web", Status.CRITICAL)
            case "explained":
                renewal = renewal._replace(output="the disk is full")
            case "expired":
                await trio.sleep(TTL + 1)
            case "deregistered":
                await server.deregister(KEY)
            case "redefined":
                await client.register(evolve(service, tags=["new"]))
        before = await server.lookup("web", healthy=False)
        assert [False] == await server.do(KeptServices.renew_all, [renewal])
        after = await server.lookup("web", healthy=False)
        assert (before.index, before.instances) == (after.index, after.instances)


@pytest.mark.parametrize("in_block", [True, False], ids=["registered", "register"])
async def test_all_but_a_renewal_takes_the_ordinary_command(autojump_clock, in_block):
    """Another program changes the status, the instance expires, and then it is deregistered."""
    async with (
        open_site() as (cluster, programs),
        programs.connect() as client,
        AsyncExitStack() as stack,
    ):
        server = cluster.nodes["s1"]
        if in_block:
            await stack.enter_async_context(client.registered(CHECKED))
        else:
            await client.register(CHECKED)
        await client.heartbeat("web", Status.CRITICAL)
        assert [] == await healthy(server)
        await client.heartbeat("web", Status.CRITICAL, "the disk is full")
        (instance,) = (await server.lookup("web", healthy=False)).instances
        assert ["the disk is full"] == [check.output for check in instance.checks]
        await client.heartbeat("web")
        await server.do(KeptServices.heartbeat, KEY, Report(Status.CRITICAL))
        await client.heartbeat("web")
        assert [CHECKED.address] == await healthy(server)
        await trio.sleep(TTL + 1)
        assert [] == await healthy(server)
        await client.heartbeat("web")
        assert [CHECKED.address] == await healthy(server)
        await server.deregister(KEY)
        with pytest.raises(NotRegistered):
            await client.heartbeat("web")


async def test_a_heartbeat_that_waits_for_its_fold_does_not_undo_a_newer_status(autojump_clock):
    async with (
        open_site() as (cluster, programs),
        programs.connect() as client,
        client.registered(CHECKED),
    ):
        await client.heartbeat("web")
        await trio.sleep(0.3)  # the next fold is not due yet
        async with trio.open_nursery() as nursery:
            nursery.start_soon(client.heartbeat, "web")
            await trio.sleep(0.01)
            await client.heartbeat("web", Status.CRITICAL)
        assert [] == await healthy(cluster.nodes["s1"])


async def test_a_heartbeat_that_waits_for_its_fold_does_not_undo_the_exit_of_its_block(
    autojump_clock,
):
    """The task or the thread that sends the heartbeats may be stopped only after the block."""

    async def heartbeat():
        with suppress(NotRegistered):
            await client.heartbeat("web")

    async with open_site() as (cluster, programs), programs.connect() as client:
        async with trio.open_nursery() as nursery, client.registered(CHECKED):
            await client.heartbeat("web")
            await trio.sleep(0.3)  # the next fold is not due yet
            nursery.start_soon(heartbeat)
            await trio.sleep(0.01)
        assert [] == await healthy(cluster.nodes["s1"])


async def test_a_service_expires_although_its_program_renews_another(autojump_clock):
    async with (
        open_site() as (_, programs),
        programs.connect() as client,
        client.registered(CHECKED),
        client.registered(Service("other", address="10.0.0.8")),
    ):
        await client.heartbeat("web")
        await trio.sleep(TTL + 1)
        assert [] == await healthy(client)
        assert (await client.lookup("other")).instances


@define
class CountingServices(KeptServices):
    outputs: tuple[str, ...] = ()

    @quorum.command
    def heartbeat(self, key: str, report: Report, claim: str = "", written_at: int = 0) -> bool:
        self.outputs += (report.output,)
        return KeptServices.heartbeat(self, key, report, claim, written_at)

    def seen(self) -> tuple[str, ...]:
        return self.outputs


@define
class Counting(Registry):
    kept_services: CountingServices = Factory(CountingServices)


async def test_a_subclass_that_overrides_the_heartbeat_sees_each_one(autojump_clock):
    async with (
        open_site(Counting) as (_, programs),
        programs.connect() as client,
        client.registered(CHECKED),
    ):
        for output in "abc":
            await client.heartbeat("web", output=output)
            await trio.sleep(3)
        await client.heartbeat("web", Status.WARNING, "d")
        assert tuple("abcd") == await client.read(CountingServices.seen)


@define
class GuardedServices(KeptServices):
    @needs(Need("operator", WRITE))
    @quorum.command
    def register(
        self,
        service: Service,
        datacenter: str,
        holder: Holder | None,
        report: Report | None,
        process: str = "",
    ) -> int:
        return KeptServices.register(self, service, datacenter, holder, report, process)

    @needs(Need("operator", WRITE))
    @quorum.command
    def heartbeat(self, key: str, report: Report, claim: str = "", written_at: int = 0) -> bool:
        return KeptServices.heartbeat(self, key, report, claim, written_at)


@define
class Guarded(Registry):
    kept_services: GuardedServices = Factory(GuardedServices)


@pytest.mark.parametrize(
    "call",
    [
        (KeptServices.begin, CHECKED, "dc1", Holder("secret")),
        (KeptServices.renew_all, [Renewal(KEY, "", 0, Status.PASSING, "")]),
    ],
    ids=["begin", "renew_all"],
)
async def test_the_needs_of_a_subclass_cannot_be_bypassed(autojump_clock, call):
    async with open_site(Guarded, acl=ACL) as (cluster, programs):
        await create_token(cluster, "web")
        await programs.provide(CHECKED, "root")
        async with programs.connect("web") as client:
            with pytest.raises(Denied):
                await client.do(*call)


async def test_an_output_that_cannot_be_encoded_does_not_end_the_connection(autojump_clock):
    """Python decodes a file name that is not UTF-8 to such a string."""
    async with (
        open_site() as (_, programs),
        programs.connect() as client,
        client.registered(CHECKED),
    ):
        await client.heartbeat("web", Status.CRITICAL, "cannot read a file")
        await client.heartbeat("web", Status.CRITICAL, "cannot read \udcff")
        await client.heartbeat("web")
        assert [CHECKED.address] == await healthy(client)


async def test_a_server_holds_a_limited_number_of_renewals(autojump_clock, monkeypatch):
    """Those of a caller that has given up count until they are written."""
    monkeypatch.setattr("catalog._agent.relay.RENEWALS_MAX", 2)
    monkeypatch.setattr("catalog._agent.relay.PENDING_RENEWALS_MAX", 3)
    async with open_site() as (cluster, programs):
        await programs.provide(evolve(CHECKED, checks=[TtlCheck(60, status=Status.PASSING)]))
        server, renewal = cluster.nodes["s1"], Renewal(KEY, "", 0, Status.PASSING, "")

        async def renew(count):
            renewed, _ = await server.call(Relay.renew, [renewal] * count, [], 1.0)
            return renewed

        assert [False] * 3 == await renew(3)
        assert [True] * 2 == await renew(2)
        with trio.move_on_after(0.01):
            await renew(2)
        assert [False] * 2 == await renew(2)
        await trio.sleep(1)
        assert [True] * 2 == await renew(2)


async def test_a_revoked_token_ends_only_its_own_instances_and_rows(autojump_clock):
    async with open_site(Both, acl=ACL) as (cluster, programs), AsyncExitStack() as stack:
        root, clients = cluster.nodes["s1"].with_token("root"), []
        revoked, _ = [await create_token(cluster, secret) for secret in "ab"]
        for number, secret in enumerate("abab"):
            clients.append(client := await programs.provide(pod(number), secret))
            await stack.enter_async_context(client.keep(Workers.offer, str(number)))
        await trio.sleep(2 * TTL)
        assert (4, 4) == (len(await healthy(root)), programs.connections.total())
        await root.do(Tokens.delete_token, revoked.accessor)
        with pytest.raises(Denied):
            await clients[0].heartbeat("web")
        await trio.sleep(TTL + 1)
        assert [pod(1).address, pod(3).address] == await healthy(root)
        assert ["1", "3"] == await root.read(Workers.names)


async def test_a_denied_provider_stays_out_of_the_fold_of_its_token(autojump_clock, commands):
    """It would send all the others to the ordinary command, for as long as it runs."""
    async with open_site(acl=ACL) as (cluster, programs):
        (policy_id,) = (await create_token(cluster, "shared")).policies
        await programs.provide(CHECKED, "shared")
        policy = Policy(policy_id, "shared", 'service "other" { policy = "write" }')
        await cluster.nodes["s1"].with_token("root").do(Tokens.set_policy, policy)
        await trio.sleep(TTL)
        commands.clear()
        await trio.sleep(TTL)
        assert "heartbeat" in dict(commands)
        assert "renew_all" not in dict(commands)


async def test_servers_that_cannot_relay_get_the_ordinary_commands(autojump_clock, monkeypatch):
    """Like those of 0.11, they do not offer these methods."""
    async with open_site(Both) as (cluster, programs):
        for agent in cluster.nodes.values():
            for method in (Relay.begin, Relay.report, Relay.renew):
                monkeypatch.delitem(agent.node.offers.by_name, method.__qualname__)
        client = await programs.provide(evolve(CHECKED, checks=[TtlCheck(TTL)]))
        async with client.keep(Workers.offer, "w1"):
            await trio.sleep(2 * TTL)
            assert [CHECKED.address] == await healthy(client)
            assert ["w1"] == await client.read(Workers.names)


# Several services and rows.


async def test_the_rows_of_a_custom_registry_are_folded(autojump_clock, commands):
    async with open_site(Workers) as (cluster, programs), AsyncExitStack() as stack:
        rows = []
        for number in range(6):
            client = await stack.enter_async_context(programs.connect())
            rows.append(await stack.enter_async_context(client.keep(Workers.offer, str(number))))
        await trio.sleep(2 * TTL)
        assert "renew" not in dict(commands)
        assert 6 == programs.connections.total()
        assert 6 == len(await cluster.nodes["s1"].read(Workers.names))
        assert not any(row.lost for row in rows)


@pytest.fixture
def requests(monkeypatch):
    """Record the numbers of claims and of holds in each request for a renewal."""
    sizes, fold = [], Relay._fold

    async def record(self, token, claims, holders, max_delay):
        sizes.append((len(claims), len(holders)))
        return await fold(self, token, claims, holders, max_delay)

    monkeypatch.setattr(Relay, "_fold", record)
    return sizes


async def test_a_program_renews_its_blocks_and_rows_together(autojump_clock, requests):
    """They have begun at different times."""
    async with (
        open_site(Both) as (_, programs),
        programs.connect() as client,
        AsyncExitStack() as stack,
    ):
        for number in range(4):
            await stack.enter_async_context(client.registered(pod(number, UNCHECKED)))
            await trio.sleep(0.4)
            await stack.enter_async_context(client.keep(Workers.offer, str(number)))
            await trio.sleep(0.5)
        await trio.sleep(2 * TTL)
        assert [(4, 4)] * 3 == requests[-3:]


async def test_concurrent_heartbeats_share_a_request_and_a_loop_waits_for_no_tick(
    autojump_clock, requests
):
    services = [evolve(CHECKED, id=f"web-{number}", port=number + 1) for number in range(40)]
    async with (
        open_site() as (cluster, programs),
        programs.connect() as client,
        AsyncExitStack() as stack,
    ):
        for service in services:
            await stack.enter_async_context(client.registered(service))
        async with trio.open_nursery() as nursery:
            for service in services:
                nursery.start_soon(client.heartbeat, service.id)
        assert [(40, 0)] == requests
        async with unchanged(cluster.nodes["s1"]):  # 40 ticks would be two TTLs
            for _ in range(3):
                await trio.sleep(3)
                for service in services:
                    await client.heartbeat(service.id)
        assert 1 == programs.handshakes


# Faults.


@pytest.mark.long
@pytest.mark.parametrize("balanced", [False, True], ids=["list", "balancer"])
@pytest.mark.parametrize("role", ["leader", "follower"])
@pytest.mark.parametrize("fault", ["killed", "frozen", "isolated"])
async def test_providers_and_rows_leave_a_failed_server_in_time(
    autojump_clock, commands, fault, role, balanced
):
    async with open_site(Both, balanced=balanced) as (cluster, programs), AsyncExitStack() as stack:
        for number in range(6):
            client = await programs.provide(pod(number, (CHECKED, UNCHECKED)[number % 2]))
            await stack.enter_async_context(client.keep(Workers.offer, str(number)))
        await trio.sleep(2 * TTL)
        leader = await cluster.leader()
        name = leader.name if role == "leader" else another(cluster, leader.name).name
        assert programs.connections[name]
        commands.clear()
        async with unchanged(another(cluster, name)):
            if fault == "killed":
                await cluster.crash(name)
            else:
                (programs.lose_machine if fault == "frozen" else programs.isolate)(name)
            await trio.sleep(3 * TTL)
        assert 6 == len(await another(cluster, name).read(Workers.names))
        assert not {"heartbeat", "register", "renew", "offer"} & dict(commands).keys()


async def test_a_provider_leaves_a_server_that_hears_its_leader_but_cannot_reach_it(autojump_clock):
    async with open_site() as (cluster, programs):
        await programs.provide(CHECKED)
        await trio.sleep(TTL)
        name = server_of(programs)
        async with unchanged(another(cluster, name)):
            cluster.partition(name, one_way=True)
            cluster._network._cuts.remove((name, "programs"))
            await trio.sleep(3 * TTL)


async def test_an_exclusive_row_with_a_short_ttl_outlasts_an_isolated_follower(autojump_clock):
    async with open_site(Workers) as (cluster, programs), AsyncExitStack() as stack:
        rows = []
        for name in "abcdef":
            client = await stack.enter_async_context(programs.connect())
            block = client.keep(Workers.offer_briefly, name, exclusive=True)
            rows.append(await stack.enter_async_context(block))
        await trio.sleep(1)
        leader = await cluster.leader()
        followers = [name for name in SERVERS if name != leader.name]
        programs.isolate(max(followers, key=programs.connections.__getitem__))
        await trio.sleep(5)
        assert not any(row.lost for row in rows)


@pytest.mark.parametrize("role", ["leader", "follower"])
async def test_an_isolated_server_acknowledges_no_renewal(autojump_clock, role):
    """The program can reach no other server."""
    async with open_site() as (cluster, programs):
        leader = await cluster.leader()
        name = leader.name if role == "leader" else another(cluster, leader.name).name
        programs._addresses = [cluster.nodes[name].address]
        async with programs.connect() as client, client.registered(CHECKED):
            await client.heartbeat("web")
            programs.isolate(name)
            cluster._network._cuts |= {("programs", it) for it in SERVERS if it != name}
            for _ in range(2):
                with pytest.raises((Unavailable, Indeterminate)):
                    await client.heartbeat("web")
            cluster.heal()


@pytest.mark.long
async def test_a_slow_cluster_gets_no_more_connections_and_fewer_entries(autojump_clock):
    """Each commit takes at least 1.5 s."""
    raft = evolve(AgentConfig("any").raft, heartbeat=0.5, election_timeout=5.0)
    async with open_site(raft=raft) as (cluster, programs):
        leader = await cluster.leader()

        async def count_entries():
            first_index = leader.raft.applied_index
            await trio.sleep(3 * TTL)
            return leader.raft.applied_index - first_index

        for number in range(30):
            await programs.provide(pod(number))
            await trio.sleep(0.1)
        async with unchanged(leader):
            usual = await count_entries()
            cluster._network.raft.delay = 0.75
            assert await count_entries() < usual
            cluster._network.raft.delay = 0.002
        assert 30 == programs.handshakes


@pytest.mark.long
async def test_providers_do_not_keep_dialing_servers_that_have_no_leader(autojump_clock):
    async with open_site() as (cluster, programs):
        for number in range(6):
            await programs.provide(pod(number))
        async with unchanged(cluster.nodes["s1"]):
            for name in SERVERS:
                programs.isolate(name)
            await trio.sleep(120)
            assert programs.handshakes <= 6 * 12
            cluster.heal()
            await trio.sleep(IDLE_SECONDS)
        assert 6 == programs.connections.total()

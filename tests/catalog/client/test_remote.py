"""A client that is no member keeps track of the servers."""

import subprocess
import sys
from contextlib import AsyncExitStack
from unittest.mock import Mock

import pytest
import trio
from attrs import evolve

from catalog import Consistency, NoServers, Service
from catalog._agent.local.registrar import Registrar
from catalog._client.remote import WATCH_SECONDS, RemoteAgent
from catalog._cluster.rpc.connections import Connections
from catalog._registry.keys.part import Keys
from catalog.errors import Denied
from catalog.operator import AgentStatus, Operator
from catalog.testing import open_cluster
from tests.catalog.jobs import Jobs


async def test_a_new_client_asks_its_first_questions_in_one_round_trip(autojump_clock, monkeypatch):
    """It asks for the servers, and whether its only address is one of them."""
    send, asked_at = Connections.send, []

    async def send_slowly(connections, address, call):
        asked_at.append(trio.current_time())
        await trio.sleep(0.1)
        return await send(connections, address, call)

    async with open_cluster(Jobs, servers=1, clients=0) as cluster:
        monkeypatch.setattr(Connections, "send", send_slowly)
        async with cluster.connect("s1"):
            first, second = asked_at
    assert first == second


async def test_the_error_of_a_first_question_is_not_in_a_group(autojump_clock, monkeypatch):
    """The caller of `connect` can catch it by its class."""
    async with open_cluster(Jobs, servers=1, clients=0) as cluster:
        monkeypatch.setattr(Connections, "send", Mock(side_effect=Denied("no")))
        with pytest.raises(Denied):
            async with cluster.connect("s1"):
                pass


@pytest.mark.long
async def test_a_client_survives_the_replacement_of_all_its_initial_servers(autojump_clock):
    """They are replaced one at a time, first the one whose address it was given."""
    async with open_cluster(Jobs, clients=0) as cluster, cluster.connect("s1") as client:
        for old, new in (("s1", "s4"), ("s2", "s5"), ("s3", "s6")):
            await cluster.start(new)
            await trio.sleep(1.5 * WATCH_SECONDS)
            await cluster.nodes[old].leave()

        assert 1 == await client.do(Jobs.add)
        assert {"s4", "s5", "s6"} == {
            peer.name for peer in (await client.call(Operator.peers)).peers
        }


@pytest.mark.long
async def test_clients_spread_over_their_addresses(autojump_clock):
    """Their calls about one agent all go to the first, and to the next once that is lost."""
    names = ("c1", "c2", "c3")

    async def home_of(client):
        return (await client.call(AgentStatus.inspect)).info.name

    async with open_cluster(Jobs, servers=1, clients=3) as cluster, AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(cluster.connect(*names)) for _ in range(20)]
        assert {(await client.info())["name"] for client in clients} == {*names}
        assert {await home_of(client) for client in clients} == {"c1"}

        await cluster.crash("c1")
        assert await home_of(clients[0]) == "c2"


@pytest.mark.long
@pytest.mark.parametrize("given", [("c1",), ("c1", "c2")])
async def test_an_idle_client_stays_quiet_after_a_loss(autojump_clock, monkeypatch, given):
    """It backs off, whether or not it was given other addresses."""
    async with (
        open_cluster(Jobs, servers=1, clients=2) as cluster,
        cluster.connect(*given) as client,
    ):
        await cluster.crash("c1")
        await trio.sleep(2 * WATCH_SECONDS)
        assert isinstance(client._access, RemoteAgent)
        connections = client._access._connections
        send = Mock(wraps=connections.send_to_any)
        monkeypatch.setattr(connections, "send_to_any", send)
        await trio.sleep(4 * WATCH_SECONDS)

    assert 0 < send.call_count <= 16


@pytest.mark.long
async def test_subscribers_report_an_outage_despite_a_long_hold_timeout(autojump_clock):
    """Once its client is closed, the watch raises instead of waiting for ever."""
    async with open_cluster(servers=1, clients=0) as cluster:
        await cluster.nodes["s1"].register(Service("web"))
        async with (
            cluster.connect("s1", timeout=3600) as client,
            client.subscribe("web") as web,
            trio.open_nursery() as readers,
        ):
            watch = client.watch(Keys.get, "key")
            await anext(watch)
            await anext(web)
            readers.start_soon(anext, watch)
            await cluster.crash("s1")
            await trio.sleep(10)
            assert (False, False) == (watch.connected, web.connected)
            readers.cancel_scope.cancel()
        with pytest.raises(NoServers, match="closed"):
            await anext(watch)


def test_a_client_does_not_import_the_code_of_a_server():
    """It would take time and memory in each worker of a web server."""
    code = "import sys; from catalog import connect; print('quorum._server.server' in sys.modules)"

    assert "False" == subprocess.check_output([sys.executable, "-c", code], text=True).strip()


async def test_a_blocking_query_for_a_local_service_gets_its_full_wait(autojump_clock):
    """No timeout of the connection ends it earlier."""
    async with open_cluster(servers=1, clients=0) as cluster, cluster.connect("s1") as client:
        await client.register(Service("web"))
        web, begun = await client.call(Registrar.service, "web"), trio.current_time()
        assert web == await client.call(Registrar.service, "web", web, wait=20.0)
        assert 20 <= trio.current_time() - begun < 21


async def test_the_server_is_chosen_again_after_a_while(autojump_clock):
    """A client returns to its first choice, so a restarted agent gets its share again."""
    async with (
        open_cluster(Jobs, servers=1, clients=2) as cluster,
        cluster.connect("c1", "c2") as client,
    ):
        first = (await client.info())["name"]
        await cluster.crash(first)
        await trio.sleep(2 * WATCH_SECONDS)
        assert first != (await client.info())["name"]
        await cluster.start(first)
        await trio.sleep(2 * WATCH_SECONDS)
        assert first == (await client.info())["name"]


@pytest.mark.long
async def test_a_long_hold_timeout_does_not_pin_a_service_to_a_dead_server(autojump_clock):
    """Programs choose it to outlast an outage of all servers, and here two of them answer."""
    async with (
        open_cluster(clients=0) as cluster,
        cluster.connect("s1", "s2", "s3", timeout=60) as client,
        client.registered(Service("web", address="10.0.0.7")),
    ):
        await cluster.crash("s1")
        await trio.sleep(30)

        assert ["10.0.0.7"] == [row.address for row in (await client.lookup("web")).instances]


async def nodes_of(cluster, service):
    """Return the names of the nodes at which a service is healthy."""
    return [
        instance.node.name for instance in (await cluster.nodes["s1"].lookup(service)).instances
    ]


async def test_a_service_without_an_address_waits_for_its_own_agent(autojump_clock):
    """The fallback agent would list it at the address of another machine."""
    async with (
        open_cluster(servers=1, clients=2) as cluster,
        cluster.connect("c1", "c2") as provider,
        provider.registered(Service("web", port=8080)),
    ):
        await cluster.crash("c1")
        await trio.sleep(25)
        assert [] == await nodes_of(cluster, "web")
        await cluster.start("c1")
        await trio.sleep(15)
        assert ["c1"] == await nodes_of(cluster, "web")


@pytest.mark.parametrize("address", ["", "10.0.0.7"])
async def test_a_service_does_not_register_at_a_fallback_agent(autojump_clock, address):
    """That agent lacks its maintenance, and may be on another machine. The error says why."""
    web = Service("web", address=address, port=8080)
    async with open_cluster(servers=1, clients=2) as cluster:
        await cluster.crash("c1")
        async with cluster.connect("c1", "c2") as provider:
            with pytest.raises(NoServers, match="services belong to the first agent"):
                await provider.register(web)
            assert [] == await nodes_of(cluster, "web")

            await cluster.start("c1")
            await provider.register(web)
            assert ["c1"] == await nodes_of(cluster, "web")


async def test_maintenance_survives_a_restart_of_the_first_agent(autojump_clock, tmp_path):
    """The provider also lists a server, which would know nothing of the maintenance."""
    with_disk = lambda config: config if config.server else evolve(config, data_dir=tmp_path)
    async with (
        open_cluster(servers=1, configure=with_disk) as cluster,
        cluster.connect("c1", "s1") as provider,
        provider.registered(Service("web", address="10.0.0.7")),
    ):
        await cluster.nodes["c1"].maintain("web")
        await cluster.crash("c1")
        await trio.sleep(20)
        assert [] == await nodes_of(cluster, "web")
        await cluster.start("c1")
        await trio.sleep(20)
        assert [] == await nodes_of(cluster, "web")
        await provider.maintain("web", enable=False)
        assert ["c1"] == await nodes_of(cluster, "web")


@pytest.mark.long
async def test_stale_readers_leave_an_isolated_server(autojump_clock):
    """The programs still reach it. Keys come from any server, and lookups from a given agent."""
    names, stale = ("s1", "s2", "s3"), Consistency.STALE

    async def read(program):
        web = await program.lookup("web", consistency=stale)
        return (await program.get("colour", consistency=stale)).value, len(web.instances)

    async with open_cluster(clients=0) as cluster, AsyncExitStack() as stack:
        leader = await cluster.leader()
        await leader.put("colour", b"red")
        await cluster.settle()
        programs = [await stack.enter_async_context(cluster.connect(*names)) for _ in range(9)]
        assert {(b"red", 0)} == {await read(program) for program in programs}

        cluster.partition(min({*names} - {leader.name}))
        await leader.put("colour", b"green")
        await leader.register(Service("web"))
        for _ in range(10):
            await trio.sleep(2)
            seen = {await read(program) for program in programs}

        assert {(b"green", 1)} == seen
        cluster.heal()


@pytest.mark.long
@pytest.mark.parametrize("kind", ["s", "c"], ids=["server", "client agent"])
async def test_subscribers_leave_an_isolated_agent(autojump_clock, kind):
    """The programs still reach it, and make no other calls."""
    async with open_cluster(clients=2) as cluster, AsyncExitStack() as stack:
        leader = await cluster.leader()
        await leader.register(Service("web", "web-1"))
        await cluster.settle()
        names = [name for name in cluster.nodes if name[0] == kind and name != leader.name]
        subscriptions = []
        for given in (names, names[::-1]) * 3:
            program = await stack.enter_async_context(cluster.connect(*given))
            subscriptions.append(await stack.enter_async_context(program.subscribe("web")))
        await trio.sleep(2)

        cluster.partition(names[0])
        await leader.register(Service("web", "web-2"))
        await trio.sleep(8)
        assert not all(subscription.connected for subscription in subscriptions)
        await trio.sleep(30)

        assert {(True, 2)} == {
            (subscription.connected, len(subscription.view.instances))
            for subscription in subscriptions
        }
        cluster.heal()

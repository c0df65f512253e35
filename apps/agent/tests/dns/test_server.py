"""The DNS server on loopback ports, with dnspython as the client."""

from __future__ import annotations

from contextlib import AsyncExitStack
from functools import partial
from ipaddress import ip_address
from uuid import uuid4

import dns.asyncquery
import dns.flags
import dns.message
import pytest
import trio
from attrs import evolve
from dns.rcode import Rcode
from dns.rdatatype import RdataType

import catalog_agent.dns.server
import catalog_agent.dns.upstreams
from catalog._cluster.config.agent import AgentConfig
from catalog._registry.services.checks import Status, TtlCheck
from catalog._registry.services.part import Services
from catalog._registry.services.values import Node, Service, Weights
from catalog.errors import StartError
from catalog_agent.dns.names import QueryName
from catalog_agent.dns.resolve import Resolver
from catalog_agent.dns.server import serve_dns
from catalog_agent.dns.settings import DnsSettings
from catalog_agent.features.queries import (
    PreparedQuery,
    Queries,
    QueryService,
)
from catalog_agent.registry import open_agent
from catalog_agent.system import IP_PKTINFO
from quorum import Config


@pytest.fixture
async def agent(eventually):
    """A server that is the leader, and has registered itself."""
    config = AgentConfig(
        "n1",
        server=True,
        bind="127.0.0.1:0",
        bootstrap_expect=1,
        raft=Config(heartbeat=0.02, election_timeout=0.15, disk_grace=2.0),
    )
    async with open_agent(config) as agent:

        async def is_registered() -> bool:
            return bool((await agent.lookup("consul")).instances)

        await agent.wait_leader()
        await eventually(is_registered)
        yield agent


@pytest.fixture
async def serve(agent, nursery):
    """Start a DNS server for it, with settings."""

    async def serve(**settings):
        start = partial(serve_dns, datacenter="dc1", settings=DnsSettings(**settings))
        return await nursery.start(start, agent, "127.0.0.1:0")

    return serve


async def ask(address, name: str, kind: str, *, tcp: bool = False, **more) -> dns.message.Message:
    """Send a query, and return the response."""
    query = dns.message.make_query(name, kind, **more)
    send = dns.asyncquery.tcp if tcp else dns.asyncquery.udp
    host, port = address
    return await send(query, host, port=port, timeout=30)


def texts(reply: dns.message.Message) -> list[str]:
    """Return the answers, sorted."""
    return sorted(str(record) for rrset in reply.answer for record in rrset)


def instance(number: int, status: Status = Status.PASSING, **more) -> Service:
    """Return an instance of the service web with an address of its own."""
    check = TtlCheck(60, status=status)
    return Service(
        "web", f"web{number}", address=f"10.0.0.{number}", port=80, checks=(check,), **more
    )


async def test_instances_are_found_by_name_and_tag(agent, serve):
    """Names may have any case, a data centre, or the notation of RFC 2782."""
    address = await serve()
    await agent.register(instance(1, tags=("Blue",)))
    await agent.register(instance(2))

    for name in (
        "web.service.consul",
        "WEB.Service.dc1.Consul",
        "web.service.dc1.dc.consul",
        "_web._tcp.service.consul",
    ):
        assert ["10.0.0.1", "10.0.0.2"] == texts(await ask(address, name, "A"))
    for name in ("blue.web.service.consul", "_web._blue.service.consul"):
        assert ["10.0.0.1"] == texts(await ask(address, name, "A"))


async def test_names_with_capitals_are_found_in_any_case(agent, serve):
    """Services and nodes may be registered as `Shop` and `DESKTOP-7`."""
    address = await serve()
    await agent.register(Service("Shop", address="10.0.0.1"))
    await agent.do(Services.register_node, Node("DESKTOP-7", "10.0.0.7"))

    for name in ("shop", "Shop", "sHOP"):
        assert ["10.0.0.1"] == texts(await ask(address, f"{name}.service.consul", "A"))
    for name in ("desktop-7", "DESKTOP-7", "Desktop-7"):
        assert ["10.0.0.7"] == texts(await ask(address, f"{name}.node.consul", "A"))
    assert Rcode.NXDOMAIN == (await ask(address, "desktop-8.node.consul", "A")).rcode()


async def test_critical_and_terminating_instances_are_left_out(agent, serve):
    """Instances with a warning stay, unless `only_passing` is set."""
    await agent.register(instance(1))
    await agent.register(instance(2, Status.WARNING))
    await agent.register(instance(3, Status.CRITICAL))
    await agent.register(evolve(instance(4), terminating=True))

    found = texts(await ask(await serve(), "web.service.consul", "A"))
    assert ["10.0.0.1", "10.0.0.2"] == found
    strict = await serve(only_passing=True)
    assert ["10.0.0.1"] == texts(await ask(strict, "web.service.consul", "A"))


async def test_srv_has_one_record_for_a_port_and_no_weight_for_a_critical_instance(agent, serve):
    """Consul 1.7.3 does the same, but chooses among the weights of one port at random."""
    for weight in (1, 5, 3):
        await agent.register(Service("web", f"w{weight}", port=90, weights=Weights(weight, 1)))
    await agent.register(instance(1, Status.CRITICAL))
    ignoring = QueryService("web", ignore_check_ids=("service:web1",))
    await agent.do(Queries.set, PreparedQuery(str(uuid4()), ignoring, name="all"))

    reply = await ask(await serve(), "all.query.consul", "SRV")
    assert ["1 0 80 0a000001.addr.dc1.consul.", "1 5 90 n1.node.dc1.consul."] == texts(reply)


async def test_srv_has_weights_and_addresses(agent, serve):
    """The weight depends on the status."""
    address = await serve(service_ttl=5)
    weights = Weights(passing=7, warning=2)
    await agent.register(instance(1, weights=weights))
    await agent.register(instance(2, Status.WARNING, weights=weights))
    await agent.register(Service("api", port=90))

    reply = await ask(address, "web.service.consul", "SRV")
    assert [
        "1 2 80 0a000002.addr.dc1.consul.",
        "1 7 80 0a000001.addr.dc1.consul.",
    ] == texts(reply)
    assert {5} == {rrset.ttl for rrset in reply.answer}
    assert {"10.0.0.1", "10.0.0.2"} == {str(rrset[0]) for rrset in reply.additional}
    assert ["1 1 90 n1.node.dc1.consul."] == texts(await ask(address, "api.service.consul", "SRV"))
    assert ["10.0.0.1"] == texts(await ask(address, "0a000001.addr.dc1.consul", "A"))


async def test_nodes_and_servers_are_found(serve):
    """Nodes have names and reverse names; the servers are the zone's name servers."""
    address = await serve()

    assert ["127.0.0.1"] == texts(await ask(address, "n1.node.consul", "A"))
    assert ["n1.node.dc1.consul."] == texts(await ask(address, "consul", "NS"))
    assert [] == texts(await ask(address, "n1.node.consul", "AAAA"))
    reverse = ip_address("127.0.0.1").reverse_pointer
    assert ["n1.node.dc1.consul."] == texts(await ask(address, reverse, "PTR"))
    soa = await ask(address, "consul", "SOA")
    assert soa.answer[0][0].refresh == 3600


async def test_a_missing_name_is_nxdomain_and_a_missing_type_nodata(agent, serve):
    """Both responses have an SOA record. Names of other domains are refused."""
    address = await serve(alt_domain="sd.local")
    await agent.register(instance(1))

    for name, kind, code in (
        ("none.service.consul", "A", Rcode.NXDOMAIN),
        ("red.web.service.consul", "A", Rcode.NXDOMAIN),
        ("none.node.consul", "A", Rcode.NXDOMAIN),
        ("none.query.consul", "A", Rcode.NXDOMAIN),
        ("web.service.dc2.consul", "A", Rcode.NXDOMAIN),
        ("a b.service.consul", "A", Rcode.NXDOMAIN),
        ("web.service.consul", "MX", Rcode.NOERROR),
        ("web.service.sd.local", "MX", Rcode.NOERROR),
        ("service.consul", "A", Rcode.NOERROR),
    ):
        reply = await ask(address, name, kind)
        assert code == reply.rcode(), name
        assert RdataType.SOA == reply.authority[0].rdtype, name
        assert [] == reply.answer
    assert Rcode.REFUSED == (await ask(address, "example.org", "A")).rcode()


async def test_prepared_queries_have_dns_names(agent, serve):
    """They have their own TTL, and a name in the notation of RFC 2782."""
    address = await serve()
    await agent.register(instance(1))
    await agent.do(Queries.set, PreparedQuery("q1", QueryService("web"), name="near", dns_ttl=9))

    for name in ("near.query.consul", "_near._tcp.query.consul", "near.query.dc1.dc.consul"):
        reply = await ask(address, name, "A")
        assert ["10.0.0.1"] == texts(reply)
        assert 9 == reply.answer[0].ttl


async def test_a_large_answer_is_truncated_and_complete_by_tcp(agent, serve):
    """The flag TC tells the client to ask again; EDNS allows larger datagrams."""
    address = await serve()
    for number in range(1, 61):
        await agent.register(instance(number))

    cut = await ask(address, "web.service.consul", "A")
    assert cut.flags & dns.flags.TC
    assert 20 < len(texts(cut)) < 60
    roomy = await ask(address, "web.service.consul", "A", use_edns=0, payload=4096)
    whole = await ask(address, "web.service.consul", "A", tcp=True)
    for reply in (roomy, whole):
        assert not reply.flags & dns.flags.TC
        assert 60 == len(texts(reply))


async def test_recursors_resolve_names_of_other_domains(agent, serve):
    """If one does not respond, the next is asked; if none does, the response is SERVFAIL."""
    await agent.register(instance(1))
    other = await serve(domain="elsewhere")
    upstream = f"127.0.0.1:{other[1]}"
    address = await serve(recursors=("127.0.0.1:1", upstream), recursor_timeout=0.3)

    reply = await ask(address, "web.service.elsewhere", "A")
    assert ["10.0.0.1"] == texts(reply)
    assert reply.flags & dns.flags.RA
    dead = await serve(recursors=("127.0.0.1:1",), recursor_timeout=0.2)
    assert Rcode.SERVFAIL == (await ask(dead, "example.org", "A")).rcode()


async def test_an_alias_comes_with_the_records_of_its_target(agent, serve):
    """The target may be in another domain. Aliases of each other do not loop forever."""
    await agent.register(instance(1))
    other = await serve(domain="elsewhere")
    address = await serve(recursors=(f"127.0.0.1:{other[1]}",))
    for name, host in (
        ("theirs", "web.service.elsewhere"),
        ("ours", "theirs.service.consul"),
        ("round", "circle.service.consul"),
        ("circle", "round.service.consul"),
    ):
        await agent.register(Service(name, address=host))

    for name, chain in (("theirs", 1), ("ours", 2)):
        reply = await ask(address, f"{name}.service.consul", "A")
        assert "10.0.0.1" in texts(reply)
        assert chain + 1 == len(reply.answer)
    assert 2 == len((await ask(address, "round.service.consul", "A")).answer)


@pytest.fixture
def _silent_dc2(monkeypatch):
    """Lookups in dc2 never end, nor do the prepared queries that fail over to it."""
    at, find = Resolver.at, Resolver.find

    async def hang_at(resolver, datacenter):
        if datacenter == "dc2":
            await trio.sleep_forever()
        return await at(resolver, datacenter)

    async def hang_find(resolver, asked, kind, **more):
        if isinstance(asked, QueryName) and asked.name.startswith("far"):
            await trio.sleep_forever()
        return await find(resolver, asked, kind, **more)

    monkeypatch.setattr(Resolver, "at", hang_at)
    monkeypatch.setattr(Resolver, "find", hang_find)


@pytest.mark.usefixtures("_silent_dc2")
@pytest.mark.parametrize(
    "name",
    [
        "web.service.dc2.consul",
        "web{}.service.dc2.consul",
        "far{}.query.consul",
        "host{}.example.org",
        "alias.service.consul",
        "{}.2.0.192.in-addr.arpa",
    ],
)
async def test_local_names_are_resolved_while_an_upstream_is_silent(
    agent, serve, monkeypatch, name
):
    """Nor does that upstream starve another one, such as a prepared query that stays local."""
    limit = 8
    monkeypatch.setattr(catalog_agent.dns.server, "QUERIES_MAX", limit)
    monkeypatch.setattr(catalog_agent.dns.server, "REMOTE_SECONDS_MAX", 600)
    monkeypatch.setattr(catalog_agent.dns.upstreams, "UPSTREAM_LOOKUPS_MAX", limit)
    await agent.register(instance(1))
    await agent.register(Service("alias", address="db.example.org"))
    udp = partial(trio.socket.socket, type=trio.socket.SOCK_DGRAM)
    with udp() as recursor, udp() as flooder:
        await recursor.bind(("127.0.0.1", 0))
        recursors = (f"127.0.0.1:{recursor.getsockname()[1]}",)
        address = await serve(recursors=recursors, recursor_timeout=60)
        for number in range(4 * limit):
            query = dns.message.make_query(name.format(number), "A")
            for _ in range(2):
                await flooder.sendto(query.to_wire(), address)
            assert ["10.0.0.1"] == texts(await ask(address, "web.service.consul", "A"))
        assert not texts(await ask(address, "near.query.consul", "A"))


@pytest.mark.usefixtures("_silent_dc2")
async def test_connections_that_wait_for_an_upstream_leave_room_for_others(serve, monkeypatch):
    monkeypatch.setattr(catalog_agent.dns.server, "CONNECTIONS_MAX", 4)
    monkeypatch.setattr(catalog_agent.dns.server, "REMOTE_SECONDS_MAX", 600)
    address = await serve()
    query = dns.message.make_query("web.service.dc2.consul", "A").to_wire(prepend_length=True)
    async with AsyncExitStack() as stack:
        for _ in range(8):
            stream = await stack.enter_async_context(await trio.open_tcp_stream(*address))
            await stream.send_all(query)
            assert ["127.0.0.1"] == texts(await ask(address, "n1.node.consul", "A", tcp=True))


async def test_invalid_data_does_not_stop_the_server(serve):
    """Valid queries get their responses, by UDP and TCP."""
    address = await serve()
    with trio.socket.socket(type=trio.socket.SOCK_DGRAM) as datagrams:
        for data in (b"", b"x", bytes(12), bytes(range(200)), b"\xff" * 600):
            await datagrams.sendto(data, address)
    for data in (b"\x00", b"\x00\x05hello", b"\xff\xff" + bytes(100), b"\x00\x00"):
        async with await trio.open_tcp_stream(*address) as stream:
            await stream.send_all(data)

    assert ["127.0.0.1"] == texts(await ask(address, "n1.node.consul", "A"))
    assert ["127.0.0.1"] == texts(await ask(address, "n1.node.consul", "A", tcp=True))


async def test_idle_connections_are_closed_and_limited(serve, monkeypatch):
    """A connection above the limit is closed immediately."""
    monkeypatch.setattr(catalog_agent.dns.server, "IDLE_SECONDS", 0.5)
    monkeypatch.setattr(catalog_agent.dns.server, "CONNECTIONS_MAX", 2)
    address = await serve()
    streams = [await trio.open_tcp_stream(*address) for _ in range(2)]
    await trio.sleep(0.1)
    async with await trio.open_tcp_stream(*address) as third:
        with trio.fail_after(0.3):
            assert b"" == await third.receive_some()
    for stream in streams:
        with trio.fail_after(5):
            assert b"" == await stream.receive_some()
        await stream.aclose()


async def test_a_port_in_use_is_an_error_with_the_address(agent, serve):
    """The server does not start."""
    _, port = await serve()

    with pytest.raises(StartError, match=str(port)):
        await serve_dns(agent, f"127.0.0.1:{port}", datacenter="dc1")


async def test_a_client_always_gets_the_same_selection_of_a_large_service(agent, serve):
    """HAProxy treats a server that is missing from one response as failed."""
    address = await serve()
    for number in range(1, 61):
        await agent.register(instance(number))

    first = await ask(address, "_web._tcp.service.consul", "SRV")
    for _ in range(5):
        again = await ask(address, "_web._tcp.service.consul", "SRV")
        assert texts(first) == texts(again)
    assert {record.target for record in first.answer[0]} == {
        rrset.name for rrset in first.additional
    }

    await agent.deregister("web1")
    await agent.register(evolve(instance(61)))
    changed = await ask(address, "_web._tcp.service.consul", "SRV")
    assert len(set(texts(first)) & set(texts(changed))) >= len(texts(first)) - 2


@pytest.mark.parametrize(("bind", "host"), [("[::]:0", "127.0.0.1"), ("0.0.0.0:0", "127.0.0.2")])
@pytest.mark.skipif(IP_PKTINFO is None, reason="only Linux reports the address that was asked")
async def test_a_response_comes_from_the_address_that_was_asked(agent, nursery, bind, host):
    """A client that uses a connected socket does not receive any other."""
    _, port = await nursery.start(partial(serve_dns, datacenter="dc1"), agent, bind)

    for tcp in (False, True):
        assert ["127.0.0.1"] == texts(await ask((host, port), "n1.node.consul", "A", tcp=tcp))


@pytest.mark.long
async def test_without_servers_the_error_comes_at_once(agents, nursery, eventually, monkeypatch):
    """Resolvers repeat a query soon; so the server does not wait for its own limits."""
    monkeypatch.setattr(catalog_agent.dns.server, "LOCAL_SECONDS_MAX", 3600.0)
    server = await agents.start_server("s1", bootstrap_expect=1)
    await server.wait_leader()
    client = await agents.start("c1", join=[server.address], timeout=3600.0)
    address = await nursery.start(partial(serve_dns, datacenter="dc1"), client, "127.0.0.1:0")

    async def is_answered() -> bool:
        return bool(["127.0.0.1"] == texts(await ask(address, "s1.node.consul", "A")))

    await eventually(is_answered)  # the leader registers its node in the background
    await agents.crash("s1")
    await eventually(lambda: has_failed(client, "s1"))

    assert Rcode.SERVFAIL == (await ask(address, "web.service.consul", "A")).rcode()


async def has_failed(agent, name: str) -> bool:
    """Return whether an agent knows that another one has failed."""
    return any(member.name == name and not member.health.alive for member in await agent.members())


async def test_a_prepared_query_returns_a_stable_subset_too(agent, serve):
    """The server shuffles its result each time."""
    address = await serve()
    for number in range(1, 21):
        await agent.register(instance(number))
    await agent.do(Queries.set, PreparedQuery("id", QueryService("web"), "all"))

    first, *others = [texts(await ask(address, "_all._tcp.query.consul", "SRV")) for _ in range(4)]
    assert 0 < len(first) < 20
    assert [first] * 3 == others


async def test_a_host_name_as_srv_target_is_not_its_own_alias(agent, serve):
    """A resolver would find a loop."""
    await agent.register(Service("db", address="db.example.com", port=1))
    reply = await ask(await serve(), "db.service.consul", "SRV")

    assert (["1 1 1 db.example.com."], []) == (texts(reply), reply.additional)


async def test_reverse_queries_share_one_read_of_a_large_catalog(agent, serve, monkeypatch):
    """Their results may be older for that."""
    monkeypatch.setattr("catalog_agent.dns.resolve.REVERSE_ENTRIES_PER_SECOND", 0.001)
    address, name = await serve(), "1.0.0.10.in-addr.arpa"
    await agent.register(instance(1))
    await ask(address, name, "PTR")
    await agent.deregister("web1")

    assert ["web.service.dc1.consul."] == texts(await ask(address, name, "PTR"))

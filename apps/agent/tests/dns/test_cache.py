"""The caches of the DNS server, and its behaviour under a flood."""

from __future__ import annotations

from collections import Counter, deque
from contextlib import suppress
from random import Random
from unittest.mock import Mock

import dns.message
import pytest
import trio
import trio.testing
from attrs import evolve
from dns.rcode import Rcode
from hypothesis import example, given, settings
from hypothesis import strategies as st

from catalog import Refused, Service, Status, TtlCheck
from catalog._cluster.config.access import AccessConfig
from catalog._registry.access.part import Tokens
from catalog._registry.access.values import Identity, Token
from catalog._registry.services.part import Services
from catalog._registry.services.values import Node
from catalog.testing import open_cluster
from catalog_agent.dns.cache import Cache
from catalog_agent.dns.datagrams import Query
from catalog_agent.dns.records import encode
from catalog_agent.dns.server import DATAGRAMS_MAX, DnsServer
from catalog_agent.dns.settings import DnsSettings
from catalog_agent.registry import AgentRegistry, add_features
from catalog_agent.snapshots import restore, save

READER = Token("22222222-2222-2222-2222-222222222222", "dns", identities=[Identity("service", "x")])
ADDRESSES = ("", "10.0.0.1", "10.0.0.2", "::1", "db.node.consul")
SAVE, RESTORE = "save", "restore"
QUESTIONS = [
    (name, kind)
    for name in ("web.service.consul", "blue.WEB.service.consul", "db.node.consul")
    for kind in ("A", "SRV")
]


def server_of(registry) -> DnsServer:
    """Return a DNS server with empty caches."""
    return DnsServer(registry, datacenter="dc1", settings=DnsSettings(), random=Random(1))


def wire(name: str = "web.service.consul", kind: str = "A", id: int = 1) -> bytes:
    """Return a query."""
    return dns.message.make_query(name, kind, id=id).to_wire()


async def content(server: DnsServer, query: bytes, client: str = ""):
    """Return all of a response but the order of its records and the time in its SOA record."""
    found = dns.message.from_wire(await server.respond(query, client=client) or b"")
    records = sorted("\n".join(map(str, found.answer + found.additional)).splitlines())
    return found.rcode(), found.id, found.flags, found.question, records, len(found.authority)


async def snapshot_of(registry) -> bytes:
    """Return a whole snapshot."""
    return (await save(registry))[1]


@pytest.fixture
async def cluster(autojump_clock):
    """A server and a client agent; the service web has 40 instances, more than fit a datagram."""
    async with open_cluster(servers=1, clients=1) as cluster:
        await cluster.nodes["s1"].do(Services.register_node, Node("db", "10.1.0.1"))
        for number in range(40):
            service = Service("web", f"web{number}", address=f"10.0.0.{number}")
            await cluster.nodes["s1"].do(Services.register_service, "db", service)
        yield cluster


def test_the_least_recently_used_values_are_evicted():
    """The limit counts bytes, and holds also for a single value."""
    cache = Cache(100)
    for key in "abc":
        cache.add(key, key, size=40)
        cache.get("a")
    assert ["a", None, "c"] == [cache.get(key) for key in "abc"]
    cache.add("d", "d", size=101)
    assert cache.get("d") is None


services = st.builds(
    Service,
    st.just("web"),
    st.sampled_from("ab"),
    address=st.sampled_from(ADDRESSES),
    port=st.integers(1, 2),
    tags=st.sampled_from([(), ("blue",)]),
    checks=st.tuples(st.builds(TtlCheck, st.just(600), status=st.sampled_from(Status))),
)
changes = st.one_of(
    st.tuples(st.just(Services.register_service), st.just("db"), services),
    st.tuples(st.just(Services.deregister_service), st.just("db"), st.sampled_from("ab")),
    st.tuples(
        st.just(Services.register_node),
        st.sampled_from([Node("db", "10.1.0.1"), Node("db", "10.1.0.2")]),
    ),
    st.sampled_from([(Tokens.set_token, READER), (Tokens.delete_token, READER.accessor)]),
    st.sampled_from([SAVE, RESTORE]),
)


@pytest.mark.long
@settings(max_examples=8, deadline=None)
@example([SAVE, (Services.register_service, "db", Service("web", "a", port=2)), RESTORE])
@given(st.lists(changes, min_size=8, max_size=12))
def test_cached_responses_equal_those_of_a_new_server(steps):
    """This holds after any changes of instances, nodes and the token, and after restores."""
    acl = AccessConfig(enabled=True, default_policy="deny", initial_management="root", agent="root")

    async def compare() -> None:
        opening = open_cluster(
            AgentRegistry,
            application=add_features,
            servers=1,
            clients=0,
            configure=lambda config: evolve(config, acl=acl),
        )
        async with opening as cluster:
            node = cluster.nodes["s1"]
            root, reader = node.with_token("root"), node.with_token(READER.secret)
            await root.do(Tokens.set_token, READER)
            await root.do(Services.register_node, Node("db", "10.1.0.1"))
            cached, saved = server_of(reader), await snapshot_of(root)
            for number, step in enumerate(
                [(Services.register_service, "db", Service("web", "a")), *steps]
            ):
                if step == SAVE:
                    saved = await snapshot_of(root)
                elif step == RESTORE:
                    await restore(root, saved)
                else:
                    with suppress(Refused):  # the token may be deleted already
                        await root.do(*step)
                for name, kind in QUESTIONS:
                    query = wire(name, kind, number)
                    assert await content(server_of(reader), query) == await content(cached, query)

    trio.run(compare, clock=trio.testing.MockClock(autojump_threshold=0))


async def test_a_response_is_encoded_once_per_change_and_still_shuffled(
    autojump_clock, cluster, monkeypatch
):
    """Each client keeps its own selection, and any of those records may come first."""
    counted = Mock(wraps=encode)
    monkeypatch.setattr("catalog_agent.dns.server.encode", counted)
    server = server_of(cluster.nodes["s1"])
    responses = [await server.respond(wire(kind="SRV", id=number)) for number in range(100)]
    answers = [list(dns.message.from_wire(response or b"").answer[0]) for response in responses]

    assert 1 == counted.call_count
    assert {answer[0] for answer in answers} == set(answers[0])
    await cluster.nodes["s1"].do(Services.deregister_service, "db", "web0")
    await server.respond(wire(kind="SRV"))
    assert 2 == counted.call_count
    assert await content(server, wire(), "10.9.0.1") != await content(server, wire(), "10.9.0.2")


async def test_a_cached_response_does_not_hide_an_outage(autojump_clock, cluster):
    """The response is SERVFAIL, as without a cache."""
    server = server_of(cluster.nodes["c1"])
    assert Rcode.NOERROR == (await content(server, wire()))[0]
    cluster.partition("s1")
    assert Rcode.SERVFAIL == (await content(server, wire()))[0]


class Flood:
    """A socket with many waiting datagrams, which counts the work that is done for them."""

    def __init__(self, queries: list[bytes]) -> None:
        self.waiting = deque(queries)
        self.answered = []
        self.work = Counter()

    async def wait(self) -> None:
        """See `DatagramSocket`."""
        await trio.sleep(0 if self.waiting else 60)

    def receive(self, _size_max: int) -> Query:
        """See `DatagramSocket`."""
        if not self.waiting:
            raise BlockingIOError
        self.work["received"] += 1
        return Query(self.waiting.popleft(), ("127.0.0.1", 53), [])

    def respond(self, query: Query, data: bytes) -> None:
        """See `DatagramSocket`."""
        assert query.data[:2] == data[:2]
        self.work["sent"] += 1
        self.answered.append(data)


@pytest.mark.parametrize(("names", "sent_max"), [(1, 2 * DATAGRAMS_MAX), (500, 4)])
async def test_a_query_flood_does_not_starve_other_tasks(
    autojump_clock, cluster, nursery, names, sent_max
):
    """Between two steps of a task such as Raft's, only a few different queries are answered."""
    flood = Flood(
        [wire(f"t{number % names}.web.service.consul", id=number) for number in range(500)]
    )
    nursery.start_soon(server_of(cluster.nodes["s1"]).serve_datagrams, flood)
    most = Counter()
    for _ in range(1000):
        await trio.lowlevel.checkpoint()
        most |= flood.work
        flood.work.clear()

    assert len(flood.answered) >= 256
    assert most["received"] <= 2 * DATAGRAMS_MAX
    assert most["sent"] <= sent_max

"""Real servers: a replaced one returns beside its replacement, and then the leader fails."""

from __future__ import annotations

from random import Random

import pytest
import trio

from quorum import Config
from quorum.batteries import Counter
from quorum.lowlevel import Members, TcpLinks
from quorum.testing import Cluster
from quorumkit import free_ports
from tests.examples.test_bus_link import Topics

MEMBERS = Members(("ann", "bob", "cem"))


async def until(condition) -> None:
    with trio.fail_after(60):
        while not condition():  # noqa: ASYNC110 - there is no event
            await trio.sleep(0.01)


async def check_failover(nursery, make_link, make_twins_link, seed: int) -> None:
    def site(label, make):
        def make_random(name):
            return Random(f"{seed}{label}{name}")

        return Cluster(nursery, Counter, MEMBERS, make_link=make, make_random=make_random)

    first, second = site("first", make_link), site("second", make_twins_link)
    await first.start()
    await first.replicas["cem"].do(Counter.add, 1)
    await until(lambda: all(server.statistics().vote_counts for server in first.servers.values()))
    await first.stop("cem")
    await second.start("cem")
    replacement = second.servers["cem"]
    await until(lambda: replacement.statistics().vote_counts)
    assert 2 == await second.replicas["cem"].do(Counter.add, 1)
    await first.start("cem")
    await trio.sleep(3 * Config().election_timeout)

    leader = (await first.leader()).statistics().name
    await first.stop(leader)
    assert 3 == await second.replicas["cem"].do(Counter.add, 1)

    await first.start(leader)
    for replica in (first.replicas["ann"], first.replicas["bob"], second.replicas["cem"]):
        assert 3 == await replica.read(Counter.get)
    await first.stop("cem")
    log = (await first.storages["cem"].load()).entries
    members_log = (await second.storages["cem"].load()).entries
    assert [*log] == [*members_log][: len(log)], "the old process has appended an entry as leader"


@pytest.mark.parametrize("seed", range(8))
async def test_a_replaced_server_never_leads_on_a_bus(nursery, autojump_clock, seed):
    """The link is that of `examples/bus_link.py`, and both processes subscribe to one topic."""
    topics = Topics()
    await check_failover(nursery, topics.link, topics.link, seed)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(2))
async def test_a_replaced_server_never_leads_over_tcp(nursery, seed):
    """The replacement has another port, and both processes connect to the other servers."""
    *ports, twins_port = free_ports(4)

    def links(*ports):
        by_name = dict(zip(MEMBERS.voters, ports, strict=True))
        addresses = {name: f"127.0.0.1:{port}" for name, port in by_name.items()}
        return lambda name: TcpLinks(
            name, "test", bind=("127.0.0.1", by_name[name]), addresses=addresses
        )

    await check_failover(nursery, links(*ports), links(*ports[:2], twins_port), seed)

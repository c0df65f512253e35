"""Lease reads that do not suspend their caller."""

from __future__ import annotations

from functools import partial
from math import inf

import pytest
import trio
import trio.testing

from benchmarks.node import Null
from quorum import Config, Stopped
from quorum._server.lease_reads import READS_MAX
from quorum.lowlevel import Members, MemoryNetwork, MemoryStorage, open_server

CONFIG = Config(read_lease=0.1)


@pytest.fixture
async def servers(nursery, autojump_clock):
    network, members = MemoryNetwork(), Members(voters="abc")

    async def serve(name, task_status):
        parts = {"storage": MemoryStorage(members=members), "links": network.link(name)}
        async with open_server(name, Null(), config=CONFIG, **parts) as server:  # type: ignore[arg-type]
            task_status.started(server)
            await trio.sleep_forever()

    servers = {name: await nursery.start(serve, name) for name in "abc"}
    await trio.sleep(5)
    return servers


@pytest.fixture
async def leader(servers):
    leader = servers[servers["a"].leader]
    await leader.read_barrier(lease=True)
    return leader


async def test_a_lease_read_sees_the_newest_write_without_suspending(leader, autojump_clock):
    """The core is asked again after each step."""
    for _ in range(3):
        await leader.propose(b"x")
        with trio.testing.assert_no_checkpoints():
            assert await leader.read_barrier(lease=True) == leader.applied_index


async def test_a_suspended_leader_does_not_trust_its_expired_lease(leader, autojump_clock):
    """Each read looks at the clock, even if the core has not taken a step since."""
    await leader.propose(b"x")
    autojump_clock.jump(leader.statistics().lease_end - trio.current_time() + 0.001)

    with trio.testing.assert_checkpoints():
        await leader.read_barrier(lease=True)


async def test_a_loop_of_lease_reads_lets_other_tasks_run(leader, autojump_clock):
    """The loop can thus be cancelled, and heartbeats continue."""
    with trio.testing.assert_checkpoints():
        for _ in range(READS_MAX + 1):
            await leader.read_barrier(lease=True)


async def test_a_stopped_server_answers_no_lease_read(autojump_clock):
    """It also withdraws the lease that it has published."""
    published: list[float] = []
    storage, links = MemoryStorage(members=Members(voters="a")), MemoryNetwork().link("a")
    async with open_server("a", Null(), storage=storage, links=links, config=CONFIG) as server:
        await trio.sleep(5)
        server.publish_lease(published.append)
        await server.read_barrier(lease=True)
        assert published[-1] > trio.current_time()

    assert published[-1] == -inf
    with pytest.raises(Stopped):
        await server.read_barrier(lease=True)


async def test_the_published_lease_is_withdrawn_before_a_message_is_sent(
    servers, leader, autojump_clock, monkeypatch
):
    """No server acknowledges an entry, or tells of its commit, while its readers would miss it."""
    published: dict[str, float] = {}
    when_sent: dict[str, float] = {}
    index = leader.applied_index + 1
    link_type = type(leader._loop.links)
    send, names = link_type.send, {id(it._loop.links): name for name, it in servers.items()}

    def noting(link, sends):
        for outgoing in sends:
            if index in (
                getattr(outgoing.message, "match", 0),
                getattr(outgoing.message, "commit", 0),
            ):
                when_sent.setdefault(names[id(link)], published[names[id(link)]])
        send(link, sends)

    monkeypatch.setattr(link_type, "send", noting)
    for name, server in servers.items():
        server.publish_lease(partial(published.__setitem__, name))
        await server.read_barrier(lease=True)
    assert min(published.values()) > trio.current_time()

    await leader.propose(b"x")
    await trio.sleep(0.01)

    assert when_sent == dict.fromkeys("abc", -inf)
    assert min(published.values()) > trio.current_time()

"""Lease reads that do not suspend their caller."""

from __future__ import annotations

import pytest
import trio
import trio.testing

from benchmarks.node import Null
from quorum import Config, Members, MemoryNetwork, MemoryStorage, Stopped, open_server
from quorum.trio.lease_reads import READS_MAX

CONFIG = Config(lease_drift=0.1)


@pytest.fixture
async def leader(nursery, autojump_clock):
    network, members = MemoryNetwork(), Members(voters="abc")

    async def serve(name, task_status):
        parts = {"storage": MemoryStorage(members=members), "links": network.link(name)}
        async with open_server(name, Null(), config=CONFIG, **parts) as server:  # type: ignore[arg-type]
            task_status.started(server)
            await trio.sleep_forever()

    servers = {name: await nursery.start(serve, name) for name in "abc"}
    await trio.sleep(5)
    return servers[servers["a"].leader]


async def test_a_lease_read_sees_the_newest_write_without_suspending(leader, autojump_clock):
    """The core is asked again after each step."""
    for _ in range(3):
        await leader.propose(b"x")
        with trio.testing.assert_no_checkpoints():
            assert await leader.read_barrier(lease=True) == leader.applied_index


async def test_a_suspended_leader_does_not_trust_its_expired_lease(leader, autojump_clock):
    """Each read looks at the clock, also if the core has not taken a step since."""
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
    """The lease of a single server never expires."""
    storage, links = MemoryStorage(members=Members(voters="a")), MemoryNetwork().link("a")
    async with open_server("a", Null(), storage=storage, links=links, config=CONFIG) as server:
        await trio.sleep(5)
        await server.read_barrier(lease=True)

    with pytest.raises(Stopped):
        await server.read_barrier(lease=True)

"""A caller that has been alone for a while steps the core in its own task."""

from __future__ import annotations

import pytest
import trio
from trio.testing import assert_checkpoints

from quorum.errors import MachineFailed, NotLeader
from quorum.lowlevel import Members, MemoryNetwork, MemoryStorage, open_server
from quorum.pending._requests import SINGLE_REQUEST_BATCHES


def single_server(machine):
    storage, links = MemoryStorage(members=Members(voters=["a"])), MemoryNetwork().link("a")
    return open_server("a", machine, storage=storage, links=links)


async def become_only_caller(server):
    await server.wait_leader()
    for _ in range(SINGLE_REQUEST_BATCHES):
        await server.read_barrier()


async def test_a_result_that_is_ready_at_once_is_still_a_trio_checkpoint(autojump_clock, machine):
    """Otherwise a caller in a loop would starve all other tasks, and could not be cancelled."""
    async with single_server(machine) as server:
        await become_only_caller(server)
        results = []
        server.submit(b"1").then(results.append)
        assert [result.unwrap() for result in results] == [1]
        await become_only_caller(server)
        with assert_checkpoints():
            assert await server.propose(b"2") == 2


async def test_a_refusal_that_is_ready_at_once_reaches_the_caller(autojump_clock, cluster):
    """It comes before the caller waits."""
    await cluster.start()
    follower, _ = cluster.followers(await cluster.leader())
    await become_only_caller(follower)
    with trio.fail_after(1), pytest.raises(NotLeader):
        await follower.propose(b"x")


async def test_a_failure_in_the_task_of_a_caller_stops_the_server(autojump_clock, machine):
    """The caller cannot swallow it."""
    with pytest.raises(MachineFailed):  # noqa: PT012 - the end of the block raises it
        async with single_server(machine) as server:
            await become_only_caller(server)
            machine.apply = lambda _: 1 / 0
            server.submit(b"x")
            await trio.sleep(1)


async def test_callers_that_follow_a_single_caller_are_batched(autojump_clock, machine):
    """Only the first of them goes alone, even if its result is ready before the next one calls."""
    async with single_server(machine) as server:
        await become_only_caller(server)
        before = server.counters().writes
        async with trio.open_nursery() as nursery:
            for _ in range(100):
                nursery.start_soon(server.propose, b"x")
        assert server.counters().writes - before <= 2

"""A burst of calls leaves time for other tasks, such as Raft, gossip and handshakes."""

from __future__ import annotations

import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from catalog import Service, TtlCheck
from catalog._cluster.rpc.connections import Connections
from catalog._cluster.rpc.handshake import Handshake
from catalog._cluster.rpc.offers import call_of
from catalog.lowlevel import take_turn
from catalog.testing import open_cluster
from tests.catalog.cluster.rpc.sample_api import SampleApi


async def calls_per_iteration(clock: MockClock, seconds_per_call: float) -> int:
    """Return the most calls that delay another task in the second half of a burst."""
    count, served, most = 2000, 0, 0

    async def serve() -> None:
        nonlocal served
        await take_turn()
        clock.jump(seconds_per_call)
        served += 1

    async with trio.open_nursery() as nursery:
        for _ in range(count):
            nursery.start_soon(serve)
        while (before := served) < count:
            await trio.lowlevel.checkpoint()
            if before > count / 2:
                most = max(most, served - before)
    return most


async def test_rounds_are_short_only_while_the_process_is_slow(mock_clock):
    """With a tenth of a core, rounds of a fixed size kept the servers losing their leaders."""
    assert await calls_per_iteration(mock_clock, seconds_per_call=0.02) <= 16
    assert await calls_per_iteration(mock_clock, seconds_per_call=0.0001) >= 32


async def test_a_heartbeat_overtakes_a_long_queue_of_readers(autojump_clock):
    """In a slow process, it used to wait until its healthy service had expired."""

    async def read() -> None:
        await take_turn()
        autojump_clock.jump(0.001)

    async with open_cluster(servers=1, clients=0) as cluster, cluster.connect("s1") as provider:
        await provider.register(Service("web", checks=[TtlCheck(10)]))
        await provider.heartbeat("web")
        async with trio.open_nursery() as readers:
            for _ in range(5000):
                readers.start_soon(read)
            await provider.heartbeat("web")
            assert len(readers.child_tasks) > 2500


async def test_retries_that_are_due_together_take_turns(nursery, mock_clock):
    """In a slow process, they used to delay each handshake beyond its timeout."""
    connections, attempts = Connections(nursery, Handshake("c", "b")), 0
    call = call_of(SampleApi.get, ("k",), {})

    def no_addresses() -> list[tuple[str, int]]:
        nonlocal attempts
        attempts += 1
        return []

    for _ in range(1000):
        nursery.start_soon(connections.send_to_any, no_addresses, call, 60)
    await wait_all_tasks_blocked()
    mock_clock.jump(1)

    while (before := attempts) < 2000:
        await trio.lowlevel.checkpoint()
        assert attempts - before <= 100

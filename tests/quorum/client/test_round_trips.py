"""The round trips of each kind of call, counted in virtual time, where only messages are slow."""

from __future__ import annotations

from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from typing import Any

import pytest
import trio
import trio.testing

import quorum
from quorum.lowlevel import Members, MemoryNetwork, MemoryStorage, open_replica
from tests.simulation.stopwatches import without_stopwatches

ROUND_TRIP = 0.08
LEADER, FOLLOWER = "ab"


@dataclass
class Counter:
    value: int = 0

    @quorum.command
    def add(self) -> None:
        self.value += 1

    def get(self) -> int:
        return self.value


@asynccontextmanager
async def open_callers(names, place, kind):
    """Yield the leader's replica, and the replica at `place` or a client on its machine."""
    network, replicas = MemoryNetwork(delay=ROUND_TRIP / 2), {}
    members = Members(voters=tuple(names), addresses=[(name, f"{name}:1") for name in names])

    async def open_stream(address):
        assert f"{place}:1" == address, "the client leaves its machine"
        ours, theirs = trio.testing.memory_stream_pair()
        nursery.start_soon(replicas[place].serve_client, theirs)
        return ours

    async with trio.open_nursery() as nursery, AsyncExitStack() as stack:
        stack.enter_context(without_stopwatches())
        for name in names:
            config = quorum.Config(priority=1.0 if name == LEADER else 0.1)
            storage, link = MemoryStorage(members=members), network.link(name)
            opening = open_replica(name, Counter(), storage=storage, links=link, config=config)
            replicas[name] = await stack.enter_async_context(opening)
        caller: Any = replicas[place]
        assert LEADER == await caller.server.wait_leader()
        if kind == "client":
            connecting = quorum.connect(f"{place}:1", Counter, open_stream=open_stream)
            caller = await stack.enter_async_context(connecting)
        yield replicas[LEADER], caller


async def round_trips_of(call):
    """Count to the nearest half, which leaves out `Config.commit_delay`."""
    started_at = trio.current_time()
    await call
    return round(2 * (trio.current_time() - started_at) / ROUND_TRIP) / 2


@pytest.mark.parametrize("kind", ["replica", "client"])
@pytest.mark.parametrize(
    ("voters", "place", "write", "read", "watch"),
    [
        ("abc", LEADER, 1, 1, 1),
        ("abc", FOLLOWER, 1, 1, 0.5),
        ("abcde", LEADER, 1, 1, 1),
        ("abcde", FOLLOWER, 2, 2, 1.5),
    ],
)
async def test_each_kind_of_call_takes_a_fixed_number_of_round_trips(
    autojump_clock, kind, voters, place, write, read, watch
):
    """A watch counts from the start of a write at the leader."""
    async with open_callers(voters, place, kind) as (leader, caller):
        await leader.do(Counter.add)  # the first write also opens a session
        await caller.do(Counter.add)
        for _ in range(5):
            assert write == await round_trips_of(caller.do(Counter.add))
            assert read == await round_trips_of(caller.read(Counter.get))
            assert 0 == await round_trips_of(caller.read_stale(Counter.get))

        results = caller.watch(Counter.get)
        await anext(results)
        changed = trio.Event()

        async def observe():
            await anext(results)
            changed.set()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(observe)
            await trio.sleep(5 * ROUND_TRIP)
            nursery.start_soon(leader.do, Counter.add)
            assert watch == await round_trips_of(changed.wait())


@pytest.mark.parametrize("kind", ["replica", "client"])
async def test_a_follower_gets_offers_only_while_it_has_watches(autojump_clock, kind):
    """Without an offer, it learns of a commit after the leader. Reads must not end the offers."""

    async def is_first():
        await leader.do(Counter.add)
        return await leader.read_stale(Counter.get) == await caller.read_stale(Counter.get)

    async def keep_watching():
        async for _ in caller.watch(Counter.get):
            pass

    async with open_callers("abc", FOLLOWER, kind) as (leader, caller):
        await caller.do(Counter.add)
        assert not await is_first()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(keep_watching)
            for _ in range(3):
                await trio.sleep(20)
                await caller.read(Counter.get)
                assert await is_first()
            nursery.cancel_scope.cancel()

        await trio.sleep(60)
        assert not await is_first()

"""Whatever its settings, a partitioned holder's block ends before the next one begins.

A run has many contests at once, each for its own key and with its own settings.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from math import inf
from random import Random
from typing import Any

import pytest
import trio
from attrs import Factory, define, evolve
from trio.testing import MockClock

import catalog.testing
import quorum.testing
import rumor
from catalog import Holder, KeptTable, QuorumError, Registry
from quorum.batteries import LeaseLost, Locks, hold
from tests.simulation.settings import draw_lock_delay, draw_seconds

CONTESTS = 16
PARTITION_SECONDS = 90.0
"""Longer than gossip and the longest lock delay together."""
DAY = 86400.0


@define
class Owners(Registry):
    owners: KeptTable[str] = Factory(KeptTable)

    @quorum.command
    def own(self, row: tuple[str, float], holder: Holder) -> None:
        key, ttl = row
        self.owners.hold(key, key, holder, ttl=ttl)


KINDS: dict[str, Any] = {
    "lock": lambda agent, key, **settings: agent.lock(key, **settings),
    "slot": lambda agent, key, **settings: agent.semaphore(key, 1, **settings),
    "election": lambda agent, key, **settings: agent.elected(key, **settings),
    "row": lambda agent, key, ttl, **_: agent.keep(Owners.own, (key, ttl), exclusive=True),
}


def draw_ttl(random):
    return draw_seconds(random, random.choice((30.0, 120.0, DAY)))


async def contest(key, first, second, takeover_seconds):
    """Hold the first block until it is lost. The second one starts to wait a second later."""
    is_held = False

    async def hold_first():
        nonlocal is_held
        with suppress(QuorumError, LeaseLost):
            async with first:
                is_held = True
                try:
                    await trio.sleep_forever()
                finally:
                    is_held = False

    async with trio.open_nursery() as nursery:
        nursery.start_soon(hold_first)
        await trio.sleep(1)
        with trio.move_on_after(min(takeover_seconds + 15, PARTITION_SECONDS)) as waiting:
            async with second:
                waiting.deadline = inf
                assert not is_held, f"{key} has two holders"
        if takeover_seconds + 15 < PARTITION_SECONDS:
            assert not waiting.cancelled_caught, f"{key} was not taken over"
        nursery.cancel_scope.cancel()


async def partition_a_registry(seed):
    random = Random(seed)
    configure = partial(evolve, gossip=random.choice((rumor.Config.lan(), rumor.Config.local())))
    async with catalog.testing.open_cluster(Owners, seed=seed, configure=configure) as cluster:
        holder, rival = (cluster.nodes[name] for name in random.sample(sorted(cluster.nodes), 2))
        await trio.sleep(2)
        async with trio.open_nursery() as nursery:
            for number, kind in enumerate(random.choices(list(KINDS), k=CONTESTS)):
                ttl, delay, enter = draw_ttl(random), draw_lock_delay(random), KINDS[kind]
                key = f"seed={seed},{kind}={number},ttl={ttl:g},lock_delay={delay:g}"
                first = enter(holder, key, ttl=ttl, lock_delay=delay)
                nursery.start_soon(contest, key, first, enter(rival, key, ttl=DAY), 2 * ttl + delay)
            await trio.sleep(random.uniform(2, 4))
            cluster.partition(holder.name)
        cluster.heal()
        await cluster.settle()


async def partition_a_class(seed):
    random = Random(seed)
    async with quorum.testing.open_cluster(Locks) as cluster, trio.open_nursery() as nursery:
        await cluster.leader()
        holder, rival = random.sample(sorted(cluster.replicas), 2)
        for number in range(CONTESTS):
            lease = draw_ttl(random)
            key = f"seed={seed},lock={number},ttl={lease:g}"
            first = hold(cluster.replicas[holder], name=key, ttl=lease)
            nursery.start_soon(contest, key, first, hold(cluster.replicas[rival], name=key), lease)
        await trio.sleep(random.uniform(2, 4))
        cluster.network.isolate(holder)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("scenario", [partition_a_registry, partition_a_class])
def test_no_two_blocks_overlap(scenario, seed):
    """The holder may be at the leader, at a follower or at a client agent."""
    trio.run(scenario, seed, clock=MockClock(autojump_threshold=0))

"""Runs `examples/scheduler` in virtual time, with the same faults for Raft and for gossip.

It uses only public names, so you can copy it for a registry of your own.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from random import Random
from typing import Any
from unittest.mock import patch

import trio
from trio.testing import MockClock

import quorum.testing
import rumor.testing
from examples.scheduler import registry
from examples.scheduler.registry import Scheduler, Worker

SERVERS = ("s1", "s2", "s3")
WORKERS = ("w1", "w2", "w3")
ADDRESSES = {name: (f"10.0.0.{n}", 7946) for n, name in enumerate(SERVERS + WORKERS, start=1)}
JOBS = ("a", "b", "c", "d")
"""One more than there are workers, so that a job always competes for their capacity."""

RAFT = quorum.Config(heartbeat=0.25)
"""Fewer heartbeats than by default, because simulating them takes most of the time."""
EVICTION_SECONDS_MAX = 45
"""A dead worker's job is freed within this time, unless the leader changes."""
RECONNECT_SECONDS = 15
"""A worker that was cut off from a majority counts as connected after this long with a leader."""


@dataclass
class RecordingScheduler(Scheduler):
    """Records each eviction, so that none can slip between two checks."""

    evicted: list[Worker] = field(default_factory=list)

    @quorum.command
    def evict(self, worker: Worker) -> None:
        if worker in self.jobs.values():
            self.evicted.append(worker)
        super().evict(worker)


@dataclass
class AwaitedAgent:
    """A trio agent, with the two reads that asyncio has to await."""

    agent: rumor.Agent

    @property
    async def members(self):
        return self.agent.members

    async def records(self, prefix):
        return self.agent.records(prefix)


class World:
    """Three servers and three workers. `wait` checks the invariants every second."""

    def __init__(self, raft: quorum.testing.Cluster[RecordingScheduler], nursery, seed):
        self.raft, self.nursery, self.random = raft, nursery, Random(seed)
        self.network = rumor.testing.MemoryNetwork()
        self.agents: dict[str, rumor.Agent] = {}
        self.jobs: dict[str, Worker | None] = {}
        self.evicted: list[Worker] = []
        self._scopes: dict[str, trio.CancelScope] = {}
        self._isolated: set[str] = set()
        self._seconds_to_reconnect = Counter[str]()
        self._seconds_dead = Counter[tuple[Worker, int]]()

    @property
    def workers(self) -> set[Worker]:
        """The worker processes that are running."""
        names = self.agents.keys() & WORKERS
        return {Worker(name, self.agents[name].members[name].run_id) for name in names}

    @property
    def majority(self) -> set[str]:
        """The side of the partition that has most servers running; empty if neither has."""
        sides = self._isolated, ADDRESSES.keys() - self._isolated
        return next((side for side in sides if len(side & self.raft.servers.keys()) >= 2), set())

    @property
    def leader(self) -> str | None:
        servers = self.raft.servers.values()
        return next((one.id for one in servers if one.is_leader and one.id in self.majority), None)

    async def start(self, *names):
        for name in names:
            if name in SERVERS and name not in self.raft.servers:
                await self.raft.start(name)
            if name not in self.agents:
                self.agents[name] = await self.nursery.start(self._run_process, name)

    async def crash(self, *names):
        for name in sorted(self.agents.keys() & names):
            del self.agents[name]
            self._scopes[name].cancel()
            if name in SERVERS:
                quorum.testing.simulate_crash(self.raft.servers[name])
                await self.raft.stop(name)
        await trio.sleep(0.01)  # until the ports are closed

    async def restart(self, *names):
        await self.crash(*names)
        await self.start(*names)

    async def isolate(self, *names):
        """Cut these processes off from the others, in place of any earlier partition."""
        self._isolated = set(names)
        self.network.cut(ADDRESSES[name] for name in names)
        self.raft.network.heal()
        self.raft.network.isolate(*names)

    async def heal(self):
        await self.isolate()

    async def do(self, command, *arguments):
        leader = await self.raft.leader()
        await self.raft.replicas[leader.id].do(command, *arguments)

    async def wait(self, seconds):
        for _ in range(seconds):
            for name in WORKERS:
                if self.majority and name not in self.majority:
                    self._seconds_to_reconnect[name] = RECONNECT_SECONDS
            await trio.sleep(1)
            if self.leader:
                await self._check_invariants(self.raft.replicas[self.leader])
                self._seconds_to_reconnect -= Counter(WORKERS)

    async def _check_invariants(self, leader: quorum.Replica[RecordingScheduler]):
        self.jobs, evicted = await leader.read_stale(lambda state: (state.jobs, state.evicted))
        busy = [worker for worker in self.jobs.values() if worker]
        assert len(busy) == len(set(busy)), f"a worker has two jobs: {self.jobs}"

        for worker in evicted[len(self.evicted) :]:
            is_connected = worker in self.workers and not self._seconds_to_reconnect[worker.name]
            assert not is_connected, f"{worker.name} was evicted while alive and connected"
            self.evicted.append(worker)

        self._seconds_dead.update((one, leader.server.term) for one in set(busy) - self.workers)
        for (worker, _term), seconds in self._seconds_dead.items():
            assert seconds < EVICTION_SECONDS_MAX, f"{worker.name} is dead, but keeps its job"

    async def _run_process(self, name, task_status):
        with trio.CancelScope() as self._scopes[name]:
            async with rumor.open_agent(
                name,
                bind=ADDRESSES[name],
                seeds=[ADDRESSES[server] for server in SERVERS],
                open_port=self.network.open_port,
                random=Random(self.random.random()),
            ) as agent:
                task_status.started(agent)
                if name in SERVERS:
                    arguments: Any = self.raft.replicas[name], AwaitedAgent(agent)
                    await registry.run_server(*arguments)
                else:
                    await agent.publish("load", b"0.5")
                    await trio.sleep_forever()


def simulate(history, *, seed=0):
    """Run `history(world)` while all workers are busy. Then repair everything, and check again."""

    async def main():
        async with (
            quorum.testing.open_cluster(RecordingScheduler, names=SERVERS, config=RAFT) as raft,
            trio.open_nursery() as nursery,
        ):
            world = World(raft, nursery, seed)
            for job in JOBS:
                await world.do(Scheduler.submit, job)
            await recover(world)
            await history(world)
            await recover(world)
            nursery.cancel_scope.cancel()

    with patch.multiple(registry, sleep=trio.sleep, monotonic=trio.current_time):
        trio.run(main, clock=MockClock(autojump_threshold=0))


async def recover(world: World):
    """Repair all faults, and wait until gossip is whole and exactly the live workers have jobs."""
    await world.heal()
    await world.start(*ADDRESSES)
    for _ in range(EVICTION_SECONDS_MAX):
        await world.wait(2)
        is_whole = all(len(agent.living()) == len(ADDRESSES) for agent in world.agents.values())
        if is_whole and world.leader and set(world.jobs.values()) - {None} == world.workers:
            return
    raise AssertionError(f"the cluster has not recovered: {world.jobs}")

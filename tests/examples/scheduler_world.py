"""Runs `examples/scheduler` in virtual time, with faults of Raft, of gossip, and of both.

It uses only public names, so you can copy it for a registry of your own.
"""

from __future__ import annotations

from collections import Counter
from contextlib import asynccontextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import partial
from random import Random
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import trio
from trio.testing import MockClock, memory_stream_pair

import quorum.testing
import rumor.testing
from examples.scheduler import registry
from examples.scheduler.registry import Scheduler, Worker
from quorum.lowlevel import MemoryNetwork

SERVERS = ("s1", "s2", "s3")
WORKERS = ("w1", "w2", "w3")
ADDRESSES = {name: (f"10.0.0.{n}", 7946) for n, name in enumerate(SERVERS + WORKERS, start=1)}
JOBS = ("a", "b", "c", "d")
"""One more than there are workers, so that a job always competes for their capacity."""

RAFT = quorum.Config(heartbeat=0.25)
"""Fewer heartbeats than by default, because simulating them takes most of the time."""
EVICTION_SECONDS_MAX = 45
"""A dead worker's job is freed within this time, unless the leader or its gossip fails."""
RECONNECT_SECONDS = 15
"""A worker that was cut off counts as connected after this long with a leader."""

PROCESS = ContextVar[str]("process")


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
class NextRelease(RecordingScheduler):
    """Has a new argument, which its leader passes before the other servers know it."""

    @quorum.command
    def assign(
        self, job: str, worker: Worker, at: quorum.Moment = quorum.NOW, *, reason: str = ""
    ) -> None:
        super().assign(job, worker, at)


@dataclass
class Awaited:
    """An agent, a replica or a server of trio, with the reads that asyncio has to await."""

    inner: Any

    def __getattr__(self, name):
        return getattr(self.inner, name)

    @property
    def server(self):
        return Awaited(self.inner.server)

    @property
    async def members(self):
        return self.inner.members

    async def records(self, prefix):
        return self.inner.records(prefix)

    async def statistics(self):
        return self.inner.statistics()


class UpgradedReplica(Awaited):
    async def do(self, command, *arguments):
        if command is Scheduler.assign:
            return await self.inner.do(NextRelease.assign, *arguments, reason="idle")
        return await self.inner.do(command, *arguments)


@asynccontextmanager
async def task_group():
    """Stand in for `asyncio.TaskGroup`."""
    async with trio.open_nursery() as nursery:
        yield SimpleNamespace(create_task=lambda coroutine: nursery.start_soon(lambda: coroutine))


class RaftNetwork(MemoryNetwork):
    """Carries the workers' connections too. A partition holds their data back, as TCP does."""

    def __init__(self):
        super().__init__()
        self.isolated: set[str] = set()
        self.nurseries: dict[str, trio.Nursery] = {}
        """For each running server, the nursery that serves its clients."""
        self._handlers: dict[str, Any] = {}

    def link(self, id):
        link: Any = super().link(id)
        link.accept_clients = partial(self._handlers.__setitem__, id)
        return link

    async def dial(self, worker, address):
        server = address.partition(":")[0]

        async def deliver(send):
            while (worker in self.isolated) != (server in self.isolated):  # noqa: ASYNC110
                await trio.sleep(1)
            with suppress(trio.BrokenResourceError):
                await send()

        def close(flush):
            with suppress(trio.BrokenResourceError):
                flush()

        await deliver(trio.lowlevel.checkpoint)
        if server not in self.nurseries:
            raise ConnectionRefusedError
        ours, theirs = memory_stream_pair()
        for stream in (ours.send_stream, theirs.send_stream):
            stream.send_all_hook = partial(deliver, stream.send_all_hook)
            stream.close_hook = partial(close, stream.close_hook)
        self.nurseries[server].start_soon(self._handlers[server], theirs)
        return ours


class World:
    """Three servers and three workers. `wait` checks the invariants every second."""

    def __init__(self, raft: quorum.testing.Cluster[RecordingScheduler], network, nursery, seed):
        self.raft, self.nursery, self.random = raft, nursery, Random(seed)
        self.raft_network, self.gossip_network = network, rumor.testing.MemoryNetwork()
        self.agents: dict[str, rumor.Agent] = {}
        self.jobs: dict[str, Worker | None] = {}
        self.evicted: list[Worker] = []
        self.running: dict[str, dict[str, int]] = {}
        """The jobs and tokens that each worker has last printed."""
        self.loads: dict[str, object] = dict.fromkeys(WORKERS, 0.5)
        self.upgraded: set[str] = set()
        self._owners: dict[int, tuple[str, str]] = {}
        self._scopes: dict[str, trio.CancelScope] = {}
        self._without_gossip: set[str] = set()
        self._seconds_to_reconnect = Counter[str]()
        self._seconds_dead = Counter[tuple[Worker, int]]()

    @property
    def workers(self) -> set[Worker]:
        """The worker processes that are running."""
        names = self.agents.keys() & WORKERS
        return {Worker(name, self.agents[name].members[name].run_id) for name in names}

    def _majority(self, isolated: set[str]) -> set[str]:
        """Return the side of a partition that has most servers running; empty if neither has."""
        sides = isolated, ADDRESSES.keys() - isolated
        return next((side for side in sides if len(side & self.raft.servers.keys()) >= 2), set())

    @property
    def leader(self) -> str | None:
        leaders = {name for name, server in self.raft.servers.items() if server.is_leader}
        return min(leaders & self._majority(self.raft_network.isolated), default=None)

    async def start(self, *names):
        for name in names:
            if name in SERVERS and name not in self.raft.servers:
                self.raft.make_machine = (
                    NextRelease if name in self.upgraded else RecordingScheduler
                )
                await self.raft.start(name)
            if name not in self.agents:
                self.agents[name] = await self.nursery.start(self._run_process, name)

    async def crash(self, *names):
        for name in sorted(self.raft.servers.keys() & names):
            quorum.testing.simulate_crash(self.raft.servers[name])
        await self.terminate(*names)

    async def terminate(self, *names):
        """Stop cleanly, as after SIGTERM."""
        for name in sorted(self.agents.keys() & names):
            del self.agents[name]
            self.running.pop(name, None)
            self._scopes[name].cancel()
            if name in SERVERS:
                del self.raft_network.nurseries[name]
                await self.raft.stop(name)
        await trio.sleep(0.01)  # until the ports are closed

    async def upgrade(self, *names):
        await self.terminate(*names)
        self.upgraded.update(set(SERVERS).intersection(names))
        await self.start(*names)

    async def restart(self, *names):
        await self.crash(*names)
        await self.start(*names)

    async def isolate(self, *names):
        """Cut these processes off from the others, in place of any earlier partition."""
        await self.cut_gossip(*names)
        await self.cut_raft(*names)

    async def cut_gossip(self, *names):
        self._without_gossip = set(names)
        self.gossip_network.cut(ADDRESSES[name] for name in names)

    async def cut_raft(self, *names):
        self.raft_network.isolated = set(names)
        self.raft_network.heal()
        self.raft_network.isolate(*names)

    async def heal(self):
        await self.isolate()

    async def do(self, command, *arguments):
        leader = await self.raft.leader()
        await self.raft.replicas[leader.name].do(command, *arguments)

    async def wait(self, seconds):
        for _ in range(seconds):
            for side in map(self._majority, (self.raft_network.isolated, self._without_gossip)):
                for name in ADDRESSES.keys() - side if side else ():
                    self._seconds_to_reconnect[name] = RECONNECT_SECONDS
            await trio.sleep(1)
            if self.leader:
                await self._check_invariants(self.raft.replicas[self.leader])
                self._seconds_to_reconnect -= Counter(ADDRESSES.keys())

    async def _check_invariants(self, leader: quorum.Replica[RecordingScheduler]):
        self.jobs, evicted = await leader.read_stale(lambda state: (state.jobs, state.evicted))
        busy = [worker for worker in self.jobs.values() if worker]
        assert len(busy) == len(set(busy)), f"a worker has two jobs: {self.jobs}"

        for worker in evicted[len(self.evicted) :]:
            is_connected = worker in self.workers and not self._seconds_to_reconnect[worker.name]
            assert not is_connected, f"{worker.name} was evicted while alive and connected"
            self.evicted.append(worker)

        name, term = leader.server.name, leader.server.term
        if name not in self._majority(self._without_gossip):
            self._seconds_dead.clear()
        self._seconds_dead.update((worker, term) for worker in set(busy) - self.workers)
        for (worker, _term), seconds in self._seconds_dead.items():
            assert seconds < EVICTION_SECONDS_MAX, f"{worker.name} is dead, but keeps its job"

    def record_output(self, name, _runs, jobs, _with_tokens, tokens, **_options):
        """Stand in for a worker's `print`."""
        self.running[name] = dict(zip(jobs, tokens, strict=True))
        for job, token in self.running[name].items():
            assert self._owners.setdefault(token, (name, job)) == (name, job), "a token is reused"

    @property
    def is_placed(self) -> bool:
        """True if every worker runs its assigned job, with that job's highest token."""
        newest = {job: token for token, (_name, job) in sorted(self._owners.items())}
        assigned = {owner.name: {job: newest.get(job)} for job, owner in self.jobs.items() if owner}
        return set(self.jobs.values()) - {None} == self.workers and assigned == self.running

    async def _run_process(self, name, task_status):
        PROCESS.set(name)
        opening = rumor.open_agent(
            name,
            bind=ADDRESSES[name],
            join=[ADDRESSES[server] for server in SERVERS],
            open_port=self.gossip_network.open_port,
            random=Random(self.random.random()),
        )
        run = self._run_server if name in SERVERS else self._run_worker
        with trio.CancelScope() as self._scopes[name]:
            await run(name, opening, task_status)

    async def _run_server(self, name, opening, task_status):
        async with trio.open_nursery() as self.raft_network.nurseries[name], opening as agent:
            task_status.started(agent)
            wrap = UpgradedReplica if name in self.upgraded else Awaited
            arguments: Any = wrap(self.raft.replicas[name]), Awaited(agent)
            await registry.run_server(*arguments)

    async def _run_worker(self, name, opening, task_status):
        connecting = quorum.connect(
            [f"{server}:7000" for server in SERVERS],
            Scheduler,
            open_stream=partial(self.raft_network.dial, name),
            random=Random(self.random.random()),
        )
        async with connecting as client, opening as agent:  # a client may be slow to close
            task_status.started(agent)
            arguments: Any = client, Awaited(agent)
            await registry.run_worker(*arguments)


def simulate(history, *, seed=0):
    """Run `history(world)` while all workers are busy. Then repair everything, and check again."""

    async def main():
        network = RaftNetwork()
        async with (
            quorum.testing.open_cluster(
                RecordingScheduler, names=SERVERS, config=RAFT, network=network
            ) as raft,
            trio.open_nursery() as nursery,
        ):
            world = World(raft, network, nursery, seed)
            for job in JOBS:
                await world.do(Scheduler.submit, job)
            with patch.multiple(
                registry,
                create=True,
                sleep=trio.sleep,
                monotonic=trio.current_time,
                TaskGroup=task_group,
                choice=world.random.choice,
                print=world.record_output,
                os=SimpleNamespace(getloadavg=lambda: [world.loads[PROCESS.get()]]),
            ):
                await recover(world)
                await history(world)
                await recover(world)
                await world.crash(*WORKERS)
                nursery.cancel_scope.cancel()

    trio.run(main, clock=MockClock(autojump_threshold=0))


async def recover(world: World):
    """Repair all faults, and wait until gossip is whole and exactly the live workers have jobs."""
    await world.heal()
    await world.start(*ADDRESSES)
    if world.upgraded:
        await world.upgrade(*sorted(set(SERVERS) - world.upgraded))
    for _ in range(EVICTION_SECONDS_MAX):
        await world.wait(2)
        is_whole = all(len(agent.living()) == len(ADDRESSES) for agent in world.agents.values())
        if is_whole and world.leader and world.is_placed:
            return
    raise AssertionError(f"the cluster has not recovered: {world.jobs}")

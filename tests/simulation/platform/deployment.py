"""One cluster on the platform: its pods, its callers, and the checks after each step."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from itertools import count
from logging import getLogger
from pathlib import Path
from random import Random
from typing import Any

import trio
from attrs import evolve, frozen

import rumor
from catalog import AgentConfig, Unavailable, connect
from catalog._cluster.config.autopilot import AutopilotConfig
from quorum._config import Config, tuned
from tests.simulation.api.checks import require
from tests.simulation.api.network import HERE
from tests.simulation.platform.application import Release
from tests.simulation.platform.ledger import Caller, Ledger
from tests.simulation.platform.network import PORT, Network
from tests.simulation.platform.pods import Pod

WAIT_MAX = 120.0
"""Seconds in which the cluster must do anything that the platform waits for."""
PROBE_SECONDS = 0.25
"""Much shorter than on a real platform, so that a probe which passes too early is noticed."""
GOSSIP = evolve(rumor.Config.lan(), probe_interval=2.0, gossip_interval=0.5)
"""Slower than the default, like the other intervals here, because each message costs CPU time."""
AUTOPILOT = AutopilotConfig(interval=3.0, stable_seconds=4.0)
"""The rules of the other clusters. The one under test draws its own."""


@frozen
class Platform:
    """What all clusters of a run share."""

    random: Random
    network: Network
    nursery: trio.Nursery
    directory: Path
    counts: Counter[str]
    first: Release
    second: Release
    faulty: Release

    def note(self, what: str) -> None:
        """Count an event, and log it."""
        self.counts[what] += 1
        getLogger("simulation").info("* %s", what)


class Deployment:
    """A cluster with the default name. Its servers are `s1`, `s2` and so on, like anybody's."""

    def __init__(
        self, name: str, platform: Platform, autopilot: AutopilotConfig = AUTOPILOT
    ) -> None:
        self.name, self.platform, self.random = name, platform, platform.random
        self.autopilot = autopilot
        self.release = platform.first
        """The release of new pods."""
        self.servers: list[Pod] = []
        """The servers that are meant to run."""
        self.agents: list[Pod] = []
        self.ledger = Ledger(name, platform.counts)
        self._pods: list[Pod] = []
        self._numbers = count(1)
        self._origin = ""
        self._raft = tuned(
            Config(heartbeat=0.75, election_timeout=2.0),
            snapshot_entries=self.random.choice((10, 1000)),
            tail_entries=5,
        )
        platform.network.services[name] = lambda: [pod.host for pod in self._pods if pod.host]

    # Pods.

    def add_server(self, *, expect: int = 3, name: str = "") -> Pod:
        """Define a server with an empty volume; it is not started."""
        pod = self._add(name or f"s{next(self._numbers)}", server=True, bootstrap_expect=expect)
        self.servers.append(pod)
        return pod

    def _add(self, name: str, **settings: Any) -> Pod:
        platform = self.platform
        config = AgentConfig(
            name,
            join=[f"{self.name}:{PORT}"],
            retry_join=300.0,
            data_dir=platform.directory / str(len(self._pods)) / self.name / name,
            insecure=True,
            gossip=GOSSIP,
            raft=self._raft,
            autopilot=self.autopilot,
            **settings,
        )
        self._pods.append(Pod(config, self.release, platform.network, platform.nursery))
        return self._pods[-1]

    async def stop(self, pods: Sequence[Pod]) -> None:
        """Kill these pods at the same moment."""
        silently = self.random.random() < 0.5
        async with trio.open_nursery() as nursery:
            for pod in pods:
                nursery.start_soon(partial(pod.stop, silently=silently))

    async def start(self, pods: Sequence[Pod], *, reuse: bool = False) -> None:
        """Start these pods in any order, at once or one after the other."""
        pause = self.random.choice((0.0, 0.3, 5.0))
        for pod in self.random.sample(pods, len(pods)):
            pod.start(reuse=reuse)
            await trio.sleep(self.random.uniform(0, pause))

    def choose(self) -> Pod:
        """Return one of the servers, and the leader more often than the others."""
        leaders = [
            server
            for server in self.servers
            if server.node and server.node.raft and server.node.raft.is_leader
        ]
        return self.random.choice(self.servers + 2 * leaders)

    # Callers.

    async def start_callers(self) -> None:
        """Start a client agent with a program in its process, and a program that connects."""
        agent, caller = self._add("c1"), Caller("c1", self.ledger)
        agent.work = lambda pod: self._call(caller, pod, pod.release)
        self.agents.append(agent)
        agent.start()
        await self.platform.nursery.start(self._connect)
        await self.wait_ready(agent)

    async def _connect(self, task_status: trio.TaskStatus[None]) -> None:
        HERE.set(self.platform.network.allocate())
        async with connect(f"{self.name}:{PORT}", self.platform.first.shop, wait=True) as client:
            task_status.started()
            await self._call(Caller("a client", self.ledger), client, self.platform.first)

    async def _call(self, caller: Caller, registry: Any, release: Release) -> None:
        while True:
            await self.random.choice((caller.write, caller.read))(registry, release)
            await trio.sleep(self.random.expovariate(1 / 2))

    # Checks.

    async def wait_ready(self, *pods: Pod) -> None:
        """Wait until the probes of these pods pass, by default those of all servers."""
        deadline = trio.current_time() + WAIT_MAX
        while why := {
            str(pod): text for pod in pods or self.servers if (text := await pod.probe())
        }:
            require(trio.current_time() < deadline, "Progress", f"not ready: {why}")
            self.check_bootstrapped_once()
            await trio.sleep(PROBE_SECONDS)

    def check_bootstrapped_once(self) -> None:
        """All servers that have applied an entry belong to one cluster, or to its successors."""
        for pod in self._pods:
            if pod.node and (raft := pod.node.raft) and raft.applied_index:
                origin = raft.statistics().cluster_id.partition("-")[0]
                self._origin = self._origin or origin
                require(origin == self._origin, "Bootstrapped once", f"{pod} is in another cluster")

    async def ask(self, method: Any) -> Any:
        """Return the answer to an operator, who tries one running server after the other."""
        with trio.move_on_after(WAIT_MAX):
            while True:
                if (pod := self.random.choice(self.servers)).node is not None:
                    with suppress(Unavailable):
                        return await pod.call(method)
                await trio.sleep(PROBE_SECONDS)
        return require(False, "Progress", f"there is no answer to {method.__name__}")

    async def check_stop(self, victim: Pod) -> None:
        """Stop a server while a command is on its way. The others must apply it, and have all."""
        self.platform.note("a server stops on readiness")
        pod = self.random.choice(
            [server for server in self.servers if server.node and server is not victim]
        )
        caller, outcomes = Caller(pod.name, self.ledger), []
        raft = pod.node.raft if pod.node else None
        term, was_leaderless = raft.term if raft else 0, False

        async def write() -> None:
            nonlocal was_leaderless
            await trio.sleep(self.random.choice((0.0, 0.0, 0.05)))
            outcomes.append(await caller.write(pod, pod.release))
            was_leaderless = raft is not None and raft.leader is None

        async with trio.open_nursery() as nursery:
            nursery.start_soon(write)
            await trio.sleep(self.random.uniform(0.0, 0.05))
            await self.stop([victim])
        for _ in range(4):
            if await caller.read(pod, pod.release):
                break
        else:
            require(False, "One server can stop", f"{pod} has no leader without {victim}")
        if raft and was_leaderless and raft.term > term + 1:
            return  # after a split vote, two election timeouts can exceed the command's timeout
        detail = f"{pod} has a leader again, but does not know the outcome of its command"
        require(outcomes != ["Indeterminate"], "A command outlasts its leader", detail)

    async def check(self) -> None:
        """Wait for the probes, stop a server on their word, and bring it back."""
        await self.wait_ready()
        self.check_bootstrapped_once()
        victim = self.choose()
        await self.check_stop(victim)
        victim.start()
        await self.wait_ready()

    async def check_agents(self) -> None:
        """The client agents have found their cluster again."""
        for pod in self.agents:
            with trio.move_on_after(WAIT_MAX) as scope:
                caller = Caller(pod.name, self.ledger)
                while not (pod.node and await caller.read(pod, pod.release)):  # noqa: ASYNC110
                    await trio.sleep(1.0)
            require(not scope.cancelled_caught, "Progress", f"{pod} finds no server")

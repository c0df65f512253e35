"""The simulated world: a queue of events in virtual time, and machines whose processes it runs.

All random decisions come from one generator and all times from one queue, so the seed determines
the whole run.

Many faults of a registry are in its tasks, not in its pure parts: a write that is repeated, a
comparison that is due, a request that waits. So the real agents run here (`site`), each in its own
process (`loops`). Raft and gossip also have simulators of their own that look deeper
(`tests.simulation.raft`, `tests.simulation.gossip`): there writes are lost in a power failure,
and every message is checked.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from heapq import heappop, heappush
from math import inf
from random import Random
from typing import Any

from catalog._cluster.config.agent import AgentConfig
from quorum._server.server import simulate_crash
from tests.simulation.registry.loops import Clock, Process
from tests.simulation.registry.network import Network, Way
from tests.simulation.registry.replicas import Replicas
from tests.simulation.registry.site import Lan, Site

__all__ = ["World"]

LEAST_SECONDS = 1e-6
"""The shortest timer, which exceeds the rounding errors of floating-point times."""
DRIFT_MAX = 0.01
"""Clocks run so much faster or slower than the world's."""


class World:
    """Machines, a network and virtual time."""

    def __init__(
        self,
        random: Random,
        *,
        config: Callable[[str, str], AgentConfig],
        watchers: Mapping[Lan, Replicas],
    ) -> None:
        self.random = random
        self.now = 0.0
        self.counts: Counter[str] = Counter()
        self._queue: list[tuple[float, int, Callable[..., None], tuple[Any, ...]]] = []
        self._sequence = 0
        self._alarms: dict[str, float] = {}
        self.network = network = Network(random, lambda: self.now, self.after, self._wake)
        self.sites: dict[str, Site] = {}
        for lan, watch in watchers.items():
            network.ways[lan.datacenter, lan.datacenter] = Way()
            for name in (*lan.servers, *lan.clients):
                site = Site(name, lan, network, config(name, lan.datacenter), watch)
                self.sites[site.id] = site
                network.add(site)

    # Time.

    def after(self, delay: float, act: Callable[..., None], *arguments: Any) -> None:
        """Do this later."""
        self._sequence += 1
        heappush(self._queue, (self.now + delay, self._sequence, act, arguments))

    def run(self, seconds: float) -> None:
        """Let that much time pass."""
        until = self.now + seconds
        while self._queue and self._queue[0][0] <= until:
            self.now, _, act, arguments = heappop(self._queue)
            act(*arguments)
        self.now = until

    # Machines.

    def within(self, lan: Lan) -> dict[str, Site]:
        """Return the machines of a data centre, by their names there."""
        return {self.sites[machine].name: self.sites[machine] for machine in lan.machines}

    def start(self, site: Site) -> None:
        """Start an agent."""
        if site.process is not None:
            return
        clock = Clock(
            lambda: self.now,
            self.random.uniform(0.0, 100_000.0),
            1.0 + self.random.uniform(-DRIFT_MAX, DRIFT_MAX),
        )
        site.started = self.now
        site.frozen_until = 0.0
        site.process = Process(site.main, clock)
        self._wake(site)

    def kill(self, site: Site) -> None:
        """Kill the process of an agent."""
        process, site.process = site.process, None
        if process is not None:
            raft = None if site.agent is None else site.agent.raft
            site.forget()
            process.kill(lambda: None if raft is None else simulate_crash(raft))
            self._check(process)

    def freeze(self, site: Site, seconds: float) -> None:
        """Pause a process for a while."""
        site.frozen_until = max(site.frozen_until, self.now + seconds)
        self.after(seconds, self._wake, site)

    def thaw(self, site: Site) -> None:
        """Resume a paused process."""
        site.frozen_until = 0.0
        self._wake(site)

    def jump(self, site: Site, seconds: float) -> None:
        """Let a machine's clock jump ahead, as after it was suspended."""
        if site.process is not None:
            site.process.clock.offset += seconds
            site.watch.jumped(seconds)
            self._wake(site)

    def _wake(self, site: Any) -> None:
        """Let a machine run until all its tasks wait."""
        process = site.process
        if process is None or self.now < site.frozen_until:
            return
        self.counts["steps"] += 1
        seconds = process.resume()
        if site.watch.failure is not None:
            raise site.watch.failure
        if not process.running:
            self._check(process)
            if site.process is process:
                site.process = None
                site.forget()
            return
        due = inf if seconds == inf else self.now + max(seconds / process.clock.rate, LEAST_SECONDS)
        if self._alarms.get(site.id, 0.0) <= self.now or due < self._alarms[site.id]:
            self._alarms[site.id] = due
            self.after(due - self.now, self._on_timer, site, due)

    def _on_timer(self, site: Site, due: float) -> None:
        if self._alarms[site.id] == due:
            self._alarms[site.id] = 0.0
            self._wake(site)

    def _check(self, process: Process) -> None:
        if process.failure is not None:
            raise process.failure

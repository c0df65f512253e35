"""While a connected majority is healthy, some server is ready, and every client's call succeeds.

A server is healthy if its process runs, its disk works, and it has caught up. A divergence does
not count against it, or a tie would excuse itself.
"""

from __future__ import annotations

from collections.abc import Collection
from itertools import combinations

import trio

from tests.simulation.api.checks import require
from tests.simulation.api.hosts import Host
from tests.simulation.api.network import Network

FAILOVER_SECONDS = 12.0
"""The time after a failure in which nothing is promised. It allows for two split votes."""

UNREADY_SECONDS_MAX = 4.0
"""The longest time without a ready server, as while a diverged leader hands over."""

POLL_SECONDS = 0.5


class Availability:
    """Knows when the cluster must be available. `run` must be running."""

    def __init__(self, hosts: Collection[Host], network: Network, clients: Collection[str]) -> None:
        self._hosts, self._network, self._clients = hosts, network, clients
        self._last_failure = self._last_ready = 0.0

    @property
    def is_promised(self) -> bool:
        """True if a connected majority is healthy, and has had time for a failover."""
        return trio.current_time() - self._last_failure > FAILOVER_SECONDS

    def call_failed(self, client: str, error: Exception) -> None:
        """Check that a client's call was allowed to fail."""
        require(not self.is_promised, "Calls succeed", f"{client} got {error!r}")

    async def run(self) -> None:
        """Watch the servers until cancelled."""
        majorities: set[tuple[object, ...]] = set()
        while True:
            await trio.sleep(POLL_SECONDS)
            previous, majorities, now = majorities, self._healthy_majorities(), trio.current_time()
            if not majorities or previous - majorities:
                self._last_failure = now
            if not self.is_promised or any(host.is_ready for host in self._hosts):
                self._last_ready = now
            is_brief = now - self._last_ready <= UNREADY_SECONDS_MAX
            require(is_brief, "Some server is ready", f"none has been since {self._last_ready} s")

    def _healthy_majorities(self) -> set[tuple[object, ...]]:
        """Return the replicas of each healthy majority that reach each other and the clients."""
        healthy = {host.name: host.replica for host in self._hosts if host.is_healthy}
        configurations = {
            replica.server.statistics().members.voters for replica in healthy.values()
        }
        return {
            tuple(healthy[name] for name in names)
            for voters in configurations
            for names in combinations(sorted(healthy.keys() & voters), len(voters) // 2 + 1)
            if self._network.connects({*names, *self._clients})
        }

"""Properties that hold between data centres, whatever happens to the links between them.

Within each data centre all properties of `tests.simulation.registry.invariants` hold as well, for
its own users and for those of others.

``Autonomy``   A data centre without faults answers writes, default reads and locks soon, even if it
               cannot reach any other.
``Crosstalk``  No member, log entry or user event of one data centre appears in another.
``Once``       A write to another data centre happens there and nowhere else: once if it was
               acknowledged, never if the error says that nothing was written, and never twice.
``Detection``  No server considers another one failed while they can exchange messages, directly or
               through a third one.
``Flapping``   While the links do not change, no failure is reported twice.
``Reach``      When the links have worked for a while, every agent can reach every data centre.
``Failover``   A prepared query without instances in its own data centre finds those of another
               one, and names that data centre.
``Reunion``    Soon after all links work again, all servers know each other.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from enum import Enum
from itertools import permutations

from attrs import define, field

from rumor._core.messages import Health
from tests.simulation.registry.invariants import Invariants, Violation
from tests.simulation.registry.network import address_of
from tests.simulation.registry.site import Site
from tests.simulation.registry.world import World

__all__ = ["REUNION_SECONDS", "Fate", "WanInvariants"]

SETTLED_SECONDS = 15.0
"""The time after its last fault in which a data centre must elect a leader."""
REUNION_SECONDS = 60.0
"""The time limit for all servers to know each other after the links heal. Each server tries to
reach a failed one every 30 s."""
STEADY_SECONDS = 60.0
"""After a change a server may be considered failed although it works again. Each server exchanges
its list of members with another one every 30 s, and corrects such a mistake then at the latest."""


class Fate(Enum):
    """The result that the author of a write received."""

    UNKNOWN = "unknown"
    DONE = "done"
    NOTHING = "nothing was written"


@define
class WanInvariants:
    """Checks the invariants between data centres."""

    world: World
    observers: Mapping[str, Invariants]
    """The observer of each data centre."""
    well: dict[str, float] = field(factory=dict)
    """The time since which each data centre has had no local faults; `inf` during faults."""
    changed: float = 0.0
    """When the links between data centres last changed."""
    whole: bool = True
    """True while all links work."""
    fates: dict[str, Fate] = field(factory=dict)
    """The outcome of each marked write, by its mark."""
    counts: Counter[str] = field(factory=Counter)
    _apart: dict[tuple[str, str], float] = field(factory=dict)
    """The end of the last period in which two servers could not exchange messages."""
    _deaths: dict[tuple[str, str], float] = field(factory=dict)
    """The time of the last failure that each server reported of each other one."""

    # Expectations.

    def is_well(self, site: Site) -> bool:
        """Return whether the agent's own data centre must answer."""
        return self.world.now - self.changed_at(site, "Autonomy") > SETTLED_SECONDS

    def all_well(self, site: Site) -> bool:
        """Return whether all data centres must answer an agent."""
        since = self.changed_at(site, "Reach")
        return self.whole and self.world.now - since > REUNION_SECONDS

    def changed_at(self, site: Site, promise: str) -> float:
        """Return the time of the last change that affects the guarantees for an agent."""
        if promise == "Autonomy":
            return max(self.well[site.datacenter], site.started)
        return max(*self.well.values(), self.changed, site.started)

    # Gossip.

    def failed(self, observer: Site, name: str) -> None:
        """Check a server's report that another one has failed."""
        target, now = self.world.sites[name], self.world.now
        last = self._deaths.get((observer.id, name), -1.0)
        self._deaths[observer.id, name] = now
        machines = max(*self.well.values(), target.started, observer.started)
        if target.process is None or now - machines < STEADY_SECONDS:
            self.counts["failures told"] += 1
        elif not self._exchange(observer, target):
            self.counts["failures told of servers out of reach"] += 1
            if last > max(self.changed, machines) + STEADY_SECONDS:
                raise Violation("Flapping", f"{observer.id} reported the failure of {name} twice")
        elif now - self._apart.get((observer.id, name), 0.0) > STEADY_SECONDS:
            raise Violation("Detection", f"{observer.id} takes {name} for dead, and it lives")

    def change_links(self) -> None:
        """Note who could not exchange messages until now: the links are about to change."""
        self.changed = self.world.now
        servers = [site for site in self.world.sites.values() if site.joined]
        for source, target in permutations(servers, 2):
            if not self._exchange(source, target):
                self._apart[source.id, target.id] = self.world.now

    def _exchange(self, site: Site, other: Site) -> bool:
        """Return whether two servers can exchange messages, directly or through a third one."""
        relays = [site for site in self.world.sites.values() if site.joined and site.process]
        return self._connected(site, other) or any(
            self._connected(site, relay) and self._connected(relay, other) for relay in relays
        )

    def _connected(self, site: Site, other: Site) -> bool:
        network = self.world.network
        return network.reaches(site.id, other.id) and network.reaches(other.id, site.id)

    def unknown_peers(self) -> dict[str, list[str]]:
        """Return the servers with incomplete member lists, and those lists."""
        servers = [site for site in self.world.sites.values() if site.joined]
        known = {
            site.id: [name for name, peer in site.peers.items() if peer.health is Health.ALIVE]
            for site in servers
        }
        return {name: others for name, others in known.items() if len(others) < len(servers)}

    # Isolation.

    def look(self) -> None:
        """Check that no gossip pool has members of another pool."""
        for site in self.world.sites.values():
            if site.agent is not None:
                self._check_peer(site)

    def _check_peer(self, site: Site) -> None:
        assert site.agent is not None
        for name, known in site.agent.node.agents.known.items():
            if known.metadata.datacenter != site.datacenter or known.address != address_of(name):
                raise Violation("Crosstalk", f"{site.id} has {known} among its neighbours")
        for name, peer in site.peers.items():
            server = self.world.sites.get(name)
            if server is None or peer.address != address_of(server.name, server.datacenter):
                raise Violation("Crosstalk", f"{site.id} has {peer} among the servers of all")

    # Writes.

    def check_marks(self) -> None:
        """Check that each marked write was applied as its outcome says."""
        found: Counter[str] = Counter()
        for datacenter, observer in self.observers.items():
            for mark in self.fates.keys() & observer.writes.keys():
                if not mark.startswith(f"once/{datacenter}/"):
                    raise Violation("Crosstalk", f"{mark} was written in {datacenter}")
                found[mark] += observer.writes[mark]
        for mark, fate in self.fates.items():
            times = found[mark]
            if times > 1 or (fate is not Fate.UNKNOWN and times != (fate is Fate.DONE)):
                raise Violation("Once", f"{mark} was written {times} times, and told: {fate.value}")
            self.counts[f"writes from afar: {fate.value}"] += 1

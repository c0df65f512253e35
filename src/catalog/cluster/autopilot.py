"""The autopilot's rules: which servers should be voters.

Raft can change its configuration, and leaves open when to do so. Here the leader decides, by the
rules of Consul's autopilot, from what gossip and Raft know about each server. It makes one change
at a time, and each is safe by itself (joint consensus):

* A server of the cluster that is not in the configuration becomes a *learner*: it receives the log
  and does not vote (thesis 4.2.1).
* A learner that has been *healthy* for some time becomes a voter. Healthy means: gossip sees it
  alive, it answered the leader recently, and it lacks only few entries.
* A server that has *left* is removed at once.
* A server that is *lost* (failed or unknown in gossip, or alive with an empty disk) is removed if
  enough others remain: a majority of the rest is healthy, and the rest are at least as many as
  at the bootstrap. So a cluster of three does not shrink when it loses a server: first a new one
  must join and become a voter. Without the second condition a cluster of five could shrink to a
  single server, which then decides alone. The condition does not apply to a server with an empty
  disk: it waits to join again under the same name, as its own replacement.

No removal leaves the healthy voters without a majority, and the leader never removes itself.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from enum import Enum

from attrs import define, evolve, field, frozen

from catalog.config import SERVERS_MAX
from catalog.config.autopilot import AutopilotConfig
from quorum.core.messages import Members

VOTERS_MAX = SERVERS_MAX
"""More voters make each write slower, without any useful gain in safety."""


class GossipStatus(Enum):
    """The state of a server in gossip."""

    ALIVE = "alive"
    """Alive, with the data of this cluster."""
    LOST = "lost"
    """Failed, or alive without the data of this cluster: it has forgotten its votes."""
    LEFT = "left"
    UNKNOWN = "unknown"
    """Gossip does not know the server."""


@frozen
class ServerStats:
    """A measurement of one server by the leader."""

    standing: GossipStatus
    contact: float | None = None
    """Seconds since it last answered; 0 for the leader; `None`: it does not receive the log."""
    trailing: int | None = None
    """Log entries that it lacks; `None`: unknown."""


@frozen
class ServerState:
    """The state of a server, as `decide` needs it."""

    standing: GossipStatus
    healthy: bool = False
    stable: float = 0.0
    """Seconds for which it has been healthy without interruption."""
    replaced: bool = False
    """True if a server with the same name and an empty disk waits to join."""


@define
class HealthTracker:
    """Remembers since when each server has been healthy or unhealthy."""

    _since: dict[str, tuple[bool, float]] = field(factory=dict)

    def note(
        self, vitals: Mapping[str, ServerStats], rules: AutopilotConfig, *, now: float
    ) -> None:
        """Take in the measurements of all servers at `now` (seconds); forget other servers."""
        health = {name: _is_healthy(vital, rules) for name, vital in vitals.items()}
        self._since = {
            name: since
            if (since := self._since.get(name)) is not None and since[0] == healthy
            else (healthy, now)
            for name, healthy in health.items()
        }

    def healthy(self, name: str) -> bool:
        """Return whether a server was healthy at the last measurement."""
        return self._since.get(name, (False, 0.0))[0]

    def since(self, name: str) -> float | None:
        """Return when the server last became healthy or unhealthy; `None`: it is unknown."""
        known = self._since.get(name)
        return None if known is None else known[1]

    def stable(self, name: str, *, now: float) -> float:
        """Return for how many seconds a server has been healthy without interruption."""
        healthy, since = self._since.get(name, (False, now))
        return now - since if healthy else 0.0


def decide(
    members: Members,
    seen: Mapping[str, ServerState],
    rules: AutopilotConfig,
    *,
    leader: str,
    size: int,
) -> tuple[Members, str] | None:
    """Return the next configuration and the reason for it; `None`: no change is needed.

    Args:
        members: the committed configuration.
        seen: the servers that gossip knows in this cluster, and all servers in `members`.
        rules: the thresholds.
        leader: the name of the leader, which is never removed.
        size: the number of servers that bootstrapped the cluster.

    """
    if members.joint:
        return None
    return (
        _remove_departed(members, seen, leader)
        or _remove_learners(members, seen, rules)
        or _promote(members, seen, rules)
        or _remove_lost(members, seen, rules, leader, size)
        or _add_learner(members, seen)
    )


def without(members: Members, name: str) -> Members:
    """Return the configuration without a server."""
    return evolve(
        members,
        voters=[one for one in members.voters if one != name],
        learners=[one for one in members.learners if one != name],
    )


def _remove_departed(
    members: Members, seen: Mapping[str, ServerState], leader: str
) -> tuple[Members, str] | None:
    for name in members.everyone:
        if seen[name].standing is GossipStatus.LEFT and name != leader:
            rest = without(members, name)
            if name in members.learners or _is_safe(rest.voters, seen):
                return rest, f"{name} has left: it is removed"
    return None


def _remove_learners(
    members: Members, seen: Mapping[str, ServerState], rules: AutopilotConfig
) -> tuple[Members, str] | None:
    for name in members.learners:
        if (
            rules.remove_lost
            and seen[name].standing is GossipStatus.LOST
            and not seen[name].replaced
        ):
            return without(members, name), f"{name} is lost: the learner is removed"
    return None


def _promote(
    members: Members, seen: Mapping[str, ServerState], rules: AutopilotConfig
) -> tuple[Members, str] | None:
    if len(members.voters) >= VOTERS_MAX:
        return None
    for name in members.learners:
        one = seen[name]
        if (
            one.standing is GossipStatus.ALIVE
            and one.healthy
            and one.stable >= rules.stable_seconds
        ):
            promoted = evolve(without(members, name), voters=[*members.voters, name])
            return promoted, f"{name} has been healthy for {one.stable:.0f} s: it becomes a voter"
    return None


def _remove_lost(
    members: Members,
    seen: Mapping[str, ServerState],
    rules: AutopilotConfig,
    leader: str,
    size: int,
) -> tuple[Members, str] | None:
    if not rules.remove_lost:
        return None
    for name in members.voters:
        one = seen[name]
        if name == leader or one.standing is not GossipStatus.LOST:
            continue
        rest = without(members, name)
        enough = len(rest.voters) >= max(size, rules.voters_min)
        if (enough or one.replaced) and _is_safe(rest.voters, seen):
            return rest, f"{name} is lost, and {len(rest.voters)} voters remain: it is removed"
    return None


def _add_learner(members: Members, seen: Mapping[str, ServerState]) -> tuple[Members, str] | None:
    for name in sorted(seen):
        if seen[name].standing is GossipStatus.ALIVE and name not in members.everyone:
            joined = evolve(members, learners=[*members.learners, name])
            return joined, f"{name} belongs to this cluster: it becomes a learner"
    return None


def _is_safe(voters: Iterable[str], seen: Mapping[str, ServerState]) -> bool:
    """Return whether a majority of these voters is healthy."""
    health = [seen[name].healthy for name in voters]
    return 2 * sum(health) > len(health)


def _is_healthy(vital: ServerStats, rules: AutopilotConfig) -> bool:
    return (
        vital.standing is GossipStatus.ALIVE
        and vital.contact is not None
        and vital.contact <= rules.contact_seconds_max
        and vital.trailing is not None
        and vital.trailing <= rules.trailing_entries_max
    )

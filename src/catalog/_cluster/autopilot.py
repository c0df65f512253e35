"""The autopilot's rules: which servers should be voters.

Raft specifies how to change the configuration, but not when. Here the leader decides, by the rules
of Consul's autopilot, from what gossip and Raft know about each server. It makes one change at a
time, and each is safe by itself (joint consensus):

* A server of the cluster that responds, and is not in the configuration, becomes a *learner*: it
  receives the log and does not vote (thesis 4.2.1). A server that lacks one of the cluster's
  commands is neither added nor promoted.
* A learner that has been *healthy* for some time becomes a voter. Each server reports its own
  health, by the rules of `quorum.health`.
* If a voter is silent at that time, the new one takes its place, in the same change. So the
  promotion waits until each voter is silent, or has answered since the learner became healthy.
* Otherwise a *dead* voter stays until an operator removes it, as in etcd. No timeout can tell it
  from one that will return, and whose vote may then be needed.
* Servers that have *left*, even the leader, are removed immediately in a single change: they wait
  only briefly, and may be a majority. A learner that gossip has lost is removed, too.

A voter that returns with an empty disk needs no change: Raft sends it the state, and then counts
its vote again. No removal leaves the healthy voters without a majority.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from enum import Enum
from typing import NamedTuple

from attrs import define, evolve, field, frozen

import quorum
from catalog._cluster.config.autopilot import AutopilotConfig
from catalog.limits import SERVERS_MAX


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
class ServerState:
    """The state of a server, as `decide` needs it."""

    status: GossipStatus
    healthy: bool = False
    stable: float = 0.0
    """Seconds for which the server has been healthy without interruption."""
    silent: bool = False
    """True for a voter that does not answer the leader."""
    seconds_since_contact: float = 0.0
    """Seconds since the server's last answer to the leader."""
    is_responsive: bool = True
    """False if the server did not answer the health check. Gossip notices a failure later."""
    is_missing_commands: bool = False
    """True if the server's class lacks a command that all voters have."""

    @property
    def eligible(self) -> bool:
        """True if the server may become a learner, or a voter once it is stable."""
        return (
            self.status is GossipStatus.ALIVE
            and self.is_responsive
            and not self.is_missing_commands
        )


class _HealthPeriod(NamedTuple):
    """The time during which a server's health has not changed."""

    healthy: bool
    started_at: float


@define
class HealthTracker:
    """Remembers since when each server has been healthy or unhealthy."""

    _periods: dict[str, _HealthPeriod] = field(factory=dict)

    def note(self, health: Mapping[str, bool], *, now: float) -> None:
        """Record which servers are healthy at `now` (seconds), and forget all other servers."""
        periods = {}
        for name, healthy in health.items():
            period = self._periods.get(name)
            if period is None or period.healthy != healthy:
                period = _HealthPeriod(healthy, now)
            periods[name] = period
        self._periods = periods

    def healthy(self, name: str) -> bool:
        """Return whether a server was healthy at the last measurement."""
        period = self._periods.get(name)
        return period is not None and period.healthy

    def since(self, name: str) -> float | None:
        """Return when the server last became healthy or unhealthy, if it has been measured."""
        period = self._periods.get(name)
        return None if period is None else period.started_at

    def stable(self, name: str, *, now: float) -> float:
        """Return for how many seconds a server has been healthy without interruption."""
        if not self.healthy(name):
            return 0.0
        return now - self._periods[name].started_at


class Decision(NamedTuple):
    """A change of the Raft configuration."""

    members: quorum.lowlevel.Members
    reason: str


def decide(
    members: quorum.lowlevel.Members,
    states: Mapping[str, ServerState],
    config: AutopilotConfig,
) -> Decision | None:
    """Return the next change of the configuration, or `None` if none is needed.

    Args:
        members: the committed configuration.
        states: the servers that gossip knows in this cluster, and all servers in `members`.
        config: the thresholds.

    """
    if members.joint:
        return None
    return (
        _remove_departed(members, states)
        or _remove_learners(members, states, config)
        or _promote(members, states, config)
        or _add_learner(members, states)
    )


def without(members: quorum.lowlevel.Members, *names: str) -> quorum.lowlevel.Members:
    """Return the configuration without these servers."""
    return evolve(
        members,
        voters=[voter for voter in members.voters if voter not in names],
        learners=[learner for learner in members.learners if learner not in names],
    )


def _remove_departed(
    members: quorum.lowlevel.Members, states: Mapping[str, ServerState]
) -> Decision | None:
    """Remove all servers that have left, unless that leaves no healthy majority."""
    departed = [name for name in members.everyone if states[name].status is GossipStatus.LEFT]
    if not departed:
        return None
    remaining = without(members, *departed)
    removes_voters = remaining.voters != members.voters
    if removes_voters and not _has_healthy_majority(remaining.voters, states):
        return None
    reason = "; ".join(f"{name} has left: it is removed" for name in departed)
    return Decision(remaining, reason)


def _remove_learners(
    members: quorum.lowlevel.Members, states: Mapping[str, ServerState], config: AutopilotConfig
) -> Decision | None:
    """With `remove_lost`, remove a learner that is dead, lacks its data, or is not in gossip."""
    if not config.remove_lost:
        return None
    for name in members.learners:
        if states[name].status in (GossipStatus.LOST, GossipStatus.UNKNOWN):
            return Decision(without(members, name), f"{name} is lost: the learner is removed")
    return None


def _promote(
    members: quorum.lowlevel.Members, states: Mapping[str, ServerState], config: AutopilotConfig
) -> Decision | None:
    """Promote a stable learner, in place of a silent voter if there is one."""
    silent_voters = _replaceable_voters(members, states, config)
    stable_seconds_min = _stable_seconds_required(members, states, config)
    for name in members.learners:
        state = states[name]
        is_stable = state.healthy and state.stable >= stable_seconds_min
        if not state.eligible or not is_stable:
            continue
        promoted = evolve(without(members, name), voters=[*members.voters, name])
        reason = f"{name} has been healthy for {state.stable:.0f} s: it becomes a voter"
        if silent_voters:
            replaced = silent_voters[0]
            promoted = without(promoted, replaced)
            reason = f"{reason} instead of {replaced}, which is lost"
        if len(promoted.voters) <= SERVERS_MAX and _has_healthy_majority(promoted.voters, states):
            return Decision(promoted, reason)
    return None


def _stable_seconds_required(
    members: quorum.lowlevel.Members, states: Mapping[str, ServerState], config: AutopilotConfig
) -> float:
    """Return how long a learner must have been healthy before it is promoted.

    Besides `config.stable_seconds`, this covers the time since each voter last answered. A voter
    that has not answered since the learner became healthy may still turn out to be silent, in which
    case the learner should replace it.
    """
    contact_ages = [
        states[name].seconds_since_contact for name in members.voters if not states[name].silent
    ]
    return max([config.stable_seconds, *contact_ages])


def _replaceable_voters(
    members: quorum.lowlevel.Members, states: Mapping[str, ServerState], config: AutopilotConfig
) -> list[str]:
    """Return the silent voters that a learner may replace; those that gossip has lost are first."""
    may_replace = config.remove_lost and len(members.voters) >= config.voters_min
    if not may_replace:
        return []
    silent_voters = [name for name in members.voters if states[name].silent]
    return sorted(silent_voters, key=lambda name: states[name].status is GossipStatus.ALIVE)


def _add_learner(
    members: quorum.lowlevel.Members, states: Mapping[str, ServerState]
) -> Decision | None:
    """Add an eligible server to the configuration, as a learner."""
    for name in sorted(states):
        if states[name].eligible and name not in members.everyone:
            extended = evolve(members, learners=[*members.learners, name])
            return Decision(extended, f"{name} belongs to this cluster: it becomes a learner")
    return None


def _has_healthy_majority(voters: Iterable[str], states: Mapping[str, ServerState]) -> bool:
    """Return whether a majority of these voters is healthy."""
    health = [states[name].healthy for name in voters]
    return health.count(True) > len(health) // 2

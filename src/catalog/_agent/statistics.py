"""The statistics that a node reports for monitoring."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol

from attrs import field, frozen

import quorum
import rumor


@frozen
class Gauge:
    """A component's metric, exported to Prometheus as `catalog_NAME`."""

    name: str
    description: str
    value: float
    labels: Mapping[str, str] = field(factory=dict, hash=False)
    """Distinguishes gauges with the same name; they must all have the same keys."""


@frozen
class NodeStatistics:
    """The statistics of a running node."""

    gossip: rumor.AgentStatistics
    connections: int
    """Connections that other nodes and clients have opened to this one."""
    waiting: int
    """The calls that wait for a change, such as blocking queries."""
    replica_age: float | None
    """Seconds since the server's replica was last known to be current, or `None` without one."""
    gossip_wan: rumor.AgentStatistics | None
    """The statistics of the WAN gossip pool, or `None` if this node is not in it."""
    gauges: tuple[Gauge, ...]
    """The gauges of the node's components."""


class Monitored(Protocol):
    """The part of `catalog.Agent` that metrics are read from."""

    @property
    def name(self) -> str:
        """The name of the agent."""

    @property
    def raft(self) -> quorum.Server | None:
        """The Raft server, once it runs."""

    def statistics(self) -> NodeStatistics:
        """Return the agent's statistics."""

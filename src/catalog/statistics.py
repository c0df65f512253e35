"""The numbers that a node reports for monitoring."""

from __future__ import annotations

from collections.abc import Mapping

from attrs import field, frozen

import rumor


@frozen
class Gauge:
    """A number of a feature, which Prometheus gets as `catalog_NAME`."""

    name: str
    description: str
    value: float
    labels: Mapping[str, str] = field(factory=dict, hash=False)
    """Distinguishes gauges with the same name; they must all have the same keys."""


@frozen
class NodeStatistics:
    """Numbers about a running node."""

    gossip: rumor.AgentStatistics
    connections: int
    """Connections that other nodes and clients have opened to this one."""
    waiting: int
    """Their requests that wait for a change (blocking queries)."""
    replica_age: float | None
    """Seconds since the server's replica was last known to be current; `None`: no server."""
    gossip_wan: rumor.AgentStatistics | None
    """The WAN gossip pool; `None`: this node is not in it."""
    gauges: tuple[Gauge, ...]
    """The numbers of its features."""

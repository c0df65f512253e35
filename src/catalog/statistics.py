"""The numbers that an agent reports for monitoring."""

from __future__ import annotations

from collections.abc import Mapping

from attrs import field, frozen

import rumor
from catalog.features.services.checks import Status


@frozen
class AgentStatistics:
    """Numbers about a running agent."""

    gossip: rumor.AgentStatistics
    services: int
    """Services that are registered with this agent."""
    connections: int
    """Connections that other agents and clients have opened to this one."""
    waiting: int
    """Their requests that wait for a change (blocking queries)."""
    replica_age: float | None
    """Seconds since the server's replica was last known to be current; `None`: no server."""
    gossip_wan: rumor.AgentStatistics | None
    """The WAN gossip pool; `None`: this agent is not in it."""
    checks: Mapping[Status, int] = field(factory=dict, hash=False)
    """The number of checks of this agent with each status."""

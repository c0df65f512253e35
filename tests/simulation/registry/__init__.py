"""The simulator of the whole registry: servers, agents and users in virtual time, from a seed.

    python -m tests.simulation registry --seeds 20

It runs the agents as `catalog._agent.compose` assembles them, each in a trio loop with its own
clock, over a network in memory. `world` explains why. `invariants` and `chaos` list the properties
that are checked. `agentless` is a second scenario, for programs that have no agent, and
`kept_rows` a third, for rows that change during outages.
"""

from __future__ import annotations

from tests.simulation.registry.chaos import Report, run
from tests.simulation.registry.invariants import Violation

__all__ = ["Report", "Violation", "run"]

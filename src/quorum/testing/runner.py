"""`simulate`: runs a state machine and its clients in simulated clusters under faults."""

from __future__ import annotations

from typing import Any

SEED = "SIMULATE_SEED"
"""The environment variable that selects one seed, to repeat its run."""


class SimulationFailed(AssertionError):
    """The run of a seed failed; the text describes the fault, and how to repeat the run."""


def simulate(machine: Any, **options: Any) -> Any:
    """Run a state machine on the core's simulator, until the next commit uses real servers."""
    from quorum.testing import core_runner  # noqa: PLC0415

    return core_runner.simulate(machine, **options)

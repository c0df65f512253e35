"""`python -m tests.simulation platform` simulates a cluster on a container platform."""

from __future__ import annotations

from collections.abc import Sequence

from tests.simulation.api.__main__ import run_seeds
from tests.simulation.platform.run import run


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command; the exit code is 1 after a violation."""
    return run_seeds(run, "platform", __doc__, arguments)

"""A deterministic simulation of Raft's bare core under faults, with any state machine.

    from tests.simulation.raft.world import run

    report = run(7, machine=Counter, command=lambda random: b"+%d" % random.randrange(9))
    assert not report.violations, report.violations[0]

Every message, disk write, crash and clock is simulated, in virtual time, from one generator, so a
seed reproduces the whole run. `python -m tests.simulation raft` sweeps seeds.
"""

from tests.simulation.raft.world.faults import Faults
from tests.simulation.raft.world.report import Finding, Report
from tests.simulation.raft.world.trial import run

__all__ = ["Faults", "Finding", "Report", "run"]

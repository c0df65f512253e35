"""The violations and coverage counters of one or more runs.

The counters distinguish a run that passed from one that exercised nothing.
"""

from __future__ import annotations

from collections import Counter
from math import inf
from typing import Any

from attrs import define, field

from tests.simulation.raft.world.trace import Record

UNDECIDED = ("history too concurrent to decide", "majority of disks lost")
"""The counts of runs whose linearizability or liveness could not be checked."""
UNDECIDED_SHARE_MAX = 0.1


@define
class Finding:
    """A violation, and the command that reproduces it."""

    seed: int
    step: int
    time: float
    promise: str
    detail: str
    replay: str

    def __str__(self) -> str:
        return (
            f"seed {self.seed}, step {self.step}, {self.time:.4f} s: {self.promise}: {self.detail}"
            f"\n    replay: {self.replay}"
        )


@define
class Report:
    """Counts of one run, or of many added together."""

    seeds: int = 0
    steps: int = 0
    """Calls of `Raft.step`."""
    inputs: int = 0
    """The number of events passed to these calls."""
    commits: int = 0
    operations: Counter[str] = field(factory=Counter)
    """Clients' calls, by kind and outcome."""
    faults: Counter[str] = field(factory=Counter)
    events: Counter[str] = field(factory=Counter)
    """Elections, truncations, snapshots, joint configurations, ..."""
    simulated: float = 0.0
    """Seconds of virtual time, of all runs together."""
    shortest: float = inf
    """Seconds of virtual time in the shortest run: nothing that takes longer was tried in it."""
    violations: list[Finding] = field(factory=list)
    digests: dict[int, str] = field(factory=dict)
    """By seed: equal digests are equal runs."""
    timeline: list[Record] = field(factory=list)
    """The events of a traced run in order; `pages` formats them."""

    def add(self, other: Report) -> None:
        """Add the results of another run."""
        self.seeds += other.seeds
        self.steps += other.steps
        self.inputs += other.inputs
        self.commits += other.commits
        self.operations.update(other.operations)
        self.faults.update(other.faults)
        self.events.update(other.events)
        self.simulated += other.simulated
        self.shortest = min(self.shortest, other.shortest)
        self.violations.extend(other.violations)
        self.digests.update(other.digests)
        self.timeline.extend(other.timeline)

    @property
    def why_undecided(self) -> str:
        """Why these runs prove too little, even without a violation; empty if they suffice."""
        undecided = sum(self.faults[name] for name in UNDECIDED)
        if undecided > UNDECIDED_SHARE_MAX * self.seeds:
            return (
                f"{undecided} of {self.seeds} runs are undecided: use fewer --steps, more --seeds"
            )
        return "" if self.commits else "nothing was committed: use more --steps"

    def as_dict(self, *, seconds: float) -> dict[str, Any]:
        """Return the report for JSON output; `seconds` is the run's wall-clock time."""
        return {
            "seeds": self.seeds,
            "steps": self.steps,
            "inputs": self.inputs,
            "commits": self.commits,
            "simulated_seconds": round(self.simulated, 3),
            "shortest_run_seconds": round(self.shortest, 3) if self.seeds else 0.0,
            "seconds": round(seconds, 3),
            "operations": dict(sorted(self.operations.items())),
            "faults": dict(sorted(self.faults.items())),
            "events": dict(sorted(self.events.items())),
            "violations": [
                {
                    "seed": violation.seed,
                    "step": violation.step,
                    "time": violation.time,
                    "promise": violation.promise,
                    "detail": violation.detail,
                    "replay": violation.replay,
                }
                for violation in self.violations
            ],
        }

    def as_text(self, *, seconds: float) -> str:
        """Return the report as human-readable text."""

        def line(title: str, counts: Counter[str]) -> str:
            inner = ", ".join(f"{name} {count}" for name, count in sorted(counts.items()) if count)
            return f"{title:<12} {inner or 'none'}"

        took = max(seconds, 1e-9)
        rates = f"{self.seeds / took:.1f} seeds/s, {self.inputs / took:.0f} inputs/s"
        return "\n".join(
            [
                f"{self.seeds} seeds, {self.steps} steps, {self.commits} commits",
                f"{self.inputs} inputs in {seconds:.1f} s ({rates})",
                f"{self.simulated:.0f} s simulated, the shortest run {self.shortest:.1f} s",
                line("operations", self.operations),
                line("faults", self.faults),
                line("events", self.events),
                f"violations   {len(self.violations) or 'none'}",
                *(f"  {finding}" for finding in self.violations),
            ]
        )

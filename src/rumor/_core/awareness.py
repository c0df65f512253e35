"""Local health: how far a member may trust its own accusations (Lifeguard's LHA-Probe).

A member that is short of CPU time or has a bad link receives acks late, and falsely suspects
others. It therefore keeps a score of the evidence that it is at fault itself: a failed probe (+1),
a missing nack from a helper (+1 each), and an accusation that it had to refute (+1). A successful
probe lowers the score by one. The probe interval and probe timeout are multiplied by one plus the
score.

These are the rules of the paper. Some implementations count a failed probe only by the missing
nacks, and stretch the interval but not the timeout. We depart from the paper in two ways:

- A failed probe and its missing nacks count only when the target proves to be alive: it answers
  late, sends another ping or answer, or refutes a suspicion. The silence of dead members says
  nothing about this one. By the paper's rule the survivors of a mass failure probe nine times less
  often, just when they have the most to detect. But a probe that this member itself finished late
  counts immediately, because the member is then known to be slow.
- A member that is alone has no target to probe, so its score falls by one in each period.
"""

from __future__ import annotations

from attrs import define, field

from rumor._core.messages import Name


@define
class Awareness:
    """The score, between 0 (healthy) and `score_max`."""

    score_max: int
    score: int = 0
    pending_penalties: dict[Name, int] = field(factory=dict)
    """The living members that owe an answer, each with the points of its failed probes."""

    def record_failed_probe(self, target: Name, helpers: list[Name]) -> None:
        """Note a failed probe and the helpers that did not answer; it does not count yet."""
        self.pending_penalties[target] = self.pending_penalties.get(target, 0) + 1 + len(helpers)
        for helper in helpers:
            self.pending_penalties.setdefault(helper, 0)

    def record_alive(self, name: Name) -> None:
        """Count the failed probes of a member that has proved to be alive."""
        if name in self.pending_penalties:
            self.raise_score(self.pending_penalties.pop(name))

    def raise_score(self, points: int = 1) -> None:
        """Raise the score after signs that the fault is our own."""
        self.score = min(self.score + points, self.score_max)

    def improve(self) -> None:
        """Lower the score after a successful probe."""
        self.score = max(self.score - 1, 0)

    @property
    def scale(self) -> int:
        """The factor by which probe intervals and timeouts are stretched; 1 if healthy."""
        return self.score + 1

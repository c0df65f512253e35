"""Runs with random faults and drifting clocks in which all members publish and delete records.

``RecordConvergence``  once the faults are over and the member lists are equal, all copies are
                       current within `EXCHANGES_MAX` exchange intervals. A later change of a small
                       record takes at most one gossip interval for each member.
"""

from __future__ import annotations

from rumor._core.events import PublishRequested
from rumor._core.record_set import WINDOW
from tests.simulation.gossip.chaos import Chaos
from tests.simulation.gossip.record_invariants import RecordInvariants
from tests.simulation.gossip.report import Report

DRIFT = 0.05
EXCHANGES_MAX = 3
SIZES = (None, None, 0, 10, 200, 2_000)
"""The lengths of values; ``None`` deletes, and the last one fits into no usual datagram."""


def run(
    seed: int, *, nodes: int | None = None, periods: float = 150.0, trace: bool = False
) -> Report:
    """Run one seed: the same arguments always give the same run."""
    return RecordChaos(seed, nodes=nodes, periods=periods, trace=trace).run()


class RecordChaos(Chaos):
    """One run."""

    def run(self) -> Report:
        """See `Chaos.run`."""
        self.replay += " --records"
        self.model = self.world.records = RecordInvariants(len(self.names))
        self.world.drift = DRIFT
        self.world.after(0, self._publish)
        return super().run()

    def _publish(self) -> None:
        world, random = self.world, self.random
        if self.is_healed:
            return
        world.after(self.period * random.expovariate(1), self._publish)
        for host in random.sample(world.up(), min(1, len(world.up()))):
            for _ in range(random.choice((1, 1, 1, 1, 3, 3, 2 * WINDOW))):
                size = random.choice(SIZES)
                value = None if size is None else random.randbytes(size)
                world.tell(host, [PublishRequested(random.choice("abcde"), value)])

    def _lists_are_equal(self) -> None:
        within = EXCHANGES_MAX * self.world.config.tuning.exchange_interval / self.period
        self._await("RecordConvergence", self._outdated, within=within)

    def _check_delivery(self) -> None:
        self.world.tell(self.world.up()[0], [PublishRequested("last", b"")])
        within = len(self.names) * self.world.config.gossip_interval / self.period
        self._await("RecordConvergence", self._outdated, within=within)

    def _outdated(self) -> str:
        models = {
            node.name: self.model.of(node.core._state) for node in self.world.up() if node.core
        }
        truth = {name: model.history[-1] for name, model in models.items() if model.history[-1]}
        return ", ".join(name for name, model in models.items() if model.reported != truth)

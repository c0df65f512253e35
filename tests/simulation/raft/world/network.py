"""A network that loses, delays, repeats and reorders messages, and cuts links one way or both.

It decides about a message twice: `copies` when it is sent (is the link cut? is it lost? when does
each copy arrive?), and `open` again when it arrives, so that a partition also catches what is under
way. Copies of different messages race freely, unless the links have a `Faults.bandwidth`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from random import Random

from attrs import Factory, define

from quorum._core.messages import NodeId
from tests.simulation.raft.world.faults import Faults


@define
class Network:
    """The connectivity, latency and faults of all links."""

    random: Random
    latency: float
    """Usual seconds from server to server."""
    faults: Faults = Factory(Faults)
    counts: Counter[str] = Factory(Counter)
    """Faults injected so far, by kind."""
    extra: dict[tuple[NodeId, NodeId], float] = Factory(dict)
    """Links that are slow at present, each in its direction, and by how many seconds."""
    _cut: set[tuple[NodeId, NodeId]] = Factory(set)
    carried: Counter[NodeId] = Factory(Counter)
    """The bytes that links of limited speed have carried towards each server."""
    _busy_until: dict[tuple[NodeId, NodeId], float] = Factory(dict)

    def open(self, sender: NodeId, to: NodeId) -> bool:
        """Return True if the link in this direction carries anything at present."""
        return (sender, to) not in self._cut

    def copies(self, sender: NodeId, to: NodeId) -> tuple[float, ...]:
        """Return the delay in seconds of each copy of a message; an empty result means loss."""
        if not self.open(sender, to):
            self.counts["cut"] += 1
            return ()
        if self._fault_occurs("loss", self.faults.loss):
            return ()
        extra = self.extra.get((sender, to), 0.0)
        delays = [self._delay() + extra]
        if self._fault_occurs("duplicate", self.faults.duplicate):
            latencies = self.random.choice((10, 10, 10, 1000))  # some outlast terms and restarts
            delays.append(
                self._delay() + extra + self.latency * self.random.expovariate(1 / latencies)
            )
        return tuple(delays)

    def enqueue(self, sender: NodeId, to: NodeId, size: int, now: float) -> tuple[float, float]:
        """Queue bytes on a link of limited speed; return the delays of the first and the last."""
        assert self.faults.bandwidth
        start = max(now, self._busy_until.get((sender, to), now))
        end = self._busy_until[sender, to] = start + size / self.faults.bandwidth
        self.carried[to] += size
        return start - now + self.latency, end - now + self.latency

    @property
    def cuts(self) -> list[tuple[NodeId, NodeId]]:
        """The links that are closed, each in its direction."""
        return sorted(self._cut)

    def slow_down(self, names: Sequence[NodeId], seconds: float) -> None:
        """Make some links slow, each direction by itself: by up to `seconds`, often by far less."""
        share = self.random.random()
        self.extra = {
            (source, target): seconds * 10 ** self.random.uniform(-2, 0)
            for source in names
            for target in names
            if source != target and self.random.random() < share
        }

    def heal(self) -> None:
        """Open all links."""
        self._cut.clear()

    def cut(self, sender: NodeId, to: NodeId) -> None:
        """Close the link in this direction only."""
        self._cut.add((sender, to))

    def isolate(self, names: Sequence[NodeId], everyone: Sequence[NodeId]) -> None:
        """Cut these servers off from all that are not among them, in both directions."""
        for name in names:
            for other in everyone:
                if other not in names:
                    self.cut(name, other)
                    self.cut(other, name)

    def partition(self, everyone: Sequence[NodeId]) -> str:
        """Cut the network in one of the shapes that have stopped real clusters; say which."""
        self.heal()
        names = list(everyone)
        self.random.shuffle(names)
        half = self.random.randint(1, max(1, len(names) - 1))
        shape = self.random.choice(("split", "isolate", "one way", "bridge", "link", "ring"))
        match shape:
            case "split":
                self.isolate(names[:half], everyone)
            case "isolate":
                self.isolate(names[:1], everyone)
            case "one way":
                # The first server can only receive, or only send.
                inward = self.random.random() < 0.5
                for other in names[1:]:
                    self.cut(*((other, names[0]) if inward else (names[0], other)))
            case "bridge":
                # Two halves, and one server that reaches both.
                self.isolate(names[1 : 1 + half], names[1:])
            case "link":
                self.isolate(names[:1], names[:2])
            case _:
                # Each sees its two neighbours only.
                for place, name in enumerate(names):
                    self.isolate([name], names[place + 2 : place + len(names) - 1])
        self.counts[f"partition: {shape}"] += 1
        return shape

    def _delay(self) -> float:
        delay = self.latency * self.random.uniform(0.1, 2)
        if self._fault_occurs("delay", self.faults.delay):
            delay += self.latency * self.random.expovariate(0.05)
        return delay

    def _fault_occurs(self, kind: str, chance: float) -> bool:
        struck = self.random.random() < chance
        self.counts[kind] += struck
        return struck

"""A model of a WAN link, with delay, loss and packets in transit.

The caller supplies time and randomness. `catalog.interfaces.demo.relay` has the sockets.
"""

from __future__ import annotations

from heapq import heappop, heappush
from math import inf
from random import Random
from typing import Generic, TypeVar

from attrs import define, field

Thing = TypeVar("Thing")


@define
class Link:
    """One direction between two data centres; it may be changed at any time."""

    delay: float = 0.0
    """The one-way delay in seconds."""
    jitter: float = 0.0
    """The maximum random extra delay in seconds, which can reorder datagrams."""
    loss: float = 0.0
    """The share of packets that never arrive."""
    random: Random = field(factory=Random, repr=False)
    cut: bool = False

    def passes(self) -> bool:
        """Decide whether a packet that is sent now will arrive."""
        return not self.cut and self.random.random() >= self.loss

    def latency(self) -> float:
        """Draw how many seconds a packet takes."""
        return self.delay + self.jitter * self.random.random()


@define
class Transit(Generic[Thing]):
    """A queue of packets in transit, ordered by arrival time."""

    room: int
    """The capacity. Further packets are dropped, as by a router with a full queue."""
    _heap: list[tuple[float, int, Thing]] = field(factory=list)
    _count: int = 0  # breaks ties, so that packets are never compared

    def put(self, thing: Thing, *, arrival: float) -> bool:
        """Queue a packet; return False if the queue is full."""
        if len(self._heap) >= self.room:
            return False
        self._count += 1
        heappush(self._heap, (arrival, self._count, thing))
        return True

    @property
    def deadline(self) -> float:
        """The arrival time of the next packet; `inf` if there is none."""
        return self._heap[0][0] if self._heap else inf

    def take(self, now: float) -> list[Thing]:
        """Remove and return the packets that have arrived, earliest first."""
        arrived = []
        while self.deadline <= now:
            arrived.append(heappop(self._heap)[2])
        return arrived

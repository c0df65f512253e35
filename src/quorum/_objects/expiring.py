"""The base class for replicated objects whose contents expire."""

from __future__ import annotations

from abc import ABC, abstractmethod

from quorum._machine.running import NOW, Moment
from quorum._objects.commands import command


class Expiring(ABC):
    """A replicated object, or a part of one, that changes when cluster time passes.

    Replicas change only through log entries. So the leader of `open_replica` proposes `tick` when
    `next_expiry` has come, and all replicas expire the same contents at the same entry.
    """

    @abstractmethod
    def next_expiry(self) -> float | None:
        """Return the cluster time in seconds at which something expires next; None if never."""

    @abstractmethod
    def _expire(self, now: float) -> None:
        """Remove everything that expires at the cluster time `now`, or before."""

    @command
    def tick(self, at: Moment = NOW) -> float:
        """Remove what has expired, and return the cluster time in seconds."""
        self._expire(at.time)
        return at.time

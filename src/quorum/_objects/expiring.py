"""The base class for replicated objects whose contents expire."""

from __future__ import annotations

from abc import ABC, abstractmethod

from quorum._machine.running import NOW, Moment
from quorum._objects.commands import command
from quorumkit._urgent import urgent


class Expiring(ABC):
    """A replicated object, or a part of one, that changes as cluster time passes.

    Replicas change only through log entries, so the leader proposes `tick` when `next_expiry` is
    reached. All replicas then expire the same contents at the same entry. `serve`, `quorum serve`
    and `open_replica` all do this by themselves.

    A subclass implements `next_expiry` and `_expire(now)`, which removes everything that is due at
    the cluster time `now`, in seconds. Do not override `tick`.
    """

    @abstractmethod
    def next_expiry(self) -> float | None:
        """Return the next expiry time, in seconds of cluster time; None if nothing will expire."""

    @abstractmethod
    def _expire(self, now: float) -> None:
        """Remove everything that expires at the cluster time `now`, or before."""

    @command
    @urgent
    def tick(self, at: Moment = NOW) -> float:
        """Remove expired contents and return the cluster time in seconds."""
        self._expire(at.time)
        return at.time

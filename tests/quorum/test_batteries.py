"""Unit tests of the replicated data structures, without a cluster."""

from __future__ import annotations

from quorum import Moment
from quorum.batteries import Locks


def test_expired_locks_are_deleted():
    """Otherwise the locks of crashed holders would accumulate."""
    locks = Locks()
    assert (1, 0.0) == locks.acquire("a", "ann", 5.0, Moment(index=1, time=0.0))
    assert (2, 0.0) == locks.acquire("b", "bob", 5.0, Moment(index=2, time=1.0))
    assert (0, 1.0) == locks.acquire("b", "ann", 5.0, Moment(index=3, time=5.0))

    assert ["b"] == list(locks.held)
    assert not locks.renew("a", 1, 5.0, Moment(index=4, time=5.0))
    assert locks.renew("b", 2, 5.0, Moment(index=5, time=5.0))

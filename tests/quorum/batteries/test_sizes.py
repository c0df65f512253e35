"""The batteries are bounded in bytes."""

from __future__ import annotations

from attrs import frozen

from quorum.batteries import Leases, Queue
from quorum.batteries.leases import HISTORY_BYTES_MAX
from quorum.batteries.sizes import size_of

MEGABYTE = b"x" * (1 << 20)


@frozen
class Job:
    """A value with fields."""

    parts: dict[str, list[bytes]]


def test_the_size_includes_all_contents():
    """Text counts in UTF-8."""
    assert 2 << 20 < size_of(Job({"a": [MEGABYTE, MEGABYTE]})) < (2 << 20) + 200
    assert size_of("€" * 100) > 300


def test_the_history_of_leases_is_bounded_in_bytes():
    """A watcher that is further behind is told so, and one of other keys keeps up."""
    leases, after = Leases[bytes](), 0
    for _ in range(100):
        leases.put("key", MEGABYTE)
        after, found = leases.changes("other", after)
        assert found == []

    assert HISTORY_BYTES_MAX / 2 < size_of(leases.history) <= HISTORY_BYTES_MAX
    assert leases.changes("key", 50) == (50, None)


def test_a_queue_takes_no_more_than_a_result_can_hold():
    """The rest stays in the queue, and a large item is taken alone."""
    queue = Queue[bytes]()
    for item in (MEGABYTE * 6, *[MEGABYTE] * 5):
        queue.put(item)

    assert [len(queue.take(100)) for _ in range(4)] == [1, 3, 2, 0]

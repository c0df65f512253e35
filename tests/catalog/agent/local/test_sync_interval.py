"""Tests of the anti-entropy interval, which follows Consul."""

from __future__ import annotations

from functools import partial
from random import Random

import pytest

from catalog._agent.local.sync_interval import SyncInterval, spread


@pytest.mark.parametrize(
    ("agents", "expected"),
    [(1, 1), (128, 1), (129, 2), (256, 2), (257, 3), (512, 3), (1024, 4), (8192, 7)],
)
def test_the_interval_grows_with_each_doubling_of_the_cluster(agents, expected):
    """The growth begins at 128 agents."""
    assert expected == spread(agents)


def test_full_sync_intervals_stay_within_their_bounds():
    """The delay is at least one interval, plus a random part that grows with the cluster."""
    small, pace = (SyncInterval(60.0, Random(1), partial(int, agents)) for agents in (100, 1024))
    few = [small.next_full() for _ in range(1000)]
    many = [pace.next_full() for _ in range(1000)]
    soon = [pace.after_server() for _ in range(1000)]

    assert 60 <= min(few) < 63
    assert 117 < max(few) <= 120
    assert 60 <= min(many) < 72
    assert 288 < max(many) <= 300
    assert 0 <= min(soon) < max(soon) <= 12
    assert all(150 <= pace.next_outputs() <= 450 for _ in range(100))


def test_retries_back_off_until_one_succeeds():
    """The backoff limits the load on a cluster without a leader."""
    pace = SyncInterval(60.0, Random(1), lambda: 1)
    gaps = [pace.next_attempt() for _ in range(20)]
    assert gaps[0] <= 0.5
    assert 7.5 <= gaps[-1] <= 15

    pace.next_full()
    assert pace.next_attempt() <= 0.5

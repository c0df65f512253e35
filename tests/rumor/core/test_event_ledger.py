"""The ledger counts each user event once, and keeps a limited number of series."""

from __future__ import annotations

from itertools import permutations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rumor._core import event_ledger
from rumor._core.event_ledger import EventLedger, OriginProgress
from rumor._core.messages import EventCount


def test_only_missing_events_count_as_lost() -> None:
    """The delivered count then advances past the events that arrived out of order."""
    series = OriginProgress(clock=0)
    for number in (1, 3, 6, 8):
        series.add(number)

    assert (1, 8) == (series.count, series.highest)
    assert [3, 0] == [series.skip_to(5), series.skip_to(5)]
    assert (6, {8}) == (series.count, series.out_of_order)


def test_eviction_of_event_senders_is_independent_of_arrival_order(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Events of a dropped series are not delivered again, but later ones are."""
    monkeypatch.setattr(event_ledger, "SERIES_MAX", 2)
    counts = [EventCount(name, 1, 5, clock) for clock, name in enumerate("abcd", 1)]
    for order in permutations(counts):
        full = EventLedger(order)
        assert tuple(counts[2:]) == full.counts
        assert not full.is_new(2, "b", 1, 5)
        assert full.is_new(9, "b", 1, 6)


@given(st.lists(st.tuples(st.booleans(), st.integers(1, 20))))
def test_each_event_is_delivered_or_reported_lost_exactly_once(
    steps: list[tuple[bool, int]],
) -> None:
    """This holds in any order of arrival."""
    series, accounted = OriginProgress(clock=0), 0
    for has_arrived, number in steps:
        if not has_arrived:
            accounted += series.skip_to(number)
        elif number > series.count and number not in series.out_of_order:
            series.add(number)
            accounted += 1
    accounted += series.skip_to(series.highest)

    assert accounted == series.count == max((number for _, number in steps), default=0)
    assert not series.out_of_order

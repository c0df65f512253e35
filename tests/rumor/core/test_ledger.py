"""The ledger counts each user event once, and keeps a limited number of series."""

from __future__ import annotations

from itertools import permutations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rumor._core import ledger
from rumor._core.ledger import Ledger, Series
from rumor._core.messages import EventCount


def test_only_missing_events_are_given_up() -> None:
    """The count then passes those that had overtaken them."""
    series = Series(clock=0)
    for number in (1, 3, 6, 8):
        series.add(number)

    assert (1, 8) == (series.count, series.highest)
    assert [3, 0] == [series.give_up(5), series.give_up(5)]
    assert (6, {8}) == (series.count, series.ahead)


def test_full_ledgers_keep_the_same_series_in_any_order(monkeypatch: pytest.MonkeyPatch) -> None:
    """Events of a dropped series are not delivered again, but later ones are."""
    monkeypatch.setattr(ledger, "SERIES_MAX", 2)
    counts = [EventCount(name, 1, 5, clock) for clock, name in enumerate("abcd", 1)]
    for order in permutations(counts):
        full = Ledger(order)
        assert tuple(counts[2:]) == full.counts
        assert not full.is_new(2, "b", 1, 5)
        assert full.is_new(9, "b", 1, 6)


@given(st.lists(st.tuples(st.booleans(), st.integers(1, 20))))
def test_each_event_of_a_series_is_delivered_or_given_up_once(
    steps: list[tuple[bool, int]],
) -> None:
    """This holds in any order of arrival."""
    series, accounted = Series(clock=0), 0
    for has_arrived, number in steps:
        if not has_arrived:
            accounted += series.give_up(number)
        elif number > series.count and number not in series.ahead:
            series.add(number)
            accounted += 1
    accounted += series.give_up(series.highest)

    assert accounted == series.count == max((number for _, number in steps), default=0)
    assert not series.ahead

"""The memory of queries."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rumor._core.history import QueryHistory
from rumor._core.messages import EventKey


def key_of(clock: int, origin: str = "a", sequence: int = 0) -> EventKey:
    """Make the key of a query."""
    return clock, origin, 0, sequence


keys = st.builds(key_of, st.integers(0, 9), st.sampled_from("abc"), st.integers(0, 2))


@pytest.mark.long
@given(st.lists(keys, max_size=60), st.integers(1, 8))
def test_the_history_keeps_the_latest_queries_and_detects_duplicates(
    heard: list[EventKey], count_max: int
) -> None:
    """The history keeps the greatest keys, in any order of arrival."""
    memory, delivered = QueryHistory(), list[EventKey]()
    for key in heard:
        if memory.is_new(key):
            delivered.append(key)
            memory.add(key, count_max)
    everything = sorted(set(heard))

    assert [key for key in everything if key in memory] == everything[-count_max:]
    assert len(delivered) == len(set(delivered))


def test_dropped_queries_are_not_new() -> None:
    """A query older than the history may be a duplicate, so it is dropped."""
    memory = QueryHistory()
    for clock in (5, 6, 7):
        memory.add(key_of(clock), 2)

    assert [9] == [clock for clock in (4, 5, 7, 9) if memory.is_new(key_of(clock))]
    assert key_of(5) not in memory

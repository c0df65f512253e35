"""The memory of queries."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rumor._core.history import QueryHistory
from rumor._core.messages import EventKey, Query


def query(clock: int, origin: str = "a", sequence: int = 0) -> Query:
    """Make a query."""
    return Query(clock, origin, 0, sequence, "load", b"", ("10.0.0.1", 1), 1, acks=False, relays=0)


queries = st.builds(query, st.integers(0, 9), st.sampled_from("abc"), st.integers(0, 2))


@pytest.mark.long
@given(st.lists(queries, max_size=60), st.integers(1, 8))
def test_the_history_keeps_the_latest_queries_and_detects_duplicates(
    heard: list[Query], count_max: int
) -> None:
    """The history keeps the greatest keys, in any order of arrival."""
    memory, delivered = QueryHistory(), list[EventKey]()
    for event in heard:
        if memory.is_new(event.key):
            delivered.append(event.key)
            memory.add(event, count_max)
    everything = sorted({event.key for event in heard})

    assert [key for key in everything if memory.get(key)] == everything[-count_max:]
    assert len(delivered) == len(set(delivered))


def test_dropped_queries_are_not_new() -> None:
    """A query older than the history may be a duplicate, so it is dropped."""
    memory = QueryHistory()
    for clock in (5, 6, 7):
        memory.add(query(clock), 2)

    assert [9] == [clock for clock in (4, 5, 7, 9) if memory.is_new(query(clock).key)]
    assert memory.get(query(5).key) is None

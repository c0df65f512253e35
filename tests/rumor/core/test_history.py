"""The memory of user events."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rumor.core.history import History
from rumor.core.messages import EventKey, UserEvent


def event(clock: int, origin: str = "a", sequence: int = 0) -> UserEvent:
    """Make an event."""
    return UserEvent(clock, origin, 0, sequence, "deploy", b"")


events = st.builds(event, st.integers(0, 9), st.sampled_from("abc"), st.integers(0, 2))


@pytest.mark.long
@given(st.lists(events, max_size=60), st.integers(1, 8))
def test_the_history_keeps_the_latest_events_and_detects_duplicates(
    heard: list[UserEvent], count_max: int
) -> None:
    """The history keeps the greatest keys, in any order of arrival."""
    memory, delivered = History[UserEvent](), list[EventKey]()
    for one in heard:
        if memory.is_new(one.key):
            delivered.append(one.key)
            memory.add(one, count_max)
    everything = sorted({one.key for one in heard})

    assert memory.keys == tuple(everything[-count_max:])
    assert len(delivered) == len(set(delivered))
    assert [one.key for one in memory.events] == list(memory.keys)


def test_dropped_events_are_neither_new_nor_requested() -> None:
    """An event older than the history may be a duplicate, so it is dropped."""
    memory = History[UserEvent]()
    for clock in (5, 6, 7):
        memory.add(event(clock), 2)
    give, missing = memory.compare((event(4).key, event(5).key, event(7).key, event(9).key))

    assert not memory.is_new(event(5).key)
    assert memory.get(event(5).key) is None
    assert (give, missing) == ([event(6)], [event(9).key])

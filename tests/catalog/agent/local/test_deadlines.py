"""Tests of deadlines that are postponed, brought forward or removed."""

from __future__ import annotations

from math import inf

from hypothesis import given, settings
from hypothesis import strategies as st

from catalog._agent.local.deadlines import Deadlines

KEYS = ("a", "b", "c")


@settings(deadline=None)
@given(st.lists(st.tuples(st.sampled_from(KEYS), st.integers(0, 9) | st.just(inf))))
def test_the_next_deadline_is_the_soonest(changes: list[tuple[str, float]]) -> None:
    """This holds after any changes, and `due` returns each key once."""
    current: dict[str, float] = {}
    deadlines = Deadlines(lambda key: current.get(key, inf))
    for key, deadline in changes:
        sooner = deadline < current.get(key, inf)
        current[key] = deadline
        if sooner:
            deadlines.add(key)
        assert deadlines.next == min(current.values())

    expected = [
        key for key, _ in sorted(current.items(), key=lambda item: item[1]) if current[key] < 5
    ]
    assert sorted(expected) == sorted(deadlines.due(now=4))
    assert deadlines.next == min(
        (deadline for deadline in current.values() if deadline >= 5), default=inf
    )


def test_postponed_deadlines_take_no_memory() -> None:
    """The test covers endless reports and endless changes of status."""
    current = {"a": 1.0}
    deadlines = Deadlines(lambda key: current.get(key, inf))
    for now in range(1000):
        current["a"] = inf if now % 3 == 0 else now + 10.0
        deadlines.add("a")
        deadlines.due(now=now)

    assert len(deadlines._heap) <= 2

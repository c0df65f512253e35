"""The backlog."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rumor._core.broadcasts import PRIORITY_ROTATION, Backlog, Priority


def test_an_update_is_sent_up_to_the_retransmit_limit() -> None:
    """After `limit` draws it is gone."""
    backlog = Backlog()
    backlog.put("a", b"A")

    assert [backlog.draw(10, 3) for _ in range(4)] == [(b"A",), (b"A",), (b"A",), ()]
    assert not backlog


def test_less_often_sent_goes_first_and_newest_among_equals() -> None:
    """The update with the fewest transmissions has priority."""
    backlog = Backlog()
    backlog.put("a", b"A")
    backlog.draw(1, 9)
    backlog.put("b", b"B")
    backlog.put("c", b"C")

    assert [backlog.draw(1, 9) for _ in range(2)] == [(b"C",), (b"B",)]


def test_a_newer_update_of_a_name_replaces_the_older() -> None:
    """However often a member refutes, one update about it is queued, and it starts anew."""
    backlog = Backlog()
    for text in (b"1", b"2", b"3"):
        backlog.put("me", text)
        backlog.draw(9, 9)

    assert len(backlog) == 1
    assert [backlog.draw(9, 3) for _ in range(3)] == [(b"3",), (b"3",), ()]


def test_equal_updates_of_two_names_are_both_kept() -> None:
    """Identity is the name, not the bytes."""
    backlog = Backlog()
    backlog.put("a", b"same")
    backlog.put("b", b"same")

    assert backlog.draw(100, 1) == (b"same", b"same")


def test_an_update_that_does_not_fit_waits() -> None:
    """A long update is passed over for a shorter one, and stays queued."""
    backlog = Backlog()
    backlog.put("short", b"s")
    backlog.put("long", b"l" * 50)

    assert backlog.draw(10, 1) == (b"s",)
    assert backlog.draw(50, 1) == (b"l" * 50,)


def test_the_priorities_of_new_updates_are_recorded() -> None:
    """The caller clears the set; only new updates add to it."""
    backlog = Backlog()
    backlog.put("a", b"A", Priority.DEATH)
    marks = [set(backlog.added_priorities)]
    backlog.added_priorities.clear()
    backlog.draw(9, 9)
    marks.append(backlog.added_priorities)

    assert marks == [{Priority.DEATH}, set()]


@pytest.mark.long
@given(
    st.dictionaries(st.text(max_size=3), st.binary(min_size=1, max_size=40), max_size=60),
    st.integers(40, 200),
    st.integers(1, 5),
)
def test_every_update_is_drawn_exactly_limit_times(
    updates: dict[str, bytes], free_bytes: int, limit: int
) -> None:
    """Nothing is lost, starved or sent too often, and no datagram overflows."""
    backlog = Backlog()
    for name, update in updates.items():
        backlog.put(name, update)
    drawn: list[bytes] = []
    while backlog:
        batch = backlog.draw(free_bytes, limit)
        assert batch
        assert sum(map(len, batch)) <= free_bytes
        drawn += batch

    assert sorted(list(updates.values()) * limit) == sorted(drawn)


def test_a_leave_behind_a_thousand_deaths_is_sent_at_once() -> None:
    """A new update is in the next datagram, and all finish after their transmissions."""
    backlog, free_bytes, limit = Backlog[str](), 1_200, 12
    for number in range(1_000):
        backlog.put(f"dead-{number}", b"d" * 40)
    for _ in range(10):
        backlog.draw(free_bytes, limit)
    backlog.put("leaver", b"farewell")
    first = backlog.draw(free_bytes, limit)
    datagrams, reported = 1, 1
    while "leaver" in backlog:
        reported += b"farewell" in backlog.draw(free_bytes, limit)
        datagrams += 1

    assert first[0] == b"farewell"
    assert reported == limit
    assert datagrams <= 1_000 * 40 * limit / free_bytes + limit


def flood(backlog: Backlog[str], number: int, *, without: Priority | None = None) -> None:
    """Add a one-byte item of each priority, named after that priority."""
    for rank in Priority:
        if rank is not without:
            backlog.put(f"{rank.name} {number}", b"%d" % rank, rank)


def test_datagrams_are_filled_in_priority_order() -> None:
    """The order is refutations and leaves, deaths, joins, suspicions, and user events."""
    backlog = Backlog[str]()
    flood(backlog, 0)

    assert backlog.draw(5, 1) == (b"0", b"1", b"2", b"3", b"4")


def test_priorities_rotate_through_first_place() -> None:
    """The number of updates with other priorities does not matter."""
    backlog = Backlog[str]()
    drawn = []
    for number in range(2 * len(PRIORITY_ROTATION)):
        flood(backlog, number)
        drawn += backlog.draw(1, 12)

    assert [b"%d" % rank for rank in (*PRIORITY_ROTATION, *PRIORITY_ROTATION)] == drawn


@pytest.mark.parametrize("rank", Priority)
def test_no_priority_starves(rank: Priority) -> None:
    """Its share of the turns bounds the number of datagrams that its updates need."""
    backlog, limit, count = Backlog[str](), 4, 10
    for number in range(count):
        backlog.put(f"mine {number}", b"m", rank)
    rounds = count * limit // PRIORITY_ROTATION.count(rank)
    datagrams = 0
    while backlog.count(rank):
        flood(backlog, datagrams, without=rank)
        backlog.draw(1, limit)
        datagrams += 1
        assert datagrams <= (rounds + 1) * len(PRIORITY_ROTATION)

    assert datagrams >= (rounds - 1) * len(PRIORITY_ROTATION)


def test_items_at_the_transmit_limit_are_listed_as_finished() -> None:
    """They stay listed until the owner clears the list. Replaced or removed items are not."""
    backlog = Backlog[str]()
    for key in ("a", "b"):
        backlog.put(key, b"x")
    backlog.draw(9, 2)
    backlog.remove("b")

    assert backlog.finished_keys == []
    backlog.draw(9, 2)
    assert backlog.finished_keys == ["a"]

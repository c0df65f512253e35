"""The leader's clock of rows with a time to live: never early, and never late."""

from __future__ import annotations

from math import inf

from hypothesis import given, settings
from hypothesis import strategies as st

from catalog.store.leases import RETRY_SECONDS, ExpireRow, LeaseClock

EXPIRE = ExpireRow("rows", "s", 1, 20.0)


def started(now: float = 0.0, ttl: float | None = 20.0) -> LeaseClock:
    """Return a clock with one row."""
    clock = LeaseClock("rows")
    clock.follow("s", ttl, 1, now=now)
    return clock


def test_a_row_expires_after_its_ttl():
    """A new leader gives each a full period."""
    clock = started(100.0)

    assert clock.deadline == 120.0
    assert clock.expired(now=119.9) == []
    assert clock.expired(now=120.0) == [EXPIRE]


def test_a_renewal_begins_a_period():
    """From the renewal on, the row has its whole time again."""
    clock = started()

    assert clock.renew("s", now=15.0)
    assert clock.expired(now=34.9) == []
    assert clock.expired(now=35.0) == [EXPIRE]


def test_an_expired_row_is_not_renewed():
    """Its end is on its way: a renewal now would be a promise that is broken a moment later."""
    clock = started()

    assert not clock.renew("s", now=20.0)
    assert clock.expired(now=20.0) == [EXPIRE]
    assert not clock.renew("s", now=20.0)


def test_an_expired_row_is_reported_until_it_is_gone():
    """Its end may not have been committed; once it is gone, nothing is left."""
    clock = started()
    clock.expired(now=20.0)

    assert clock.expired(now=20.0) == []
    clock.follow("s", 20.0, 1, now=21.0)
    assert clock.deadline == 20.0 + RETRY_SECONDS
    assert clock.expired(now=30.0) == [EXPIRE]
    clock.follow("s", None, 2, now=31.0)
    assert clock.deadline == inf


def test_rows_without_a_ttl_never_expire():
    """Their renewal succeeds, and has no effect."""
    clock = started(ttl=None)

    assert clock.renew("s", now=1.0)
    assert clock.deadline == inf


@settings(deadline=None, max_examples=50)
@given(
    st.dictionaries(st.sampled_from("abc"), st.integers(1, 5), min_size=1),
    st.lists(st.tuples(st.sampled_from("abc"), st.floats(0.0, 4.0)), max_size=30),
)
def test_none_expires_early_or_late(ttls: dict[str, int], renewals: list[tuple[str, float]]):
    """A row expires exactly its TTL after its last renewal."""
    clock = LeaseClock("rows")
    for name, ttl in ttls.items():
        clock.follow(name, 2.0 * ttl, 1, now=0.0)
    due = {name: 2.0 * ttl for name, ttl in ttls.items()}
    now = 0.0
    for name, pause in renewals:
        until = now + pause
        while due and clock.deadline <= until:
            now = clock.deadline
            found = [command.key for command in clock.expired(now=now)]
            assert {one for one in due if due[one] <= now} == set(found)
            for one in found:
                assert due.pop(one) == now
                clock.follow(one, None, 2, now=now)
        now = until
        assert (name in due) == (name in clock.leased)
        if name in due:
            assert clock.renew(name, now=now)
            due[name] = now + 2.0 * ttls[name]

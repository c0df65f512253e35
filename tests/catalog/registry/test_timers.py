"""Deadlines in cluster time: never early, and late only if the leader was paused."""

from __future__ import annotations

from math import inf

from attrs import Factory, define
from hypothesis import given, settings
from hypothesis import strategies as st

import quorum
from catalog._registry.base import BaseRegistry
from catalog._registry.kept_rows import KeptTable
from tests.catalog.stores import Store


@define
class Rows(BaseRegistry):
    rows: KeptTable[str] = Factory(KeptTable)

    @quorum.command
    def renew(self, name: str, ttl: float = 20.0) -> None:
        self.rows.put(name, name, ttl=ttl)


def run_until(store: Store, time: float) -> set[str]:
    """Tick as a leader does that is never late; return the rows that are left."""
    while (due := store.state.rows.next_expiry()) is not None and due <= time:
        store.time = due
        store.pass_time(0)
    store.time = time
    return set(store.state.rows.scan())


def started(ttl: float = 20.0) -> Store:
    """Return a store with one row."""
    (store := Store(Rows())).do(Rows.renew, "s", ttl)
    return store


def test_a_row_expires_after_its_ttl():
    """Nothing is due afterwards."""
    store = started()

    assert run_until(store, 19.9) == {"s"}
    assert run_until(store, 20.0) == set()
    assert store.state.rows.next_expiry() is None


def test_a_renewal_restarts_the_ttl():
    """From the renewal on, the row has its whole time again."""
    run_until(store := started(), 15.0)
    store.do(Rows.renew, "s")

    assert run_until(store, 34.9) == {"s"}
    assert run_until(store, 35.0) == set()


def test_half_the_ttl_remains_after_a_leader_pause():
    """Nobody could renew the row meanwhile."""
    (store := started()).pass_time(100)

    assert run_until(store, 109.9) == {"s"}
    assert run_until(store, 110.0) == set()


def test_rows_without_a_ttl_never_expire():
    """Their time is infinite."""
    assert run_until(started(inf), 1e9) == {"s"}


@settings(deadline=None, max_examples=30)
@given(st.lists(st.tuples(st.sampled_from("abc"), st.integers(1, 5), st.integers(0, 4))))
def test_no_timer_expires_early_or_late(renewals: list[tuple[str, int, int]]):
    """A row expires exactly its TTL after its last renewal."""
    store, due = Store(Rows()), {}
    for name, ttl, pause in renewals:
        store.do(Rows.renew, name, ttl)
        due[name], until = store.time + ttl, store.time + pause
        assert run_until(store, until) == {key for key in due if due[key] > until}

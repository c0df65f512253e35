"""Keys: compare-and-set, prefixes, and indexes that never go back."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import quorum
from catalog._registry.keys import part
from catalog._registry.keys.part import Keys, Tombstone
from catalog._registry.keys.values import KeyValue
from catalog._registry.services.values import Node
from catalog._registry.sessions.values import SessionRecord
from catalog._registry.steps import Acquire, CreateSession, DeleteKey, PutKey, RegisterNode, Step
from catalog._registry.transactions import Transactions
from catalog.errors import Refusal
from tests.catalog.registry.steps import undo, write
from tests.catalog.stores import Store


@pytest.fixture
def store() -> Store:
    """Keys "a" and "a/b", written by entries 1 and 2."""
    write(store := Store(), PutKey("a", b"1"), PutKey("a/b", b"2", flags=7))
    return store


@pytest.fixture
def few_tombstones(monkeypatch) -> None:
    """The fifth tombstone sweeps all but two."""
    monkeypatch.setattr(part, "TOMBSTONES_MAX", 4)


def entry(store: Store, *steps: Step) -> list[str]:
    """Apply steps that must succeed as one entry; return the keys that it changed, sorted."""
    before = set(store.read(Keys.items).value)
    assert store.do(Transactions.apply, steps).ok
    return sorted({entry.key for entry in before ^ set(store.read(Keys.items).value)})


def with_session() -> Store:
    """Return a store without keys, and with the session "s"."""
    session = SessionRecord("s", "n", node_checks=(), lock_delay=0)
    write(store := Store(), RegisterNode(Node("n", "h")), CreateSession(session))
    return store


def names(store: Store, prefix: str = "") -> tuple[str, ...]:
    return store.read(Keys.names, prefix).value


def index(store: Store, key: str) -> int:
    return store.read(Keys.get, key).index


def come_and_go(store: Store, count: int) -> None:
    for number in range(count):
        write(store, PutKey(f"k{number}", b""), DeleteKey(f"k{number}"))


def test_a_key_carries_its_indexes(store: Store) -> None:
    """A key knows when it came and when it last changed."""
    assert store.do(Keys.put, "a", b"3", flags=1) == 3
    assert KeyValue("a", b"3", 1, 1, 3) == store.read(Keys.get, "a").value


def test_writing_the_same_changes_nothing(store: Store) -> None:
    """The same value and flags move no index."""
    assert entry(store, PutKey("a/b", b"2", flags=7)) == []
    assert (index(store, "a/b"), store.changed) == (2, set())
    assert entry(store, PutKey("a/b", b"2", flags=8)) == ["a/b"]


@pytest.mark.parametrize(
    ("key", "cas", "done"),
    [("a", 1, True), ("a", 2, False), ("a", 0, False), ("new", 0, True), ("new", 1, False)],
)
def test_cas_compares_the_modify_index(store: Store, key: str, cas: int, done: bool) -> None:
    """A write with `cas` is done if the key was last changed then; 0: if there is no such key."""
    before = store.snapshot()
    (outcome,) = write(store, PutKey(key, b"x", cas=cas))

    assert ("" if done else Refusal.CONFLICT) == outcome.code
    assert done == (before != store.snapshot())


def test_cas_guards_a_deletion(store: Store) -> None:
    """A deletion with another index is refused; of a key that is gone it is done already."""
    assert Refusal.CONFLICT == write(store, DeleteKey("a", cas=9))[0].code
    assert entry(store, DeleteKey("a", cas=1)) == ["a"]
    assert entry(store, DeleteKey("a", cas=1)) == []


def test_a_prefix_query_returns_a_key_range(store: Store) -> None:
    """Keys come sorted; a prefix is compared as text, not by path."""
    entry(store, PutKey("ab", b""), PutKey("b", b""))

    assert names(store) == ("a", "a/b", "ab", "b")
    assert names(store, "a") == ("a", "a/b", "ab")
    assert names(store, "a/") == ("a/b",)
    assert names(store, "c") == ()
    assert store.read(Keys.names, "a", "/").value == ("a", "a/", "ab")
    assert tuple(entry.value for entry in store.read(Keys.items, "a/").value) == (b"2",)


def test_a_recursive_deletion_removes_all_keys_under_the_prefix(store: Store) -> None:
    """All keys under the prefix go, the key of that name included, and nothing else."""
    entry(store, PutKey("b", b""))

    assert entry(store, DeleteKey("a", recurse=True)) == ["a", "a/b"]
    assert names(store) == ("b",)


def test_a_deletion_advances_the_index(store: Store) -> None:
    """Blocking queries for the key or a prefix notice the deletion by its index."""
    entry(store, DeleteKey("a/b"))

    assert index(store, "a/b") == 3
    assert store.read(Keys.items, "a/").index == store.read(Keys.items, "a").index == 3
    assert index(store, "a") == 1


def test_writes_to_other_keys_do_not_advance_the_index_of_an_absent_key(store: Store) -> None:
    """A blocking query for an absent key is not woken by other keys."""
    assert index(store, "later") == store.read(Keys.tree, "later").index == 1


@pytest.mark.parametrize(
    ("query", "name", "wakes"),
    [
        (Keys.get, "a", False),
        (Keys.get, "later", False),
        (Keys.items, "a/", False),
        (Keys.names, "a", False),
        (Keys.tree, "later/", False),
        (Keys.items, "later/", True),
        (Keys.get, "b/c", True),
        (Keys.tree, "b", True),
    ],
)
def test_a_watch_is_not_woken_by_writes_to_other_keys(store: Store, query, name, wakes) -> None:
    """Only a list without any key depends on all keys."""
    for step in PutKey("b/c", b""), DeleteKey("b/c"):
        before = store.read(query, name).index
        write(store, step)
        assert wakes == bool(store.changed & store.depends)
        assert wakes == (store.read(query, name).index > before)


@pytest.mark.usefixtures("few_tombstones")
def test_reaped_tombstones_leave_a_lower_bound_for_the_index() -> None:
    """When tombstones are dropped, no index goes back: all rise to the newest one dropped."""
    come_and_go(store := Store(), 5)

    assert list(store.state.keys.tombstones) == ["k3", "k4"]
    assert 6 == index(store, "k0") == index(store, "k2") == store.read(Keys.tree, "other").index
    assert index(store, "k3") == 8


@settings(deadline=None, max_examples=30)
@given(st.sets(st.text("ab/\x00\U0010ffff", min_size=1, max_size=3)), st.text("ab/\U0010ffff"))
def test_prefixes_agree_with_startswith(keys: set[str], prefix: str) -> None:
    """The slice of the sorted keys is what a plain search finds."""
    write(store := Store(), *(PutKey(key, b"") for key in sorted(keys, reverse=True)))

    assert sorted(key for key in keys if key.startswith(prefix)) == list(names(store, prefix))


def test_the_table_round_trips_through_a_snapshot() -> None:
    """A table from a snapshot answers as the one that made it, tombstones included."""
    store = with_session()
    write(store, PutKey("a", b""), PutKey("a/b", b""), Acquire("held", b"", "s"), DeleteKey("a"))
    copy = store.copy()

    assert store.snapshot() == copy.snapshot()
    assert index(copy, "a") == 6
    assert names(copy) == ("a/b", "held")
    assert list(copy.state.keys.entries.where("session", "s")) == ["held"]


def test_a_recreated_key_has_no_tombstone(store: Store) -> None:
    """Each tombstone is of its latest deletion."""
    write(store, DeleteKey("a"), DeleteKey("a/b"), PutKey("a", b""))
    assert store.state.keys.tombstones.scan() == {"a/b": Tombstone(4)}

    write(store, DeleteKey("a"))
    assert store.state.keys.tombstones.scan() == {"a/b": Tombstone(4), "a": Tombstone(6)}


def test_a_key_recreated_and_deleted_in_one_entry_keeps_its_tombstone(store: Store) -> None:
    """Otherwise the index of an absent key would go back, and subscribers miss its deletion."""
    entry(store, DeleteKey("a"))
    entry(store, PutKey("a", b"x"), DeleteKey("a"))

    assert 4 == index(store, "a") == store.read(Keys.tree, "a").index


@pytest.mark.usefixtures("few_tombstones")
def test_lock_indexes_are_never_reused() -> None:
    """A key that was deleted goes on counting, even when its tombstone has been swept."""
    store = with_session()
    outcome = store.do(Transactions.apply, (Acquire("k", b"", "s"), DeleteKey("k")) * 2)
    assert [1, 2] == [part.values[0].lock_index for part in outcome.parts[::2]]
    assert store.copy().do(Keys.acquire, "k", b"", "s").lock_index == 3
    come_and_go(store, 4)
    assert "k" not in store.state.keys.tombstones
    assert store.copy().do(Keys.acquire, "k", b"", "s").lock_index == 3

    entry(store, PutKey("k", b""))
    assert store.do(Keys.acquire, "k", b"", "s").lock_index == 3


def test_lock_indexes_jump_ahead_when_a_backup_is_restored() -> None:
    """The former cluster may have given out further tokens after its backup."""
    store = with_session()
    store.do(Keys.acquire, "k", b"", "s")
    store.do(Keys.release, "k", b"", "s")
    quorum.lowlevel.Replicated(store.state).after_recovery(1000, 0)

    assert store.do(Keys.acquire, "k", b"", "s").lock_index > 1000


@pytest.mark.usefixtures("few_tombstones")
@pytest.mark.parametrize("count", [3, 100])
def test_a_rollback_restores_the_table(count: int) -> None:
    """Order, holders and values are restored, for few keys and for many."""
    store = with_session()
    write(store, *(Acquire(f"k{number}", b"", "s") for number in range(count)))
    before = store.copy()
    changes = DeleteKey("k", recurse=True), PutKey("new", b""), Acquire("k1", b"other", "s")
    undo(store, *changes, DeleteKey("k1"))

    assert before.state == store.state
    assert len(store.state.keys.entries.where("session", "s")) == count
    assert tuple(sorted(f"k{number}" for number in range(count))) == names(store)
    store.do(Keys.release, "k1", b"", "s")
    assert 2 == store.do(Keys.acquire, "k1", b"", "s").lock_index

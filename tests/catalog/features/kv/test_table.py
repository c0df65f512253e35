"""Keys: compare-and-set, prefixes, and indexes that never go back."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from catalog import Node
from catalog.extend import ChangeKind, RowChange
from catalog.features.kv.commands import Acquire, DeleteKey, PutKey
from catalog.features.kv.table import KEY_TABLE, TOMBSTONE_MS, TOMBSTONES_MAX, KeyTable, Tombstone
from catalog.registry.keys.values import KeyValue
from catalog.features.services.commands import RegisterNode
from catalog.features.sessions.table import CreateSession
from catalog.registry.sessions.values import SessionRecord
from catalog.store.command import Command, Refusal
from catalog.store.topics import KEY, PREFIX
from tests.catalog.stores import Registry, commit, registry_of, tables_of, undone, write


@pytest.fixture
def table() -> KeyTable:
    """Keys "a" and "a/b", written by entries 1 and 2."""
    registry = Registry()
    write(registry, PutKey("a", b"1"), PutKey("a/b", b"2", flags=7))
    return registry[KEY_TABLE]


def entry(table: KeyTable, index: int, *commands: Command[Any], stamp: int = 0) -> list[str]:
    """Apply commands that must succeed as one entry; return the keys that it changed, sorted."""
    registry_of(table).drain()
    assert commit(registry_of(table), index, *commands, stamp=stamp).ok
    return sorted(
        key for name, index, key in registry_of(table).drain() if (name, index) == ("keys", KEY)
    )


def with_session() -> KeyTable:
    """Return a table without keys, whose store has the session "s"."""
    registry = Registry()
    session = SessionRecord("s", "n", node_checks=(), lock_delay=0)
    write(registry, RegisterNode(Node("n", "h")), CreateSession(session))
    return registry[KEY_TABLE]


def tombstones(table: KeyTable) -> tuple[tuple[str, Tombstone], ...]:
    """Return the tombstones, the oldest first."""
    return table.snapshot()[0].tombstones


def test_a_key_carries_its_indexes(table: KeyTable) -> None:
    """A key knows when it came and when it last changed."""
    entry(table, 3, PutKey("a", b"3", flags=1))
    assert KeyValue("a", b"3", 1, 1, 3) == table.get("a")


def test_writing_the_same_changes_nothing(table: KeyTable) -> None:
    """The same value and flags move no index."""
    assert entry(table, 3, PutKey("a/b", b"2", flags=7)) == []
    assert table.index_of(KEY, "a/b") == 2
    assert entry(table, 4, PutKey("a/b", b"2", flags=8)) == ["a/b"]


@pytest.mark.parametrize(
    ("key", "cas", "done"),
    [("a", 1, True), ("a", 2, False), ("a", 0, False), ("new", 0, True), ("new", 1, False)],
)
def test_cas_compares_the_modify_index(table: KeyTable, key: str, cas: int, done: bool) -> None:
    """A write with `cas` is done if the key was last changed then; 0: if there is no such key."""
    before = tables_of(registry_of(table))
    (applied,) = write(registry_of(table), PutKey(key, b"x", cas=cas))

    assert (None if done else Refusal.CONFLICT) == applied.refusal
    assert done == (before != tables_of(registry_of(table)))


def test_cas_guards_a_deletion(table: KeyTable) -> None:
    """A deletion with another index is refused; of a key that is gone it is done already."""
    assert Refusal.CONFLICT == write(registry_of(table), DeleteKey("a", cas=9))[0].refusal
    assert entry(table, 4, DeleteKey("a", cas=1)) == ["a"]
    assert entry(table, 5, DeleteKey("a", cas=1)) == []


def test_a_prefix_is_a_slice(table: KeyTable) -> None:
    """Keys come sorted; a prefix is compared as text, not by path."""
    entry(table, 4, PutKey("ab", b""), PutKey("b", b""))

    assert table.keys("") == ("a", "a/b", "ab", "b")
    assert table.keys("a") == ("a", "a/b", "ab")
    assert table.keys("a/") == ("a/b",)
    assert table.keys("c") == ()
    assert tuple(one.value for one in table.items("a/")) == (b"2",)


def test_a_recursive_deletion_takes_the_prefix(table: KeyTable) -> None:
    """All keys under the prefix go, the key of that name included, and nothing else."""
    entry(table, 3, PutKey("b", b""))

    assert entry(table, 4, DeleteKey("a", recurse=True)) == ["a", "a/b"]
    assert table.keys("") == ("b",)


def test_a_deletion_moves_the_index(table: KeyTable) -> None:
    """Blocking queries for the key or a prefix notice the deletion by its index."""
    entry(table, 3, DeleteKey("a/b"))

    assert table.index_of(KEY, "a/b") == 3
    assert table.index_of(PREFIX, "a/") == 3
    assert table.index_of(KEY, "a") == 1


def test_an_absent_key_is_not_moved_by_others(table: KeyTable) -> None:
    """A blocking query for an absent key is not woken by other keys."""
    assert table.index_of(KEY, "later") == 0
    assert table.index_of(PREFIX, "later") == 0


def test_forgotten_tombstones_leave_a_lower_bound() -> None:
    """When tombstones are dropped, no index goes back: all rise to the newest one dropped."""
    table = Registry()[KEY_TABLE]
    for number in range(TOMBSTONES_MAX + 1):
        write(registry_of(table), PutKey(f"k{number}", b""), DeleteKey(f"k{number}"))

    assert 2 == table.swept_index == table.index_of(KEY, "k0") == table.index_of(PREFIX, "other")
    assert table.index_of(KEY, "k1") == 4


@settings(deadline=None)
@given(st.sets(st.text("ab/\x00\U0010ffff", min_size=1, max_size=3)), st.text("ab/\U0010ffff"))
def test_prefixes_agree_with_startswith(keys: set[str], prefix: str) -> None:
    """The slice of the sorted keys is what a plain search finds."""
    table = Registry()[KEY_TABLE]
    write(registry_of(table), *(PutKey(key, b"") for key in sorted(keys, reverse=True)))

    assert sorted(key for key in keys if key.startswith(prefix)) == list(table.keys(prefix))


def test_tombstones_are_swept_by_the_clock_of_the_log(table: KeyTable) -> None:
    """After 15 minutes a tombstone is dropped, and remains only as a lower bound of indexes."""
    entry(table, 3, DeleteKey("a"), stamp=1000)
    entry(table, 4, stamp=1000 + TOMBSTONE_MS - 1)
    assert table.index_of(KEY, "other") == 0

    entry(table, 5, stamp=1000 + TOMBSTONE_MS)
    assert tombstones(table) == ()
    assert (
        3
        == table.index_of(KEY, "a")
        == table.index_of(KEY, "other")
        == table.index_of(PREFIX, "zz")
    )
    assert table.index_of(KEY, "a/b") == 2


def test_a_snapshot_brings_the_table_back() -> None:
    """A table from a snapshot answers as the one that made it, tombstones included."""
    table = with_session()
    write(
        registry_of(table),
        PutKey("a", b""),
        PutKey("a/b", b""),
        Acquire("held", b"", "s"),
        DeleteKey("a"),
    )
    copy = registry_of(table).copy()[KEY_TABLE]

    assert registry_of(table).to_bytes() == registry_of(copy).to_bytes()
    assert copy.index_of(KEY, "a") == 6
    assert copy.keys("") == ("a/b", "held")
    assert copy.held("s") == ("held",)


def test_a_key_that_came_back_has_no_tombstone(table: KeyTable) -> None:
    """Each tombstone is of its latest deletion, so that the oldest is always the first."""
    write(registry_of(table), DeleteKey("a"), DeleteKey("a/b"))
    entry(table, 5, PutKey("a", b""))
    assert tombstones(table) == (("a/b", Tombstone(4, 0, 0)),)

    entry(table, 6, DeleteKey("a"))
    assert tombstones(table) == (("a/b", Tombstone(4, 0, 0)), ("a", Tombstone(6, 0, 0)))


def test_a_key_created_and_deleted_in_one_entry_leaves_no_tombstone(table: KeyTable) -> None:
    """No reader has seen the key."""
    assert entry(table, 3, PutKey("new", b""), DeleteKey("new")) == []
    assert tombstones(table) == ()


def test_a_key_recreated_and_deleted_in_one_entry_keeps_its_tombstone(table: KeyTable) -> None:
    """Otherwise the index of an absent key would go back, and subscribers miss its deletion."""
    entry(table, 3, DeleteKey("a"))
    entry(table, 4, PutKey("a", b"x"), DeleteKey("a"))

    assert 3 == table.index_of(KEY, "a")
    assert [3] == [change.index for change in table.changes(KEY, "a", 2)]


def test_lock_indexes_never_come_twice() -> None:
    """A key that was deleted goes on counting, even when its tombstone has been swept."""
    table = with_session()
    applied = commit(registry_of(table), 3, *[Acquire("k", b"", "s"), DeleteKey("k")] * 2)
    assert [1, 2] == [part.value.lock_index for part in applied.parts[::2]]
    assert table.next_lock("k") == 3
    entry(table, 4, stamp=TOMBSTONE_MS)
    assert ((), 3) == (tombstones(table), table.next_lock("k"))

    entry(table, 5, PutKey("k", b""))
    assert table.next_lock("k") == 3


@pytest.mark.parametrize("count", [3, 100])
def test_a_rollback_restores_the_table(count: int) -> None:
    """Order, holders and values are restored, for few keys and for many."""
    table = with_session()
    write(registry_of(table), *(Acquire(f"k{number}", b"", "s") for number in range(count)))
    before = tables_of(registry_of(table))
    changes = DeleteKey("k", recurse=True), PutKey("new", b""), Acquire("k1", b"other", "s")
    write(registry_of(table), undone(*changes, DeleteKey("k1")))

    assert before == tables_of(registry_of(table))
    assert len(table.held("s")) == count
    assert tuple(sorted(f"k{number}" for number in range(count))) == table.keys("")
    assert 2 == table.next_lock("k1")


def test_an_update_of_a_prefix_names_each_key_once(table: KeyTable) -> None:
    """It lists changed and deleted keys in the order of their last change, or all keys."""
    entry(table, 3, PutKey("a/c", b"1"))
    entry(table, 4, PutKey("a/b", b"9"), PutKey("a/d", b""))
    entry(table, 5, DeleteKey("a/c"), PutKey("b", b""))

    assert (
        RowChange(4, ChangeKind.UPDATED, table.get("a/b")),
        RowChange(4, ChangeKind.ADDED, table.get("a/d")),
        RowChange(5, ChangeKind.REMOVED, KeyValue("a/c", b"")),
    ) == table.changes(PREFIX, "a/", 2)
    assert () == table.changes(PREFIX, "a/", 5) == table.changes(KEY, "a", 2)
    table.swept_index = 5
    assert table.changes(PREFIX, "a/", 4) is None

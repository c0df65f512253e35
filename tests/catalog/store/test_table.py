"""Tests of the store with tables of its own: rows, indexes, undo, triggers and recorded reads."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, ClassVar

import pytest
from attrs import evolve, frozen, make_class
from hypothesis import given, settings
from hypothesis import strategies as st

from catalog import Command, ConfigError, Feature, Query, Refuse, Store, Table, Transaction
from catalog.extend import Batch, ChangeKind, Refusal, RowChange
from catalog.store.store import ReplicatedStore
from quorum import MachineFailed
from tests.catalog.stores import tables_of, write


@frozen
class Worker:
    name: str
    model: str = ""
    create_index: int = 0
    modify_index: int = 0


@frozen
class Job:
    id: str
    worker: str


WORKERS = Table("workers", Worker, "name", {"model": lambda one: [one.model] if one.model else []})
JOBS = Table("jobs", Job, "id", {"worker": lambda job: job.worker})


@JOBS.on_change_of(WORKERS)
def _end_with_worker(db: Store, old: Worker | None, new: Worker | None) -> None:
    for job in db[JOBS].where("worker", old.name) if old and not new else ():
        if job.id == "protected":
            raise Refuse("a protected job runs there", "protected")
        db[JOBS].delete(job.id)


@frozen
class Put(Command[Worker]):
    name: str
    model: str = ""

    def apply(self, db: Store) -> Worker:
        return db[WORKERS].put(Worker(self.name, self.model))


@frozen
class Delete(Command[None]):
    name: str

    def apply(self, db: Store) -> None:
        db[WORKERS].delete(self.name)


@frozen
class Start(Command[None]):
    """Changes a table before it finds out whether it may."""

    job: str
    worker: str

    def apply(self, db: Store) -> None:
        db[JOBS].put(Job(self.job, self.worker))
        if db[WORKERS].get(self.worker) is None:
            raise Refuse("there is no such worker")


@frozen
class Workers(Query[tuple[Worker, ...]]):
    index: str = ""
    value: str = ""

    def run(self, db: Store) -> tuple[Worker, ...]:
        return db[WORKERS].where(self.index, self.value)


FEATURES = Feature("workers", [WORKERS], [Put, Delete], [Workers]), Feature("jobs", [JOBS], [Start])


@pytest.fixture
def db() -> ReplicatedStore:
    """Two workers, written by the entries 1 and 2."""
    store = ReplicatedStore(FEATURES)
    write(store, Put("w1", "a100"), Put("w2", "h100"))
    return store


def run(
    function: Callable[[ReplicatedStore], Any], *tables: Table[Any]
) -> tuple[ReplicatedStore, Any]:
    """Apply a function as a command to a new store; return the store and the outcome."""

    @frozen
    class Call(Command[Any]):
        def apply(self, db: Store) -> Any:
            assert isinstance(db, ReplicatedStore)
            return function(db)

    store = ReplicatedStore([*FEATURES, Feature("calls", tables, [Call])])
    return store, write(store, Call())[0]


def test_a_row_gets_the_indexes_of_its_entries(db: ReplicatedStore) -> None:
    """A write without an effect keeps them."""
    changed, same = write(db, Put("w1", "h100"), Put("w1", "h100"))

    assert Worker("w1", "h100", 1, 3) == changed.result() == same.result()
    assert 3 == db.find(Workers())[1]


def test_a_query_depends_on_exactly_what_it_read(db: ReplicatedStore) -> None:
    """A group that has lost its last row has the index of that removal."""
    write(db, Put("w3", "h100"), Put("w1", "b200"))

    assert (3, (("workers", "model", "h100"),)) == db.find(Workers("model", "h100"))[1:]
    assert (2, (("workers", "key", "w2"),)) == db.find(Workers("key", "w2"))[1:]
    assert ((), 4) == db.find(Workers("model", "a100"))[:2]
    with pytest.raises(ValueError, match="no index 'colour'"):
        db.find(Workers("colour", "red"))


def test_a_row_that_changes_its_group_leaves_one_and_enters_the_other(db: ReplicatedStore) -> None:
    """After a snapshot, earlier changes count as forgotten, except in groups without any."""
    old = db[WORKERS].get("w1")
    new = write(db, Put("w1", "h100"))[0].value

    assert (RowChange(3, ChangeKind.REMOVED, old),) == db[WORKERS].changes("model", "a100", 2)
    assert (RowChange(3, ChangeKind.ADDED, new),) == db[WORKERS].changes("model", "h100", 2)
    assert (RowChange(3, ChangeKind.UPDATED, new),) == db[WORKERS].changes("", "", 2)
    db.restore(b"".join(db.snapshot()))
    assert db[WORKERS].changes("", "", 2) is None
    assert () == db[WORKERS].changes("key", "w2", 2)


def test_a_refused_command_of_a_batch_is_undone_alone(db: ReplicatedStore) -> None:
    """The commands before and after it stay."""
    (applied,) = write(db, Batch([Start("a", "w1"), Start("b", "gone"), Start("c", "w2")]))

    assert [None, Refusal.REFUSED, None] == [part.refusal for part in applied.parts]
    assert ["a", "c"] == [job.id for job in db[JOBS].all()]


def test_a_trigger_is_part_of_its_command(db: ReplicatedStore) -> None:
    """The next step sees its effect, and its refusal undoes the command."""
    write(db, Start("a", "w1"), Start("b", "w2"), Start("protected", "w2"))
    before = tables_of(db)
    assert "protected" == write(db, Delete("w2"))[0].refusal
    assert before == tables_of(db)

    write(db, Transaction([Delete("w1"), Put("w1"), Start("new", "w1")]))
    assert (Job("new", "w1"),) == db[JOBS].where("worker", "w1")


def test_the_triggers_of_an_absent_feature_do_not_run() -> None:
    """It makes no difference that its module was imported."""
    assert all(one.ok for one in write(ReplicatedStore(FEATURES[:1]), Put("w1"), Delete("w1")))


def test_the_order_of_the_features_does_not_change_the_order_of_the_triggers() -> None:
    """Otherwise two servers with the same features could differ."""
    calls: list[str] = []
    tables = [Table(name, Job, "id") for name in "ab"]
    for table in tables:
        table.on_change_of(WORKERS)(lambda *_, name=table.name: calls.append(name))
    for order in (tables, tables[::-1]):
        run(lambda db: Put("w1").apply(db).name, *order)

    assert ["a", "b", "a", "b"] == calls


def test_rows_must_be_frozen() -> None:
    """A row that is changed in place would equal the stored one, and wake no reader."""
    with pytest.raises(TypeError, match=r"attrs\.frozen"):
        Table("mutable", make_class("Row", ["name"]), "name")


def test_a_commit_trigger_sees_the_total_effect_of_an_entry() -> None:
    """A row that came and went is not among the changes."""
    table, seen = Table("seen", Job, "id"), []
    table.on_commit_of(JOBS)(lambda _db, changes: seen.append(changes))

    def change(db: ReplicatedStore) -> None:
        for job in (Job("a", "w1"), Job("b", "w1"), Job("a", "w2")):
            db[JOBS].put(job)
        db[JOBS].delete("b")

    run(change, table)
    assert [[(None, Job("a", "w2"))]] == seen


def test_triggers_that_never_end_cost_one_command() -> None:
    """Otherwise all servers would hang in this entry, also after a restart."""
    table = Table("loop", Job, "id")
    table.on_change_of(table)(
        lambda db, _, new: db[table].put(evolve(new, worker=new.worker + "x"))
    )
    store, applied = run(lambda db: db[table].put(Job("a", "")), table)

    assert (Refusal.FAILED, ()) == (applied.refusal, store[table].all())


@pytest.mark.parametrize("row", [Job("a", 7), Job(7, "w1"), Worker("w1"), Job("a", None)], ids=repr)  # type: ignore[arg-type]
def test_a_row_that_a_snapshot_could_not_restore_is_not_stored(row: Any) -> None:
    """The command fails at once, with everything that it had done."""
    store, applied = run(lambda db: (db[WORKERS].put(Worker("w1")), db[JOBS].put(row)))

    assert Refusal.FAILED == applied.refusal
    assert tables_of(ReplicatedStore(FEATURES)) == tables_of(store)


@pytest.mark.parametrize("error", [MemoryError(), OSError(28, "no space"), MachineFailed("x")])
def test_an_error_of_one_server_is_no_result(error: Exception) -> None:
    """The other servers apply the entry, so this one must stop."""

    def fail(_db: ReplicatedStore) -> None:
        raise error

    with pytest.raises(type(error)):
        run(fail)


def test_tables_change_only_in_log_entries(db: ReplicatedStore) -> None:
    """A query or a task that writes would make its replica differ from the others."""
    before = tables_of(db)
    with pytest.raises(RuntimeError, match="only be changed while a log entry is applied"):
        db[WORKERS].put(Worker("w9"))
    with pytest.raises(RuntimeError):
        db.run(Delete("w1"))

    assert before == tables_of(db)


@frozen
class Timed(Delete):
    internal: float  # type: ignore[assignment, misc]


@frozen
class Later(Delete):
    internal: ClassVar[bool] = True


@pytest.mark.parametrize(
    ("feature", "text"),
    [
        (Feature("x", [Table("jobs", Job, "id")]), "table 'jobs' is declared twice"),
        (Feature("x", [], [make_class("Put", [], (Delete,))]), "command 'put' is declared twice"),
        (Feature("x", [], [make_class("Batch", [], (Delete,))]), "rename yours"),
        (Feature("x", [], [make_class("Idle", [], (Command,))]), "needs a method `apply"),
        (Feature("x", [], [Job]), "derive it from catalog.Command"),  # type: ignore[list-item]
        (Feature("x", [], [Timed]), "Timed.internal is a field"),
    ],
)
def test_conflicting_declarations_are_refused(feature: Feature, text: str) -> None:
    """The error comes before the server starts."""
    ReplicatedStore([*FEATURES, Feature("x", [], [Later])])
    with pytest.raises(ConfigError, match=text):
        ReplicatedStore([*FEATURES, feature])


names, models = st.sampled_from("abc"), st.sampled_from(("", "x", "y"))
commands = st.one_of(
    st.builds(Put, names, models), st.builds(Delete, names), st.builds(Start, names, names)
)
QUERIES = (
    Workers(),
    *(Workers("key", name) for name in "abc"),
    *(Workers("model", model) for model in "xy"),
)


@settings(deadline=None, max_examples=60)
@given(st.lists(st.tuples(st.sampled_from((Batch, Transaction)), st.lists(commands, min_size=1))))
def test_indexes_and_changes_follow_the_rows(entries) -> None:
    """An index rises with its result and never falls, and the changes lead to the result.

    A refused transaction leaves no trace, and a replica that is restored each time stays equal.
    """
    db, restored = ReplicatedStore(FEATURES), ReplicatedStore(FEATURES)
    for kind, parts in entries:
        before, state = [db.find(query) for query in QUERIES], tables_of(db)
        (applied,) = write(db, kind(parts))
        assert [applied] == write(restored, kind(parts))
        restored.restore(b"".join(restored.snapshot()))
        assert tables_of(db) == tables_of(restored)
        assert applied.ok or kind is Batch or state == tables_of(db)
        for query, (old, was, _) in zip(QUERIES, before, strict=True):
            new, now, _ = db.find(query)
            assert was <= now == restored.find(query)[1]
            assert new == old or now == db.applied
            copy: dict[str, Any] = {row.name: row for row in old}
            for change in db[WORKERS].changes(query.index, query.value, was):
                copy[change.row.name] = None if change.kind is ChangeKind.REMOVED else change.row
            assert set(new) == set(filter(None, copy.values()))

"""The store as features see it (`Store`), and the base classes and helpers for its tables.

Most features use `Table`, whose content is `Rows`. A feature that needs another layout in memory,
such as the sorted keys, derives its own class from `Content` and declares it with `BaseTable`.

A command changes a table at once, because its later steps must see the change. The table notes each
change in the store's undo log. At the end of the log entry, the store calls `commit` for the tables
that changed; if the command is refused, it calls `undo` for each change, the newest first.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, Generic, Self, TypeAlias, TypeVar

import trio
from attrs import Factory, define

from catalog.errors import ConfigError
from catalog.rpc.needs import UNRESTRICTED, Caller, Need
from catalog.rpc.unchecked import evolve_unchecked
from catalog.store.changes import RowChange
from catalog.store.topics import Group, Topic
from catalog.store.watchers import Callback, Watchers
from quorum.machine.code_identity import identity_of
from quorum.objects.active_schema import ActiveSchema, Schemas
from quorumkit.functions import is_deferred

Row = TypeVar("Row")
K = TypeVar("K", bound=Hashable)
C = TypeVar("C", bound="Content[Any]")
F = TypeVar("F", bound=Callable[..., None])

Edit: TypeAlias = tuple[Any, Any, Any]
"""A key with its row before and after one change; `None`: there is no such row."""
Contents: TypeAlias = "dict[BaseTable[Any, Any], Content[Any]]"
"""The content of each table of a store."""


class Store(ABC):
    """The tables of a server, which commands, triggers and queries get as `db`.

    Most use only `db[table]`, `applied`, `clock` and `version`. Queries never see a part of an
    entry.
    """

    def __init__(
        self,
        tables: Mapping[str, BaseTable[Any, Any]],
        supported: Mapping[str, int],
        owners: Mapping[object, str],
    ) -> None:
        self.tables = tables
        """The declarations of the tables, by name."""
        self.supported = supported
        """The highest version of each replicated feature that this server supports."""
        self.versions: Mapping[str, int] = {}
        """The active version of each feature."""
        self.schemas: Schemas = {}
        """The schemas of this release: of its commands, and of the snapshots of its tables."""
        self.active: ActiveSchema | None = None
        """The schemas that the cluster has recorded; `None` before its first command."""
        self.applied = 0
        """The index of the entry that is being applied, or else of the last one."""
        self.term = 0
        """The Raft term of the entry that is being applied."""
        self.clock = 0
        """The time of the cluster in milliseconds: the highest timestamp of the entries, plus
        `clock_lead`.

        It is not the time of day, and it stands still while there is no leader.
        """
        self.clock_lead = 0
        """The milliseconds by which restores of backups have put `clock` forward."""
        self.commands: tuple[object, ...] = ()
        """The command of the entry that is being applied, or the parts of its batch."""
        self.in_transaction = False
        """True while the steps of a transaction run."""
        self.restored = 0
        """Counts the snapshots that were restored. After one, indexes may be lower than before."""
        self.replaced_at = 0
        """The index of the last entry with which this replica has restored a backup."""
        self.reads: dict[Topic, int] | None = None
        """While a query runs, the topics that it has read, with their indexes."""
        self.caller = UNRESTRICTED
        """While a query runs, its sender; see `Table.visible`."""
        self._owners = owners
        self._contents: Contents = {}
        self._writable = False
        self._undo_log: list[tuple[Content[Any], Any, Any, Any]] = []
        self._watchers = Watchers()

    def __getitem__(self, table: BaseTable[Any, C]) -> C:
        """Return the content of a table. Do not keep it: a restored snapshot replaces it."""
        try:
            return self._contents[table]  # type: ignore[return-value]
        except KeyError:
            raise ConfigError(
                f"this server has no table {table.name!r}: add it to the tables of its feature, "
                f"and pass that feature to open_node"
            ) from None

    def version(self, feature: str) -> int:
        """Return the active version of a feature; 0 if not all servers have the feature yet."""
        return self.versions.get(feature, 0)

    def has_ttl(self, table: BaseTable[Any, Any]) -> bool:
        """Return true if the rows of a table expire in the release that is active."""
        return self.active is not None and table.ttl_key in self.active.recorded

    def feature_of(self, declared: object) -> str:
        """Return the name of the feature of a table, or of a class of commands or queries."""
        return self._owners.get(declared, "")

    @contextmanager
    def untracked(self) -> Iterator[None]:
        """Read rows without depending on them: their changes do not wake the query's readers."""
        reads, self.reads = self.reads, None
        try:
            yield
        finally:
            self.reads = reads

    def attach(self, topic: Topic, callback: Callback) -> None:
        """Call a function whenever a topic changes; it must not block."""
        self._watchers.attach(topic, callback)

    def detach(self, topic: Topic, callback: Callback) -> None:
        """Undo `attach`."""
        self._watchers.detach(topic, callback)

    async def wait_change(self, *topics: Topic) -> None:
        """Wait until one of these topics changes from now on."""
        changed = trio.Event()
        for topic in topics:
            self.attach(topic, changed.set)
        try:
            await changed.wait()
        finally:
            for topic in topics:
                self.detach(topic, changed.set)

    def record(self, content: Content[Any], key: object, old: object, new: object) -> None:
        """See `Content.record`."""
        if not self._writable:
            raise RuntimeError(
                f"table {content.table.name!r} can only be changed while a log entry is applied: "
                f"make the change in the `apply` method of a command"
            )
        self._undo_log.append((content, key, old, new))

    # For the kernel's own commands.

    @abstractmethod
    def raise_versions(self, versions: Mapping[str, int], schemas: bytes) -> None:
        """Activate a release; raise `MachineTooOld` if this server does not support it."""

    @abstractmethod
    def replace_all(self, restored: Contents, clock: int) -> None:
        """Replace all tables with those of a backup. `clock` is the backup's cluster time."""


class BaseTable(Generic[Row, C]):
    """The declaration of a table. `db[table]` is its content, which `create(db, table)` makes."""

    def __init__(
        self,
        name: str,
        row: type[Row],
        key: str,
        create: Callable[[Store, Any], C],
        *,
        visible: Callable[[Row], Need] | None = None,
        watch_needs: Callable[[str, str], Iterable[Need]] | None = None,
        ttl: Callable[[Row], float | None] | None = None,
    ) -> None:
        self.name = name
        self.ttl = ttl
        """Returns a row's time to live. With it, the content must support `delete` and `KEY`."""
        self.ttl_key = f"{name} (ttl)"
        """The key under which the schemas record that the rows expire."""
        self.holders: BaseTable[Any, Any] | None = None
        """The table with the `Holder` of each kept row; `None` without `Table.on_keep`."""
        self.row = row
        self.key = key
        self.create = create
        self.visible = visible
        self.watch_needs = watch_needs
        self.change_triggers: list[tuple[BaseTable[Any, Any], Callable[..., None]]] = []
        self.commit_triggers: list[tuple[BaseTable[Any, Any], Callable[..., None]]] = []

    def key_of(self, row: Row) -> Any:
        """Return the key of a row."""
        return getattr(row, self.key) if self.key else ""

    def shown(self, row: Row, caller: Caller) -> Row | None:
        """Return a row as a subscriber may see it; `None` if it is hidden."""
        hidden = self.visible is not None and not caller.may_see(self.visible(row))
        return None if hidden else caller.visible(row)

    def topic(self, index: str = "", value: str = "") -> Topic:
        """Return the topic of the rows with a value in an index; by default, of all rows."""
        return self.name, index, value

    def on_change_of(self, other: BaseTable[Any, Any]) -> Callable[[F], F]:
        """Return a decorator for a trigger that keeps this table consistent with another one.

        After each command, `trigger(db, old, new)` is called for each change that the command made
        to the other table; `None` stands for an absent row. The trigger is part of the command: it
        can change tables and raise `Refuse`. It only runs where this table's feature is active.
        The triggers of several tables run in the order of the tables' names.
        """
        return lambda trigger: _added(self.change_triggers, other, trigger)

    def on_commit_of(self, other: BaseTable[Any, Any]) -> Callable[[F], F]:
        """Return a decorator for a trigger that sees the total effect of each log entry.

        `trigger(db, changes)` gets one pair `(old, new)` for each row of the other table that the
        entry changed. It can change tables, but it is too late to refuse the entry.
        """
        return lambda trigger: _added(self.commit_triggers, other, trigger)

    def __repr__(self) -> str:
        return f"<table {self.name!r}>"


def _added(triggers: list[Any], table: BaseTable[Any, Any], trigger: F) -> F:
    if is_deferred(trigger):
        raise ConfigError(
            f"the trigger {trigger!r} would never run: define it with `def`, and without `yield`"
        )
    identity_of([trigger])  # read its files at the import
    triggers.append((table, trigger))
    return trigger


class Content(ABC, Generic[Row]):
    """The rows of one table on one server.

    A table that was never changed is left out of snapshots. So an earlier release can read them
    until a new table is used.
    """

    head_type: Any = None
    part_type: Any = None
    """The types of the values that `snapshot` returns."""

    def __init__(self, db: Store, table: BaseTable[Row, Any]) -> None:
        self.db = db
        self.table = table
        self.index = 0
        """The index of the last entry that changed the table; the store sets it."""

    def record(self, key: object, old: object, new: object) -> None:
        """Add a change to the undo log. Call this before the change is made."""
        self.db.record(self, key, old, new)

    def depend(self, index: str = "", value: str = "") -> None:
        """Note that the result of the running query, if any, depends on a group of rows."""
        if (reads := self.db.reads) is not None:
            reads[self.table.name, index, value] = self.index_of(index, value)

    # Log entries.

    @abstractmethod
    def undo(self, key: Any, old: Any, new: Any) -> None:
        """Take back the latest change that `record` noted."""

    def commit(self, edits: Sequence[Edit]) -> Iterable[Group]:  # noqa: ARG002
        """Finish an entry's changes, and return the groups that they affect, except `ALL`."""
        return ()

    def expire(self) -> None:
        """Drop what is too old by `db.clock`; called after each entry, and never undone."""

    # Subscriptions. A table without groups of its own only has `ALL`.

    def index_of(self, index: str = "", value: str = "") -> int:  # noqa: ARG002
        """Return the log index of a group's last change; it never decreases."""
        return self.index

    def where(self, index: str, value: str) -> tuple[Row, ...]:
        """Return the rows of a group, sorted by key; `ValueError` for an unknown index."""
        raise self.unknown_index(index, value)

    def changes(self, index: str, value: str, after: int) -> tuple[RowChange[Row], ...] | None:
        """Return the changes of a group after a log index, in order; `None`: they are forgotten."""
        return () if after >= self.index_of(index, value) else None

    def unknown_index(self, index: str, value: str) -> ValueError:
        """Return the error for a group that this table cannot select."""
        return ValueError(
            f"table {self.table.name!r} has no index {index!r} in which to find {value!r}"
        )

    # Snapshots.

    @abstractmethod
    def snapshot(self) -> tuple[Any, Iterable[Any]]:
        """Return the table's small values (the head), and its rows in parts.

        Equal tables must give equal results.

        The parts are read later in another thread, so they must not refer to anything that changes.
        """

    def compared(self) -> tuple[Any, Iterable[Any]]:
        """Return `snapshot` without what may differ between releases; replicas compare this."""
        return self.snapshot()

    @abstractmethod
    def restore_head(self, head: Any) -> None:
        """Begin to fill this new, empty content; `db[table]` is still the old one.

        This and the next two methods may run in another thread.
        """

    def restore_part(self, part: Any) -> None:
        """Add the rows of a part, if the table has any."""

    def restore_end(self, applied: int) -> None:
        """Finish the content, which now has the state after the entry `applied`."""

    @abstractmethod
    def rebase(self, previous: Self, shift_ms: int) -> Self:
        """Return the content that replaces `previous` when an operator restores this one.

        The snapshot may come from another cluster. So all rows must count as written by the entry
        `db.applied`, and `shift_ms` must be added to all times by the clock of the log.
        """


def net_changes(edits: Iterable[Edit]) -> dict[Any, tuple[Any, Any]]:
    """Return the first and the last row of each key, in the order of their first changes."""
    found: dict[Any, tuple[Any, Any]] = {}
    for key, old, new in edits:
        found[key] = (found[key][0] if key in found else old), new
    return found


def written(new: Row, old: Any, index: int) -> Row:
    """Return a row as the entry at `index` writes it in place of `old`, which may be `None`."""
    created = index if old is None else getattr(old, "create_index", index)
    return evolve_unchecked(new, create_index=created, modify_index=index)


def rebased(row: Row, index: int) -> Row:
    """Return a row of a snapshot as the entry at `index` restores it."""
    created = min(getattr(row, "create_index", index), index)
    return evolve_unchecked(row, create_index=created, modify_index=index)


def in_parts(rows: Sequence[Row], size: int) -> Iterable[tuple[Row, ...]]:
    """Return the rows in order, with at most `size` in each part."""
    return (tuple(rows[start : start + size]) for start in range(0, len(rows), size))


class Groups(dict[K, set[str]]):
    """The keys of rows by a value that they have in common."""

    def of(self, group: K) -> tuple[str, ...]:
        """Return the keys in a group, sorted."""
        return tuple(sorted(self.get(group, ())))

    def add(self, group: K, key: str) -> None:
        """Add a key to a group."""
        self.setdefault(group, set()).add(key)

    def discard(self, group: K, key: str) -> None:
        """Remove a key if it is in a group, and remove the group with its last key."""
        if (keys := self.get(group)) is not None:
            keys.discard(key)
            if not keys:
                del self[group]


@define
class Indexes(Generic[K]):
    """The log index of the last change of each name, such as a key or a group of rows.

    All names that do not exist share one index, `extinction`: that of the last removal of any name.
    So the index of a removed name never goes back, and no memory is needed for each name ever used.
    """

    extinction: int = 0
    """Index of the last removal of any name."""
    by_name: dict[K, int] = Factory(dict)

    def of(self, name: K) -> int:
        """Return the index of a name."""
        return self.by_name.get(name, self.extinction)

    def changed(self, name: K, index: int, *, exists: bool) -> None:
        """Note that a name was changed or removed."""
        if exists:
            self.by_name[name] = index
        else:
            self.by_name.pop(name, None)
            self.extinction = index

    def rebase(self, index: int) -> None:
        """Give all names the same index."""
        self.extinction, self.by_name = index, dict.fromkeys(self.by_name, index)

"""Tables of immutable rows, with secondary indexes.

    WORKERS = Table("workers", Worker, "name", {"model": lambda worker: [worker.model]})
    db[WORKERS].put(Worker("w1", "h100"))
    db[WORKERS].where("model", "h100")

Each read notes what it depends on. So a query waits for changes of exactly the rows that it read.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from logging import ERROR
from typing import Any, Final, Self, TypeVar, cast
from uuid import UUID

from attrs import frozen

from catalog.limits import EMPTY
from catalog.log import log_event
from catalog.rpc.codec import PLAIN, arrived, dumps, loads, unstructure
from catalog.rpc.converters import is_ours
from catalog.rpc.needs import Need
from catalog.store.changes import ChangeKind, ChangeLog, RowChange
from catalog.store.content import (
    BaseTable,
    Content,
    Edit,
    Groups,
    Indexes,
    Store,
    in_parts,
    net_changes,
    rebased,
    written,
)
from catalog.store.immutable import check_immutable
from catalog.store.topics import ALL, KEY, Group
from quorum.machine.local_errors import raise_if_local
from quorum.objects.active_schema import stored_key
from quorum.objects.object_graph import DEPTH_MAX, difference, field_names
from quorum.objects.records import field_hints

Row = TypeVar("Row")
Writer = TypeVar("Writer", bound=Callable[..., Any])

ROWS_PER_PART: Final = 64
"""Rows in one part of a snapshot."""
NOT_TEXTS: Final = (int, "int", float, "float", bytes, "bytes", UUID, "UUID", "uuid.UUID")
"""Types of keys that `Table` refuses when it is declared. Other wrong keys fail in `Rows.put`."""


@frozen
class RowsHead:
    """The head of a table in a snapshot: the log index of the last change of each group.

    The log index of each key is stored with its row.
    """

    extinction: int
    groups: tuple[tuple[Group, int], ...]


@frozen
class Holder:
    """The process that keeps a row, and that alone can extend its life; see `Registry.keep`."""

    key: str
    client: str
    """A random name, which each client chooses at its start."""
    number: int
    """Counts the client's attempts to take a row, so that a delayed one cannot undo a later one."""
    ttl: float
    """The time to live that the holder relies on. Writes of others do not change it."""
    sharers: tuple[tuple[str, int], ...] = ()
    """The client and the number of each block that shares the row. `client` is then empty."""

    def includes(self, client: str, number: int) -> bool:
        """Return whether this block holds the row, alone or with others."""
        return (client, number) in ((self.client, self.number), *self.sharers)


class Rows(Content[Row]):
    """The content of a `Table`. Only commands and triggers may call `put` and `delete`."""

    table: Table[Row]
    head_type = RowsHead

    def __init__(self, db: Store, table: Table[Row]) -> None:
        super().__init__(db, table)
        self.part_type = tuple[tuple[int, table.row], ...]  # type: ignore[name-defined]
        self._rows: dict[str, Row] = {}
        self._groups: Groups[Group] = Groups()
        self._indexes: Indexes[Group] = Indexes()
        self._changes: ChangeLog[Row] = ChangeLog()

    def get(self, key: str = "") -> Row | None:
        """Return the row with a key, or `None`."""
        self.depend(KEY, key)
        row = self._rows.get(key)
        if row is None or self.table.visible is None:
            return row
        return row if self.db.caller.may_see(self.table.visible(row)) else None

    def all(self) -> tuple[Row, ...]:
        """Return all rows, sorted by key."""
        self.depend()
        return self._visible(sorted(self._rows))

    def where(self, index: str, value: str) -> tuple[Row, ...]:
        """Return the rows with a value in an index, sorted by key.

        Raises:
            ValueError: the table has no such index.

        """
        if (index, value) == ALL:
            return self.all()
        if index == KEY:
            return () if (row := self.get(value)) is None else (row,)
        if index not in self.table.indexes:
            raise self.unknown_index(index, value)
        self.depend(index, value)
        return self._visible(self._groups.of((index, value)))

    def put(self, row: Row) -> Row:
        """Add a row, or replace the one with its key; return the row as it is stored.

        The fields `create_index` and `modify_index` are set if the row has them. A write without an
        effect changes no index and wakes no reader, unless it begins a new time to live.
        """
        table = self.table
        if type(row) is not table.row:
            raise TypeError(f"table {table.name!r} has rows of {table.row.__name__}, not {row!r}")
        row = self._as_stored(row)
        key = table.key_of(row)
        if not isinstance(key, str):
            raise TypeError(f"the key of a row of table {table.name!r} must be a str, not {key!r}")
        old = self._rows.get(key)
        if old is not None and self._is_unchanged(old, row):
            # Record a change anyway. Its new log index makes an `ExpireRow` that is under way do
            # nothing.
            if self.db.has_ttl(table):
                self.record(key, old, old)
            return old
        if table.has_log_indexes:
            row = written(row, old, self.db.applied)
        # Call the index functions first, so that a faulty one changes nothing.
        self._groups_of(row, is_new=True)
        self.record(key, old, row)
        self._replace(key, old, row)
        return row

    def delete(self, key: str = "") -> Row | None:
        """Remove a row and return it; `None` if it does not exist."""
        old = self._rows.get(key)
        if old is not None:
            self.record(key, old, None)
            self._replace(key, old, None)
        return old

    # The methods of `Content`.

    def undo(self, key: str, old: Row | None, new: Row | None) -> None:
        """See `Content.undo`."""
        self._replace(key, new, old)

    def commit(self, edits: Sequence[Edit]) -> Iterator[Group]:
        """See `Content.commit`."""
        index = self.db.applied
        for key, (old, new) in net_changes(edits).items():
            before = () if old is None else (ALL, (KEY, key), *self._groups_of(old))
            after = () if new is None else (ALL, (KEY, key), *self._groups_of(new))
            for group in dict.fromkeys((*before, *after)):
                if group not in after:
                    change = RowChange(index, ChangeKind.REMOVED, old)
                else:
                    kind = ChangeKind.UPDATED if group in before else ChangeKind.ADDED
                    change = RowChange(index, kind, new)
                self._changes.record(group, change)
                if group != ALL:
                    exists = group in after or group in self._groups
                    self._indexes.changed(group, index, exists=exists)
                    yield group

    def index_of(self, index: str = "", value: str = "") -> int:
        """See `Content.index_of`."""
        return self._indexes.of((index, value)) if index else self.index

    def changes(self, index: str, value: str, after: int) -> tuple[RowChange[Row], ...] | None:
        """See `Content.changes`."""
        if after >= self.index_of(index, value):
            return ()
        return self._changes.since((index, value), after)

    def snapshot(self) -> tuple[RowsHead, Iterable[Any]]:
        """See `Content.snapshot`."""
        groups = tuple((group, self._indexes.of(group)) for group in sorted(self._groups))
        return RowsHead(self._indexes.extinction, groups), self._parts()

    def compared(self) -> tuple[RowsHead, Iterable[Any]]:
        """Leave out the secondary indexes, because a release may add one."""
        return RowsHead(0, ()), self._parts()

    def _parts(self) -> Iterable[Any]:
        rows = [(self._indexes.of((KEY, key)), self._rows[key]) for key in sorted(self._rows)]
        return in_parts(rows, ROWS_PER_PART)

    def restore_head(self, head: RowsHead) -> None:
        """See `Content.restore_head`."""
        self._indexes = Indexes(head.extinction, dict(head.groups))

    def restore_part(self, part: tuple[tuple[int, Row], ...]) -> None:
        """See `Content.restore_part`."""
        for index, row in part:
            key = self.table.key_of(row)
            self._replace(key, None, row)
            self._indexes.by_name[KEY, key] = index

    def restore_end(self, applied: int) -> None:
        """See `Content.restore_end`."""
        self._changes.floor = applied
        for group in self._groups:  # the snapshot may be from a release without this index
            self._indexes.by_name.setdefault(group, self.index)

    def rebase(self, _previous: Self, _shift_ms: int) -> Self:
        """See `Content.rebase`."""
        index = self._changes.floor = self.db.applied
        if self.table.has_log_indexes:
            # `_replace` updates the secondary indexes, which may depend on the row's log indexes.
            for key, row in tuple(self._rows.items()):
                self._replace(key, row, rebased(row, index))
        groups = (*self._groups, *((KEY, key) for key in self._rows))
        self._indexes = Indexes(index, dict.fromkeys(groups, index))
        return self

    def _as_stored(self, row: Row) -> Row:
        """Return a row as it would be after a snapshot; raise `TypeError` if that would change it.

        Fields that only a newer release has keep their defaults, as on the older servers.
        """
        kind: Any = self.table.row
        active, key = self.db.active, stored_key(self.table.name)
        row = arrived(row, kind, kind.__name__, compare=not is_ours(kind))
        if active is None or active.is_own or key not in active:
            return row
        ((_, plain),) = active.without_new_fields(key, [(0, unstructure(row))])
        return loads(dumps(plain, PLAIN), self.table.row)

    def _is_unchanged(self, old: Row, new: Row) -> bool:
        """Return true if two rows are equal, and also look alike, as 1.0 and 1.00 do not."""
        if self.table.has_log_indexes:
            new = written(new, old, getattr(old, "modify_index", 0))
        kind: Any = self.table.row
        return bool(old == new) and (is_ours(kind) or not difference(old, new, DEPTH_MAX))

    def _visible(self, keys: Iterable[str]) -> tuple[Row, ...]:
        """Return the rows with these keys that the sender of the running query may see."""
        rows, visible = map(self._rows.__getitem__, keys), self.table.visible
        if visible is None:
            return tuple(rows)
        return tuple(row for row in rows if self.db.caller.may_see(visible(row)))

    def _replace(self, key: str, old: Row | None, new: Row | None) -> None:
        if old is not None:
            for group in self._groups_of(old):
                self._groups.discard(group, key)
        if new is None:
            del self._rows[key]
            return
        self._rows[key] = new
        for group in self._groups_of(new):
            self._groups.add(group, key)

    def _groups_of(self, row: Row, *, is_new: bool = False) -> list[Group]:
        """Return the groups of the secondary indexes in which a row is.

        If the function of an index raises, the write of a new row fails, but only if the cluster
        has recorded that index. An index that this release adds only logs the error. Otherwise this
        server would refuse writes that the servers without the index have acknowledged.
        """
        groups, table, active = [], self.table, self.db.active
        for name, find_values in table.indexes.items():
            try:
                groups += _groups_in(name, find_values(row))
            except Exception as error:
                raise_if_local(error)
                if is_new and (active is None or table.index_key(name) in active):
                    raise
                text = "the index %(index)r of table %(table)r failed, so it misses row %(key)r"
                log_event(
                    ERROR,
                    "index_failed",
                    text,
                    index=name,
                    table=table.name,
                    key=table.key_of(row),
                    exc_info=True,
                )
        return sorted(groups)


def _groups_in(index: str, values: Any) -> list[Group]:
    """Return the groups for what the function of an index has returned."""
    if values is None:
        return []
    single = isinstance(values, str) or not isinstance(values, Iterable)
    groups = [(index, value) for value in ((values,) if single else values)]
    for _, value in groups:
        if not isinstance(value, str):
            raise TypeError(f"index {index!r} must give a text or texts, not {value!r}")
    return groups


class Table(BaseTable[Row, Rows[Row]]):
    """The declaration of a table; in a command or query, `db[table]` gives its `Rows`.

    Args:
        name: identifies the table in snapshots and subscriptions.
        row: a frozen attrs class, dataclass or pydantic model. Its fields must be immutable too:
            tuples, frozensets and `Mapping` instead of lists, sets and dicts.
        key: the attribute, a text, that identifies a row; empty for a table with only one row.
        indexes: secondary indexes by name. Each function returns the text, or the texts, under
            which `Rows.where` finds a row, or `None`.
        ttl: the time to live of the rows in seconds, or a function that returns it for a row, with
            `None` for ever. The leader removes a row that its holder (`Registry.keep`) has not
            renewed for so long, or a row without a holder that was neither put nor renewed. A new
            leader gives each row its full time again.
        visible: returns the permission that a reader of a row needs. Queries and subscriptions
            leave out the other rows; commands see all of them.
        watch_needs: takes an index and a value, and returns the permissions for a subscription to
            these rows. By default it needs read access to the feature.

    """

    def __init__(
        self,
        name: str,
        row: type[Row],
        key: str,
        indexes: Mapping[str, Callable[[Row], Iterable[str] | None]] = EMPTY,
        *,
        ttl: float | Callable[[Row], float | None] | None = None,
        visible: Callable[[Row], Need] | None = None,
        watch_needs: Callable[[str, str], Iterable[Need]] | None = None,
    ) -> None:
        check_immutable(row, name)
        fields = field_names(cast("Any", row)) or ()
        if key and key not in fields and not hasattr(row, key):
            raise ValueError(f"{row.__name__} has no attribute {key!r} for the key of {name!r}")
        if key in fields and field_hints(row).get(key) in NOT_TEXTS:
            raise TypeError(
                f"the key of table {name!r} must be a text, and {row.__name__}.{key} is not: use "
                f"another field, or a property that returns `str(self.{key})`"
            )
        if indexes.keys() & {"", KEY}:
            raise ValueError(f"an index of table {name!r} cannot be named '' or {KEY!r}")
        if not (ttl is None or callable(ttl) or (isinstance(ttl, int | float) and ttl > 0)):
            raise ValueError(f"the ttl of table {name!r} is {ttl!r}, must be seconds above 0")
        ttl_of = ttl if ttl is None or callable(ttl) else lambda _row: ttl
        super().__init__(name, row, key, Rows, visible=visible, watch_needs=watch_needs, ttl=ttl_of)
        self.indexes = dict(indexes)
        self.keep_command: Callable[[Row], Any] | None = None
        """Returns the command that writes a kept row; see `on_keep`."""
        self.has_log_indexes = "create_index" in fields or "modify_index" in fields

    def on_keep(self, command: Writer) -> Writer:
        """Declare the command with which `Registry.keep` writes a row; use it as a decorator.

        The command takes the row as its only argument. It puts the row, or raises `Refuse`. So a
        kept row passes the same checks, permissions and triggers as any other. Others may change
        or delete a row of this table, but only `keep` can create one that expires.
        """
        if self.ttl is None:
            raise ValueError(f"the rows of table {self.name!r} do not expire: give it a `ttl`")
        self.keep_command = command
        if self.holders is None:
            self.holders = holders = Table(f"{self.name} (holders)", Holder, "key")

            @self.on_change_of(self)
            def forget_holder(db: Store, old: Row, new: Row | None) -> None:
                if new is None:
                    db[holders].delete(self.key_of(old))

        return command

    def index_key(self, index: str) -> str:
        """Return the key under which the recorded schemas have a secondary index."""
        return stored_key(f"{self.name} (index {index})")

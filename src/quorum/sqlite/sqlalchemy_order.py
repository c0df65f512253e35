"""Refuses the flushes of SQLAlchemy's ORM whose outcome depends on the order of a set.

That order differs by server, and no documented interface of the ORM can fix it.
"""

from __future__ import annotations

import re
import sqlite3
from collections import Counter
from collections.abc import Iterable
from graphlib import CycleError, TopologicalSorter
from typing import Any, Final
from weakref import WeakSet

from quorum.sqlite.rules import mentions
from quorumkit.caching import per_type
from quorumkit.extras import from_extra

with from_extra("sqlalchemy"):
    from sqlalchemy import Connection, event, inspect
    from sqlalchemy.orm import MANYTOONE, ONETOMANY, PassiveFlag, Session
    from sqlalchemy.orm.attributes import get_history

_WRITE: Final = re.compile(r'(?:INSERT INTO|UPDATE|DELETE FROM) (?:"([^"]*)"|(\w+))')
_RANDOM: Final = re.compile(r"(?i)\brandom(blob)?\s*\(")
_DEFINITIONS: Final = "SELECT type, sql FROM sqlite_schema WHERE tbl_name = ? COLLATE NOCASE"
_TRIGGERS: Final = "SELECT sql FROM sqlite_schema WHERE type = 'trigger'"


class _OrderedSession(Session):
    """Notes how objects enter the session, because the ORM inserts them in that order."""

    def __init__(self, *args: Any, **kw: Any) -> None:
        super().__init__(*args, **kw)
        self._entered_singly: WeakSet[Any] = WeakSet()
        event.listen(self, "before_flush", _OrderedSession._check_sets)
        event.listen(self, "before_flush", _OrderedSession._check_links)

    def add(self, instance: object, *args: Any, **kw: Any) -> None:
        if (state := inspect(instance, raiseerr=False)) and getattr(state, "transient", False):
            self._entered_singly.add(state)
        super().add(instance, *args, **kw)

    def add_all(self, instances: Iterable[object]) -> None:
        for instance in instances:
            self.add(instance)

    def merge(self, instance: Any, **kw: Any) -> Any:
        merged = super().merge(instance, **kw)
        if merged is not instance:
            self._entered_singly.add(inspect(merged))
        return merged

    def flush(self, *args: Any, **kw: Any) -> None:
        """If models form a cycle, such as a tree, the ORM takes the tables from a set."""
        if not _has_cycle({inspect(it).mapper for it in (*self.new, *self.dirty, *self.deleted)}):
            return super().flush(*args, **kw)
        active: set[str] = set()
        involved: set[str] = set()

        def check(connection: Connection, _cursor: object, sql: str, *_args: object) -> None:
            if not (found := _WRITE.match(sql)):
                return
            table = found[1] or found[2]
            if _has_side_effects(connection, table, sql):
                active.add(table)
            if table in active or _is_used_by_trigger(connection, table):
                involved.add(table)
            if active and len(involved) > 1:
                raise sqlite3.NotSupportedError(
                    "this flush has a model that refers to itself, so each server would write its "
                    "tables in another order, and several of them use random(), have triggers or "
                    "are used by one: call `session.flush()` between the changes of those tables"
                )

        connection = self.connection()
        event.listen(connection, "before_cursor_execute", check)
        try:
            return super().flush(*args, **kw)
        finally:
            event.remove(connection, "before_cursor_execute", check)

    def _check_sets(self, *_args: object) -> None:
        unordered = []
        for owner in map(inspect, (*self.new, *self.dirty)):
            for key, relationship in owner.mapper.relationships.items():
                if isinstance(members := owner.dict.get(key), set):
                    states = (it for it in map(inspect, members) if it and it.pending)
                    if sum(it not in self._entered_singly for it in states) > 1:
                        unordered.append(str(relationship))
        if unordered:
            raise sqlite3.NotSupportedError(
                f"the new objects in the set {min(unordered)} would be inserted in another order "
                f"on each server: make it a list, or pass each object to `session.add` before the "
                f"set or its owner brings it into the session"
            )

    def _check_links(self, *_args: object) -> None:
        """The ORM also keeps the owners of many-to-many links in a set."""
        unordered: Counter[str] = Counter()
        also_unloaded = PassiveFlag.PASSIVE_NO_INITIALIZE | PassiveFlag.INCLUDE_PENDING_MUTATIONS
        for owner in map(inspect, (*self.new, *self.dirty)):
            for key, relationship in owner.mapper.relationships.items():
                has_id = getattr(relationship.secondary, "autoincrement_column", None) is not None
                if has_id and not relationship.viewonly:
                    added = len(get_history(owner.object, key, also_unloaded).added or ())
                    is_list = isinstance(owner.dict.get(key), list)
                    unordered[str(relationship)] += min(added, 1) if is_list else added
        if names := [name for name, count in unordered.items() if count > 1]:
            raise sqlite3.NotSupportedError(
                f"the new links of {min(names)} would get other IDs on each server: make the two "
                f"foreign keys the primary key of their table, or flush after each link"
            )


def _has_cycle(mappers: Iterable[Any]) -> bool:
    """Return whether the relationships of these mappers leave no order of their tables."""
    order: TopologicalSorter[Any] = TopologicalSorter()
    for mapper in mappers:
        for each in mapper.relationships:
            if each.direction in (MANYTOONE, ONETOMANY) and not (each.viewonly or each.post_update):
                ends = mapper.base_mapper, each.mapper.base_mapper
                order.add(*(ends if each.direction is MANYTOONE else reversed(ends)))
    try:
        order.prepare()
    except CycleError:
        return True
    return False


def _has_side_effects(connection: Connection, table: str, sql: str) -> bool:
    """Return whether a statement that writes this table runs a trigger or draws random numbers."""
    rows = connection.exec_driver_sql(_DEFINITIONS, (table,)).all()
    return any(kind == "trigger" or _RANDOM.search(f"{sql} {text}") for kind, text in rows)


def _is_used_by_trigger(connection: Connection, table: str) -> bool:
    return any(mentions(sql, table) for (sql,) in connection.exec_driver_sql(_TRIGGERS).all())


@per_type
def ordered(kind: type[Session]) -> type[Session]:
    """Return a class of sessions that also has the checks of `_OrderedSession`."""
    return type(kind.__name__, (_OrderedSession, kind), {})

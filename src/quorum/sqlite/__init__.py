"""A replicated SQLite database, with the standard library's `sqlite3`.

    class Shop(Database):
        schema = "CREATE TABLE items (id INTEGER PRIMARY KEY, name TEXT UNIQUE NOT NULL)"

        @command
        def add(self, name: str) -> None:
            self.db.execute("INSERT INTO items (name) VALUES (?)", (name,))

        def names(self) -> list[str]:
            return [name for (name,) in self.db.execute("SELECT name FROM items ORDER BY id")]

`Shop()` is a replicated object like any other: give it to `quorum.open_replica`, and reach it with
`quorum.connect`. See `docs/sqlite.md`.
"""

from __future__ import annotations

import sqlite3
from typing import TYPE_CHECKING, Any, ClassVar, Self

from quorum.machine.sessions import Sessions
from quorum.objects.replicated_object import with_sessions
from quorum.sqlite.machine import DatabaseMachine, bound

__all__ = ["Database"]


class Database:
    """The base class of a replicated object whose whole state is an SQLite database.

    Each `@command` method is one transaction, which is applied exactly once on every server. An
    exception rolls it back. Any other public method is a query, and sees the committed state at one
    moment. Both run outside the event loop, and a slow query does not delay commands.

    The file is in the folder `state` of a `JournalStorage`. With any other storage, and in
    `quorum.testing`, it is a temporary file, and no threads are used.
    """

    schema: ClassVar[str] = ""
    """SQL statements that create the tables of version 1. Never change them: add a `@migration`."""

    if TYPE_CHECKING:

        @property
        def db(self) -> sqlite3.Connection:
            """The connection. In a query it is read-only."""

    def __setattr__(self, name: str, value: object) -> None:
        raise AttributeError(
            f"a Database cannot have the attribute {name!r}, which would be neither replicated nor "
            f"saved: store the value in a table"
        )

    def __deepcopy__(self, _: object) -> Self:
        """Return an object with a copy of the database in memory, as `Cluster.settle` does."""
        copy = _Copy(":memory:", check_same_thread=False)
        self.db.backup(copy)
        return bound(self, copy)


@with_sessions.register
def _database_machine(state: Database, **limits: Any) -> Sessions:
    return DatabaseMachine(state, state.schema, **limits)


class _Copy(sqlite3.Connection):
    """A database in memory that nobody has to close. From 3.13 on, Python would warn about that."""

    def __del__(self) -> None:
        self.close()

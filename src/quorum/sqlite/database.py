"""The base class of replicated databases."""

from __future__ import annotations

import sqlite3
from typing import TYPE_CHECKING, Any, ClassVar, Self

from quorum.machine.sessions import Sessions
from quorum.objects.commands import command
from quorum.objects.replicated_object import with_sessions
from quorum.sqlite.calls import Calls, bound
from quorum.sqlite.handle import connection_of
from quorum.sqlite.machine import DatabaseMachine
from quorum.sqlite.preparation import call_prepare
from quorum.sqlite.writer import Writer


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

        _calls: Calls

    @classmethod
    def prepare_connection(cls, db: sqlite3.Connection) -> None:
        """Prepare each new connection: create functions and collations, or load extensions.

        Override this. Functions must be deterministic, and equal on all servers. It may also set
        `row_factory`, a trace callback, and the pragmas `cache_size`, `temp_store`,
        `recursive_triggers` and `foreign_keys = ON`. Anything else, such as another pragma or the
        use of a table, raises `ConfigError` at the start. No index or virtual column may use its
        functions or collations.
        """

    @command(name="_quorum_pause")
    def pause_writes(self, *, paused: bool = True) -> None:
        """Pause all writes, so that the servers can be restarted with another build of SQLite.

        Writes resume once a majority has restarted with the same build, or with `paused=False`.
        """
        self._calls.builds = self._calls.builds.paused(is_paused=paused)

    @command(name="_quorum_announce")
    def _quorum_announce(self, server: str, build: str, voters: list[str]) -> None:
        """Record the build of SQLite with which a server has started."""
        calls = self._calls
        calls.builds = calls.builds.announced(server, build, voters, calls.index)

    @command(name="_quorum_tick")
    def _quorum_tick(self, back_to: int | None = None) -> None:
        """Bring the time, which every call does; or set it back to this Unix time in ms."""
        if back_to is not None:
            self._calls.time = back_to

    def __setattr__(self, name: str, value: object) -> None:
        raise AttributeError(
            f"a Database cannot have the attribute {name!r}, which would be neither replicated nor "
            f"saved: store the value in a table"
        )

    def __deepcopy__(self, _: object) -> Self:
        """Return an object with a copy of the database in memory, as `Cluster.settle` does."""
        source = connection_of(self.db)
        if isinstance(source, Writer) and source.in_transaction:  # `backup` would wait for its end
            raise TypeError("a command cannot copy its Database: copy the values that it needs")
        copy = _Copy(":memory:", check_same_thread=False)
        copy.row_factory = call_prepare(self.prepare_connection, copy)
        sqlite3.Connection.backup(source, copy)
        return bound(self, db=copy)


@with_sessions.register
def _database_machine(state: Database, **limits: Any) -> Sessions:
    return DatabaseMachine(state, **limits)


class _Copy(sqlite3.Connection):
    """A database in memory that nobody has to close. From 3.13 on, Python would warn about that."""

    def __del__(self) -> None:
        self.close()

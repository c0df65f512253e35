"""The proxy of a SQLite connection that commands and queries get as `self.db`.

With the connection, `sqlite3.Cursor(db)`, `sqlite3.Connection.execute(db, ...)` and
`other.backup(db)` would bypass all checks. With a handle they raise `TypeError`.

Each call gets a new handle. If one could be kept, as an ORM does, it would work until its server
replaces the connection, and then commands would fail only there.
"""

from __future__ import annotations

import sqlite3
from operator import attrgetter
from typing import Any, Final, NoReturn, Self

OUTLIVES: Final = "would outlive this call: see what `prepare_connection` may set"
ENDED: Final = "the call that got this connection as `db` has ended: do not keep `self.db`"

_ASSIGNABLE: Final = frozenset({"row_factory", "text_factory", "isolation_level", "autocommit"})
"""The connection resets the first two after each call, and refuses the others."""

_REFUSED: Final = frozenset(
    {"create_function", "create_aggregate", "create_window_function", "create_collation"}
    | {"set_authorizer", "set_progress_handler", "set_trace_callback", "setlimit", "setconfig"}
    | {"enable_load_extension", "load_extension", "deserialize", "interrupt", "close"}
)


class Handle:
    """Has the public attributes of a `sqlite3.Connection`, and can get no others."""

    __slots__ = ("_quorum_connection",)  # many wrappers have a `_connection` of their own

    def __init__(self, connection: sqlite3.Connection) -> None:
        self._quorum_connection: Any = connection

    @property  # type: ignore[misc]
    def __class__(self) -> Any:
        """Satisfy `isinstance`, by which pandas and others recognize a connection."""
        return sqlite3.Connection

    def __enter__(self) -> Self:
        self._quorum_connection.__enter__()
        return self

    def __exit__(self, *_: object) -> None:
        """Do nothing: the transaction ends with the call."""

    def _revoke(self) -> None:
        self._quorum_connection = _Ended()


class _Ended:
    """Takes the place of the connection in the handle of an earlier call."""

    def __getattr__(self, *_: object) -> NoReturn:
        raise sqlite3.ProgrammingError(ENDED)

    __setattr__ = __getattr__


def connection_of(db: sqlite3.Connection) -> Any:
    """Return the connection behind a handle or its wrapper, or else `db` itself."""
    return getattr(db, "_quorum_connection", db)


def _attribute(name: str) -> object:
    def refuse(*_args: object, **_kwargs: object) -> NoReturn:
        raise sqlite3.NotSupportedError(f"the effect of {name}() {OUTLIVES}")

    def call(db: sqlite3.Connection, /, *args: object, **kwargs: object) -> object:
        return getattr(connection_of(db), name)(*args, **kwargs)  # also if the method was kept

    def assign(db: sqlite3.Connection, value: object) -> None:
        setattr(connection_of(db), name, value)

    if name in _REFUSED:
        return refuse
    if callable(getattr(sqlite3.Connection, name)):
        return call
    return property(
        attrgetter(f"_quorum_connection.{name}"), assign if name in _ASSIGNABLE else None
    )


for _name in dir(sqlite3.Connection):  # they depend on the version and build of Python
    if not _name.startswith("_"):
        setattr(Handle, _name, _attribute(_name))

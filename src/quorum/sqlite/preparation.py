"""The closed list of what `Database.prepare_connection` may do.

Any other setting could stop all servers or make them differ: a limit of pages looks like a full
disk, and an attached or temporary table is in no snapshot.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable
from functools import partial
from typing import Any, Final, TypeAlias

from quorum.errors import ConfigError
from quorum.sqlite.functions import REPLACED

Prepare: TypeAlias = Callable[[sqlite3.Connection], None]
"""See `Database.prepare_connection`."""

_CREATORS: Final = ("create_function", "create_aggregate", "create_window_function")
_SETTERS: Final = ("enable_load_extension", "load_extension", "set_trace_callback")
_METHODS: Final = (*_SETTERS, "cursor", "execute", "executescript")
_PRAGMAS: Final = frozenset({"cache_size", "temp_store", "recursive_triggers"})
"""Two decide how much memory is used. Without the third, `REPLACE` runs no delete trigger."""

_ON: Final = frozenset({"on", "1", "true", "yes"})

_CALLS: Final = frozenset({sqlite3.SQLITE_SELECT, sqlite3.SQLITE_FUNCTION})
"""The actions of a `SELECT` without tables, by which some extensions are set up."""


def call_prepare(
    prepare: Prepare, db: sqlite3.Connection, created: Callable[[str], None] = lambda _: None
) -> Any:
    """Let the application prepare a connection, and return the row factory for its calls.

    `created` gets the name of each function that is written in Python.
    """
    refused: list[str] = []

    def authorize(action: int, name: str | None, value: str | None, *_: object) -> int:
        is_pragma = action == sqlite3.SQLITE_PRAGMA
        if action in _CALLS or (is_pragma and _is_safe(name or "", value)):
            return sqlite3.SQLITE_OK
        refused.append(f"PRAGMA {name}" if is_pragma else "tables, other databases or transactions")
        return sqlite3.SQLITE_DENY

    restricted: Any = _Restricted(db, created)
    db.set_authorizer(authorize)
    try:
        prepare(restricted)
    except sqlite3.Error as error:
        if refused:
            raise _refusal(refused[-1]) from error
        raise
    db.set_authorizer(None)
    if hasattr(sqlite3.Connection, "enable_load_extension"):  # that depends on the build of Python
        db.enable_load_extension(False)
    for name in (*_CREATORS, *_SETTERS, "create_collation"):  # a function may have kept `db`
        vars(restricted).pop(name, None)
    return restricted.row_factory


def _is_safe(pragma: str, value: str | None) -> bool:
    if pragma.lower() == "foreign_keys":  # the server switches them on anyway
        return value is None or value.lower() in _ON
    return pragma.lower() in _PRAGMAS


class _Restricted:
    """Stands in for a connection. It has only the listed methods, and `row_factory`."""

    row_factory = None

    def __init__(self, db: sqlite3.Connection, created: Callable[[str], None]) -> None:
        def create(method: str, name: str, *args: Any, **kwargs: Any) -> None:
            if name.lower() in REPLACED:  # only queries would call it
                raise _refusal(f"the name {name} for a function")
            getattr(db, method)(name, *args, **kwargs)
            created(name.lower())

        vars(self).update((method, partial(create, method)) for method in _CREATORS)
        vars(self).update((name, getattr(db, name)) for name in _METHODS if hasattr(db, name))
        vars(self)["create_collation"] = partial(_create_collation, db)

    def __getattr__(self, name: str) -> Any:
        if hasattr(sqlite3.Connection, name):
            raise _refusal(f"db.{name}")
        raise AttributeError(f"the sqlite3.Connection of this Python has no attribute {name!r}")

    def __setattr__(self, name: str, value: object) -> None:
        if name != "row_factory":
            raise _refusal(f"db.{name}")
        vars(self)[name] = value


def _create_collation(db: sqlite3.Connection, name: str, compare: Any) -> None:
    if name.upper() in ("BINARY", "NOCASE", "RTRIM"):  # that would break the indexes that use it
        raise _refusal(f"the name {name} for a collation")
    db.create_collation(name, compare)


def _refusal(what: str) -> ConfigError:
    return ConfigError(
        f"`prepare_connection` must not use {what}: remove that. It may create functions and "
        f"collations, load extensions, and set row_factory, a trace callback, and the pragmas "
        f"cache_size, temp_store and recursive_triggers. The server makes all other settings, and "
        f"enforces foreign keys"
    )

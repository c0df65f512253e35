"""Replaces the SQL functions that would give each server another result."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from functools import partial
from hashlib import shake_128
from typing import Any, Final, NoReturn

_DATE_FUNCTIONS: Final = {"date": 0, "time": 0, "datetime": 0, "julianday": 0, "unixepoch": 0}
_DATE_FUNCTIONS.update(strftime=1, timediff=0)
"""SQLite's date functions, and the position of the argument that is the time."""

_CLOCKS: Final = {"current_date": "%F", "current_time": "%T", "current_timestamp": "%F %T"}

_LOCAL_FUNCTIONS: Final = {
    "total_changes": 0,
    "sqlite_version": 0,
    "sqlite_source_id": 0,
    "sqlite_compileoption_get": 1,
    "sqlite_compileoption_used": 1,
    "sqlite_offset": 1,
    "fts3_tokenizer": 1,
    "fts5_source_id": 0,
}
"""Functions that describe one server, and their numbers of arguments."""

REPLACED: Final = frozenset({"random", "randomblob", *_DATE_FUNCTIONS, *_CLOCKS, *_LOCAL_FUNCTIONS})
"""The names of the functions that a command's connection replaces."""

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


class Functions:
    """The random numbers and the clock of the command under way."""

    def __init__(self, refuse: Callable[[str], NoReturn]) -> None:
        self.asked_for_now: set[str] = set()
        """The date functions that the command has called with 'now'."""
        self._refuse = refuse
        self._seed, self._draws = "", 0
        self._time: int | None = None
        self._plain = sqlite3.Connection(":memory:", check_same_thread=False)
        """A connection that still has SQLite's own date functions."""

    def register(self, connection: sqlite3.Connection) -> None:
        """Replace the functions of a connection."""
        connection.create_function("random", 0, self._random)
        connection.create_function("randomblob", 1, self._random_bytes)
        present = {name for name, *_ in self._plain.execute("PRAGMA function_list")}
        for name in present.intersection(_DATE_FUNCTIONS):
            connection.create_function(name, -1, partial(self._date, name), deterministic=True)
        for name, form in _CLOCKS.items():
            connection.create_function(name, 0, partial(self._clock, form))
        for name, arity in _LOCAL_FUNCTIONS.items():
            connection.create_function(name, arity, partial(self._refuse_local, name))

    def begin(self, seed: str, time: int | None) -> None:
        """Begin a command at this Unix time in milliseconds; None if it has no time."""
        self._seed, self._draws, self._time = seed, 0, time
        self.asked_for_now.clear()

    def close(self) -> None:
        """Release the connection for dates."""
        self._plain.close()

    def _refuse_local(self, name: str, *_: object) -> NoReturn:
        self._refuse(f"{name}() differs by server")

    def _now(self) -> datetime:
        if self._time is None:
            self._refuse("`schema` cannot read the clock: insert such rows in a command")
        return _EPOCH + timedelta(milliseconds=self._time)

    def _clock(self, form: str) -> str:
        return self._now().strftime(form)

    def _date(self, name: str, *given: Any) -> Any:
        """Call SQLite's own date function, with the command's time in place of 'now'."""
        at, arguments = _DATE_FUNCTIONS[name], list(given)
        if len(arguments) == at or (len(given) > at and _word(given[at]).startswith("subsec")):
            arguments.insert(at, "now")
        for position in range(at, len(arguments)):
            word = _word(arguments[position])
            if word in ("localtime", "utc"):
                self._refuse(f"'{word}' depends on the server's time zone: keep times in UTC")
            if word == "now":
                self.asked_for_now.add(name)
                arguments[position] = self._now().strftime("%F %T.%f")
        places = ", ".join("?" * len(arguments))
        return self._plain.execute(f"SELECT {name}({places})", arguments).fetchone()[0]

    def _random(self) -> int:
        return int.from_bytes(self._random_bytes(8), signed=True)

    def _random_bytes(self, size: Any) -> bytes:
        size = max(1, int(size or 0))
        if size > self._plain.getlimit(sqlite3.SQLITE_LIMIT_LENGTH):
            raise OverflowError
        self._draws += 1
        return shake_128(f"{self._seed} {self._draws}".encode()).digest(size)


def _word(value: Any) -> str:
    """Return an argument as SQLite compares it with its keywords."""
    text = value.decode("latin-1") if isinstance(value, bytes) else str(value)
    return text.partition("\0")[0].lower()

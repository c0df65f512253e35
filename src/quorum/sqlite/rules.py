"""Finds the tables and rows that would make servers differ or stop.

Commands and migrations are checked by these rules, and so is a file that is imported.
"""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Callable
from typing import Any, Final

from quorum.sqlite.connection import quoted

ROWID_MAX: Final = 2**63 - 1
"""After this row ID SQLite chooses random ones, or reports a full disk."""

ROWID_RESERVED: Final = f"the row ID {ROWID_MAX} is reserved: use a smaller one"

_GAP: Final = r"(?:\s|--[^\n]*\n|/\*.*?\*/)+"
_DEFERRED: Final = re.compile(rf"(?is)(?<!not )\bdeferrable{_GAP}initially{_GAP}deferred\b")

_FORGETTABLE: Final = """
    SELECT type, lower(name), lower(tbl_name) FROM sqlite_schema s WHERE type = 'trigger'
        OR type = 'index' AND EXISTS (SELECT 1 FROM pragma_index_xinfo(s.name) WHERE cid = -2)
"""
"""Selects the triggers, and the indexes with an expression. Alembic's rebuild forgets both."""

_DANGLING: Final = """
    SELECT lower(t.name), lower(k."table") FROM sqlite_schema t, pragma_foreign_key_list(t.name) k
    WHERE t.type = 'table' AND lower(k."table") NOT IN (SELECT lower(name) FROM sqlite_schema)
"""
"""Selects each table whose foreign key names a missing table, and that name."""


def last_rowid_query(run: Callable[[str], list[Any]]) -> str:
    """Return a query for the present tables. It has a row if one of them has used `ROWID_MAX`."""
    tables = run(
        "SELECT name FROM pragma_table_list WHERE schema = 'main' AND type IN ('table', 'shadow') "
        "AND NOT wr AND name NOT IN ('quorum_state', 'sqlite_schema')"
    )
    cases = ""
    for (name,) in tables:
        column = "seq" if name == "sqlite_sequence" else "_rowid_"
        rows = f"SELECT 1 FROM {quoted(name)} WHERE {column} = {ROWID_MAX}"  # noqa: S608 - quoted
        cases += f"WHEN EXISTS ({rows}) THEN 1 "
    return f"SELECT 1 WHERE CASE WHEN 0 THEN 0 {cases} END"


def schema_problem(definitions: list[str], asked_for_now: set[str]) -> str:
    """Return the reason why tables and indexes with these definitions cannot be replicated."""
    for sql in definitions:
        if _DEFERRED.search(sql):
            return "foreign keys cannot be INITIALLY DEFERRED: commands share a transaction"
        for name in sorted(asked_for_now):  # an index entry could never be found again
            if re.search(rf"(?is)(^create (unique )?index.*|\bas\s*\([^,]*)\b{name}\s*\(", sql):
                return (
                    f"an index or a generated column uses {name}(), so that function cannot take "
                    f"'now': write CURRENT_TIMESTAMP"
                )
    return ""


def has_autoincrement(sql: str) -> bool:
    """Return whether the table with this definition never uses an ID twice."""
    return re.search(r"(?i)\bautoincrement\b", without_texts(sql)) is not None


def without_texts(sql: str) -> str:
    """Return SQL without its strings and comments. Quoted names remain."""
    return re.sub(r"""(?s)("[^"]*")|'[^']*'|--[^\n]*|/\*.*?\*/""", lambda it: it[1] or " ", sql)


def without_comments(sql: str) -> str:
    """Return SQL without its comments."""
    quotes = r"""("[^"]*"|'[^']*'|`[^`]*`|\[[^\]]*\])"""
    return re.sub(rf"(?s){quotes}|--[^\n]*|/\*.*?\*/", lambda it: it[1] or " ", sql)


def check_foreign_keys(violations: list[Any]) -> None:
    """Raise `IntegrityError` if `PRAGMA foreign_key_check` has returned a row."""
    for table, rowid, parent, _ in violations:
        raise sqlite3.IntegrityError(
            f"FOREIGN KEY constraint failed: row {rowid} of {table} refers to a row that {parent} "
            f"does not have"
        )


class Dependents:
    """What the rebuilding of a table can lose without an error."""

    def __init__(self, run: Callable[..., list[Any]]) -> None:
        """Note what exists before a migration."""
        self._run = run
        self._forgettable, self._dangling = set(run(_FORGETTABLE)), set(run(_DANGLING))
        has_counters = run("SELECT 1 FROM sqlite_schema WHERE name = 'sqlite_sequence'")
        self._counters = run("SELECT name, seq FROM sqlite_sequence") if has_counters else []

    def keep_counters(self, removed: set[str]) -> None:
        """Let `AUTOINCREMENT` go on where it was, in the tables that have replaced these."""
        run = self._run
        for old, counter in self._counters:
            found = run("SELECT name, sql FROM sqlite_schema WHERE name = ? COLLATE NOCASE", old)
            for name, sql in found if old.lower() in removed else ():
                if has_autoincrement(sql):
                    run("DELETE FROM sqlite_sequence WHERE name = ? AND seq < ?", name, counter)
                    if not run("SELECT 1 FROM sqlite_sequence WHERE name = ?", name):
                        run("INSERT INTO sqlite_sequence VALUES (?, ?)", name, counter)

    def problem(self, removed: set[str]) -> str:
        """Return what the migration has lost, apart from what it has removed by name."""
        names = {name for (name,) in self._run("SELECT lower(name) FROM sqlite_schema")}
        for kind, name, table in sorted(self._forgettable):
            if table in names and name not in names and name.lower() not in removed:
                return (
                    f"the {kind} {name} was lost when {table} was rebuilt: create it again, or "
                    f"write DROP {kind.upper()} first"
                )
        for child, parent in sorted(set(self._run(_DANGLING)) - self._dangling):
            return (
                f"{child} would refer to {parent}, which does not exist: to rebuild a table, "
                f"create the new one under another name, and rename it last"
            )
        return ""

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


def check_foreign_keys(violations: list[Any]) -> None:
    """Raise `IntegrityError` if `PRAGMA foreign_key_check` has returned a row."""
    for table, rowid, parent, _ in violations:
        raise sqlite3.IntegrityError(
            f"FOREIGN KEY constraint failed: row {rowid} of {table} refers to a row that {parent} "
            f"does not have"
        )

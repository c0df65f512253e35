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

_TRIGGERS: Final = "SELECT lower(name), lower(tbl_name) FROM sqlite_schema WHERE type = 'trigger'"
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


def check_foreign_keys(violations: list[Any]) -> None:
    """Raise `IntegrityError` if `PRAGMA foreign_key_check` has returned a row."""
    for table, rowid, parent, _ in violations:
        raise sqlite3.IntegrityError(
            f"FOREIGN KEY constraint failed: row {rowid} of {table} refers to a row that {parent} "
            f"does not have"
        )


class Dependents:
    """The triggers and references that the rebuilding of a table can lose without an error."""

    def __init__(self, run: Callable[[str], list[Any]]) -> None:
        """Note those that exist before a migration."""
        self._run = run
        self._triggers, self._dangling = set(run(_TRIGGERS)), set(run(_DANGLING))

    def problem(self, dropped_triggers: set[str]) -> str:
        """Return what the migration has lost, apart from the triggers that it meant to drop."""
        names = {name for (name,) in self._run("SELECT lower(name) FROM sqlite_schema")}
        for trigger, table in sorted(self._triggers):
            if table in names and trigger not in names and trigger.lower() not in dropped_triggers:
                return (
                    f"the trigger {trigger} was lost when {table} was rebuilt: create it again, or "
                    f"write DROP TRIGGER first"
                )
        for child, parent in sorted(set(self._run(_DANGLING)) - self._dangling):
            return (
                f"{child} would refer to {parent}, which does not exist: to rebuild a table, "
                f"create the new one under another name, and rename it last"
            )
        return ""

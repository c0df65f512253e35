"""Finds the tables and rows that would make servers differ or stop.

Commands and migrations are checked by these rules, and so is a file that is imported.
"""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import lru_cache
from itertools import accumulate
from typing import Any, Final

from quorum.machine.local_errors import is_local
from quorum.sqlite.connection import COMMENT, QUOTED, quoted

ROWID_MAX: Final = 2**63 - 1
"""After this row ID SQLite chooses random ones, or reports a full disk."""

ROWID_RESERVED: Final = f"the row ID {ROWID_MAX} is reserved: use a smaller one"

CRISISMERGE_MAX: Final = 100
"""The segments on one level of a full-text index. With 2,000 in all, SQLite reports a full disk."""

_CONTENT: Final = re.compile(r"""(?is)\busing\s+fts([45]).*\bcontent\s*=\s*['"`\[]?([^'"`\],)]+)""")
"""Finds the version of a full-text index whose content is in another table, and that table."""

_HAS_OPTIONS: Final = "SELECT 1 FROM pragma_table_list(?) WHERE type = 'shadow' AND ncol = 2 AND wr"
"""Has a row if a table holds the options of a full-text index."""

_SHADOWS: Final = {
    "fts5": "data|idx|config|docsize|content",
    "fts[34]": "segments|segdir|stat|docsize|content",
    "rtree|rtree_i32|geopoly": "node|parent|rowid",
}
"""Patterns for modules, and for the suffixes of the shadow tables in which they keep their data.

SQLite's own mark on such a table outlasts its virtual table until a restart, so it is not used.
"""

_SHADOW_SUFFIX: Final = re.compile(rf"_(?i:{'|'.join(_SHADOWS.values())})\b")

_NAME: Final = rf"(?:{QUOTED})+|[\w$\x80-\U0010ffff]+"
_TARGETS: Final = re.compile(
    rf"""(?isx) {QUOTED} | \b(?: into | delete\s+from | update(?:\s+or\s+\w+)?
        | (?:drop|alter)\s+table(?:\s+if\s+exists)?
        | create\s+(?:temp\w*\s+)?trigger\b(?>{QUOTED}|.)*?\bon
    )\b (?= \s* (?:(?:{_NAME})\s*\.\s*)? ({_NAME}) )"""
)
"""Finds the tables that a statement changes. The authorizer also gets those that a module does."""

_OWNER: Final = """
    SELECT s.sql FROM sqlite_schema s CROSS JOIN sqlite_schema t
    WHERE s.name = ? COLLATE NOCASE AND s.type = 'table' AND NOT s.rootpage
        AND t.name = ? COLLATE NOCASE AND t.type = 'table' AND t.rootpage
"""
"""Selects the definition of a virtual table, if the other table exists."""

_MODULE: Final = re.compile(rf"(?i)CREATE VIRTUAL TABLE\s+(?:{_NAME})\s*using\W+(\w+)")

_GAP: Final = r"(?:\s|--[^\n]*\n|/\*.*?\*/)+"
_DEFERRED: Final = re.compile(rf"(?is)(?<!\bnot )\bdeferrable{_GAP}initially{_GAP}deferred\b")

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

_REDIRECTED: Final = """
    SELECT lower(name), ? FROM sqlite_schema
    WHERE type IN ('trigger', 'view') AND instr(lower(sql), ?)
"""
"""Selects the triggers and views into which `RENAME TO` has written a name. It always quotes it."""

_ADDED_COLLATIONS: Final = """
    SELECT t.name, 'the collation ' || c.coll
    FROM sqlite_schema t, pragma_index_list(t.name) i, pragma_index_xinfo(i.name) c
    WHERE t.type = 'table' AND t.rootpage AND upper(c.coll) NOT IN ('BINARY', 'NOCASE', 'RTRIM')
"""
"""Selects each table with an index that is sorted by a collation of the application, and that."""

_KEYED: Final = """
    SELECT lower(t.name) FROM sqlite_schema t, pragma_table_info(t.name) c
    WHERE t.type = 'table' AND t.rootpage AND c.pk
    GROUP BY 1 HAVING group_concat(upper(c.type)) = 'INTEGER'
"""
"""Selects the tables with an `INTEGER PRIMARY KEY`, whose row IDs a rebuild copies."""

_OPERATORS: Final = frozenset({"like", "glob", "regexp"})
"""Functions that can be called without parentheses."""


def last_rowid_query(run: Callable[[str], list[Any]]) -> str:
    """Return a query for the present tables. It has a row if one of them has used `ROWID_MAX`."""
    tables = run(
        "SELECT name FROM pragma_table_list WHERE schema = 'main' AND type IN ('table', 'shadow') "
        "AND NOT wr AND name NOT IN ('quorum_state', 'sqlite_schema')"
    )
    cases = ""
    for (name,) in tables:
        column = "CAST(seq AS INTEGER)" if name == "sqlite_sequence" else "_rowid_"
        rows = f"SELECT 1 FROM {quoted(name)} WHERE {column} = {ROWID_MAX}"  # noqa: S608 - quoted
        cases += f"WHEN EXISTS ({rows}) THEN 1 "
    return f"SELECT 1 WHERE CASE WHEN 0 THEN 0 {cases} END"


@lru_cache(maxsize=128)  # as many statements as a connection of `sqlite3` keeps
def possible_shadow_targets(sql: str) -> Sequence[str]:
    """Return the tables that a statement changes, and whose names end like a shadow table's."""
    if not _SHADOW_SUFFIX.search(sql):
        return ()
    names = filter(_SHADOW_SUFFIX.search, _TARGETS.findall(without_comments(sql)))
    return [it[1:-1].replace(it[-1] * 2, it[-1]) if it[0] in "\"'`[" else it for it in names]


def shadow_problem(run: Callable[..., list[Any]], tables: Iterable[str]) -> str:
    """Return the reason why these tables must not change: only a restart would notice it."""
    for name in tables:
        owner, _, suffix = name.rpartition("_")
        for (sql,) in run(_OWNER, owner, name):
            if _has_shadow(without_comments(sql), suffix.lower()):
                return f"{name} belongs to the virtual table {owner}: change or drop only {owner}"
    return ""


def _has_shadow(definition: str, suffix: str) -> bool:
    if suffix == "content" and re.search(r"(?i)\bcontent\s*=", definition):
        return False  # the application's own `f_content` may have the content of `f`
    module = found[1].lower() if (found := _MODULE.match(definition)) else ""
    return any(re.fullmatch(m, module) and re.fullmatch(s, suffix) for m, s in _SHADOWS.items())


def merge_problem(run: Callable[..., list[Any]], tables: Iterable[str]) -> str:
    """Return the reason why options in these tables allow a full-text index too many segments."""
    for name in sorted(tables):
        too_high = f"SELECT 1 FROM {quoted(name)} WHERE k = 'crisismerge' AND v > ?"  # noqa: S608
        if run(_HAS_OPTIONS, name) and run(too_high, CRISISMERGE_MAX):
            return f"crisismerge in {name} must be at most {CRISISMERGE_MAX}: set a lower value"
    return ""


def schema_problem(definitions: list[str], asked_for_now: set[str]) -> str:
    """Return the reason why tables and indexes with these definitions cannot be replicated."""
    for sql in definitions:
        if _DEFERRED.search(sql):
            return "foreign keys cannot be INITIALLY DEFERRED: commands share a transaction"
        for name in sorted(asked_for_now):  # an index entry could never be found again
            if any(re.search(rf"(?i)\b{name}[\"`\]]?\s*\(", each) for each in _expressions(sql)):
                return (
                    f"an index or a generated column uses {name}(), so that function cannot take "
                    f"'now': write CURRENT_TIMESTAMP"
                )
    return ""


def added_functions(run: Callable[[str], list[Any]]) -> set[str]:
    """Return the names of the functions that an application or an extension has created."""
    return {name.lower() for name, is_builtin, *_ in run("PRAGMA function_list") if not is_builtin}


def index_problem(run: Callable[[str], list[Any]], functions: set[str]) -> str:
    """Return the reason why a release could break an index. A `DELETE` would stop all servers."""
    uses = run(_ADDED_COLLATIONS)
    for owner, sql in run("SELECT name, sql FROM sqlite_schema WHERE type IN ('table', 'index')"):
        for expression in _expressions(sql or "", stored=False):
            words = re.findall(r"""(\w+)["`\]]?\s*(\(?)""", expression.lower())
            called = {word for word, parenthesis in words if parenthesis or word in _OPERATORS}
            uses += [(owner, f"the function {name}()") for name in called & functions]
    for owner, what in sorted(uses):
        return (
            f"{owner} uses {what} of `prepare_connection`, which no index or virtual column may "
            f"do, because another release could change it: keep the value or the sort key in an "
            f"ordinary or a STORED column, and index that"
        )
    return ""


def _expressions(sql: str, *, stored: bool = True) -> Iterator[str]:
    """Yield the terms and the condition of an index, or what a table's columns are generated by."""
    sql = without_texts(sql)
    if sql.startswith(("CREATE INDEX", "CREATE UNIQUE INDEX")):  # SQLite stores it like this
        yield sql.partition("(")[2]
    for found in re.finditer(r"(?i)\bas\s*\(", sql):
        rest = sql[found.end() :]
        depths = accumulate((each == "(") - (each == ")") for each in rest)
        end = next((at for at, depth in enumerate(depths) if depth < 0), len(rest))
        if stored or not re.match(r"(?i)\)\s*stored\b", rest[end:]):
            yield rest[:end]


def has_autoincrement(sql: str) -> bool:
    """Return whether the table with this definition never uses an ID twice."""
    return re.search(r"(?i)\bautoincrement\b", without_texts(sql)) is not None


def mentions(sql: str, name: str) -> bool:
    """Return whether a definition has this name, as a word."""
    return re.search(rf"(?i)(?<!\w){re.escape(name)}(?!\w)", without_texts(sql)) is not None


def without_texts(sql: str) -> str:
    """Return SQL without its strings and comments. Quoted names remain."""
    return re.sub(r"""(?s)("[^"]*")|'[^']*'|--[^\n]*|/\*.*?\*/""", lambda it: it[1] or " ", sql)


def without_comments(sql: str) -> str:
    """Return SQL without its comments."""
    return re.sub(f"({QUOTED})|{COMMENT}", lambda it: it[1] or " ", sql)


def dangling_problem(run: Callable[[str], list[Any]]) -> str:
    """Return the reason why a table could not be written while foreign keys are enforced."""
    for child, parent in sorted(run(_DANGLING)):
        return f"{child} refers to {parent}, which does not exist: create it, or remove that key"
    return ""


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
        self._names = self._present_names()
        self._forgettable, self._dangling = set(run(_FORGETTABLE)), set(run(_DANGLING))
        self._broken, self._keyed = dict(self._broken_virtual_tables()), set(run(_KEYED))
        self._counters: dict[str, int] = {}
        self.keep_counters(set())

    def keep_counters(self, removed: set[str]) -> None:
        """Let `AUTOINCREMENT` go on where it was, in the tables that have replaced these.

        Call this also after each `ALTER TABLE`, so that a counter follows its table to a new name.
        """
        run = self._run
        for old, counter in self._counters.items():
            found = run("SELECT name, sql FROM sqlite_schema WHERE name = ? COLLATE NOCASE", old)
            for name, sql in found if old.lower() in removed else ():
                if has_autoincrement(sql):
                    run("DELETE FROM sqlite_sequence WHERE name = ? AND seq < ?", name, counter)
                    if not run("SELECT 1 FROM sqlite_sequence WHERE name = ?", name):
                        run("INSERT INTO sqlite_sequence VALUES (?, ?)", name, counter)
        if run("SELECT 1 FROM sqlite_schema WHERE name = 'sqlite_sequence'"):
            self._counters.update(run("SELECT name, seq FROM sqlite_sequence"))

    def problem(self, removed: set[str], *, may_rebuild: bool) -> str:
        """Return what the migration has lost, apart from what it has removed by name."""
        names = self._present_names()
        for kind, name, table in sorted(self._forgettable):
            if table in names and name not in names and name.lower() not in removed:
                return (
                    f"the {kind} {name} was lost when {table} was rebuilt: create it again, or "
                    f"write DROP {kind.upper()} first"
                )
        dangling = set(self._run(_DANGLING)) - self._dangling
        for interim in removed - self._names - names:
            dangling.update(self._run(_REDIRECTED, interim, quoted(interim)))
        for child, parent in sorted(dangling):
            return (
                f"{child} would refer to {parent}, which does not exist: to rebuild a table, "
                f"create the new one under another name, and rename it last"
            )
        for name, error in self._broken_virtual_tables():
            if name not in self._broken:
                return (
                    f"the virtual table {name} could not be read any more ({error}): drop it, "
                    f"create it again under its final name, and fill it"
                )
        return self._renumbering(removed & names) if may_rebuild else ""

    def _renumbering(self, changed: set[str]) -> str:
        """Return the reason why a full-text index would find wrong rows in one of these tables."""
        virtual = "SELECT name, sql FROM sqlite_schema WHERE type = 'table' AND NOT rootpage"
        view = "SELECT sql FROM sqlite_schema WHERE type = 'view' AND lower(name) = ?"
        renumbered = changed - {name for (name,) in self._keyed.intersection(self._run(_KEYED))}
        for name, sql in sorted(self._run(virtual)):
            found, index = _CONTENT.search(sql), quoted(name)
            table = found[2].strip().lower() if found else ""
            shown = (mentions(text, it) for (text,) in self._run(view, table) for it in renumbered)
            if found and (table in renumbered or any(shown)):
                rank, one = (", rank", ", 1") if found[1] == "5" else ("", "")
                check = f"INSERT INTO {index} ({index}{rank}) VALUES ('integrity-check'{one})"  # noqa: S608
                try:
                    self._run(check)
                except sqlite3.Error as error:
                    if is_local(error):
                        raise
                    return (
                        f"the full-text index {name} would find wrong rows, because a rebuild "
                        f"renumbers those of {table}: run the index's command 'rebuild' afterwards"
                    )
        return ""

    def _present_names(self) -> set[str]:
        return {name for (name,) in self._run("SELECT lower(name) FROM sqlite_schema")}

    def _broken_virtual_tables(self) -> Iterator[tuple[str, str]]:
        """Yield each one that misses a table or a column with its content, and SQLite's error."""
        virtual = "SELECT name FROM sqlite_schema WHERE type = 'table' AND NOT rootpage ORDER BY 1"
        for (name,) in self._run(virtual):
            try:
                self._run(f"SELECT 1 FROM (SELECT * FROM {quoted(name)} LIMIT 1)")  # noqa: S608
            except sqlite3.Error as error:
                if is_local(error):
                    raise
                if re.search("no such (table|column)", str(error)):
                    yield name, str(error)

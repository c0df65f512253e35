"""Three replicas and plain SQLite get the same random schemas, migrations, commands and queries.

The replicas group the commands differently, restart, and copy each other's snapshots.
"""

from __future__ import annotations

import sqlite3
from itertools import takewhile
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import cbor2
import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, rule, run_state_machine_as_test

from quorum import Failed, migration
from quorum.machine.state_machine import resume_version, switch_version
from tests.quorum.sqlite.shop import Shop, apply, closed, run, select

MIGRATIONS_MAX = 30

TABLES = st.sampled_from(["t0", "t1", "t2"])
VALUES = st.sampled_from(["NULL", "1", "2", "3", "'x'", "2.5"])
CONFLICTS = st.sampled_from(["", "", "OR IGNORE", "OR REPLACE", "OR FAIL", "OR ROLLBACK"])
KEYS = st.sampled_from(["INTEGER PRIMARY KEY", "INTEGER PRIMARY KEY AUTOINCREMENT", "UNIQUE"])
RULES = st.sampled_from(["", "TEXT", "NOT NULL", "UNIQUE", "CHECK (a != 2)", "REAL DEFAULT 1"])
ACTIONS = st.sampled_from(["CASCADE", "SET NULL", "RESTRICT", "NO ACTION"])


def sql(template: str, *parts: st.SearchStrategy[str]) -> st.SearchStrategy[str]:
    """Return a strategy for a template with random parts."""
    return st.builds(template.format, *parts)


COLUMNS = sql("id {}, a {}, parent REFERENCES {} (id) ON DELETE {}", KEYS, RULES, TABLES, ACTIONS)
INSERTS = sql(
    "INSERT {} INTO {} (id, a, parent) VALUES ({}, {}, {}) RETURNING rowid",
    *(CONFLICTS, TABLES, st.sampled_from("1234"), VALUES, st.sampled_from(["NULL", "NULL", "1"])),
)
WRITES = st.one_of(
    INSERTS,
    sql("UPDATE {} {} SET a = {} WHERE id >= {}", CONFLICTS, TABLES, VALUES, VALUES),
    sql("UPDATE {0} SET parent = (SELECT min(id) FROM {1})", TABLES, TABLES),
    sql("DELETE FROM {} WHERE id = {}", TABLES, VALUES),
)
QUERIES = st.one_of(
    sql("SELECT rowid, * FROM {} ORDER BY 1", TABLES),
    sql("SELECT x.a, y.a FROM {} x JOIN {} y ON x.parent = y.id ORDER BY x.rowid", TABLES, TABLES),
)
CHANGES = st.one_of(
    sql(
        "CREATE TABLE new ({1}); INSERT INTO new SELECT id, a, parent FROM {0}; DROP TABLE {0}; "
        "ALTER TABLE new RENAME TO {0}",
        *(TABLES, COLUMNS),
    ),
    sql("ALTER TABLE {} ADD b DEFAULT {} CHECK (b != 2)", TABLES, VALUES),
    sql("ALTER TABLE {} DROP b", TABLES),
    sql("CREATE UNIQUE INDEX i{0} ON {0} (a)", TABLES),
    WRITES,
)


class BesidePlainSqlite(RuleBasedStateMachine):
    """The first replica applies each command at once; the others catch up when they are asked."""

    def __init__(self) -> None:
        super().__init__()
        self.folder = TemporaryDirectory()
        self.plain = sqlite3.connect(":memory:", isolation_level=None)
        self.scripts: dict[int, str] = {}
        self.log: list[bytes | int] = []
        """Commands, and the versions of upgrades."""
        self.results: list[Any] = []
        self.machines: dict[int, Any] = {}
        self.applied: dict[int, int] = {}

    @initialize(tables=st.tuples(COLUMNS, COLUMNS, COLUMNS), rows=st.lists(INSERTS, min_size=8))
    def create(self, tables, rows):
        """Create three tables that refer to each other, with some rows."""
        schema = "".join(f"CREATE TABLE t{n} ({columns});" for n, columns in enumerate(tables))
        self.plain.executescript(f"{schema} PRAGMA foreign_keys = ON")
        methods = {f"to_{n}": self._migration(n) for n in range(2, MIGRATIONS_MAX + 2)}
        self.kind = type("Random", (Shop,), {"schema": schema, **methods})
        for number in range(3):
            Path(self.folder.name, str(number)).mkdir()
            self.restart(number)
        for row in rows:
            self.command([row])

    @rule(statements=st.lists(WRITES, min_size=1, max_size=3))
    def command(self, statements):
        """A command has the result or the error of a plain transaction."""
        expected = self._plainly(statements)
        self.log.append(run(*statements))
        self.results += apply(self.machines[0], len(self.log), self.log[-1])
        self.applied[0] = len(self.log)
        result = self.results[-1]
        assert expected == (result.reason if isinstance(result, Failed) else cbor2.loads(result))

    @rule(script=CHANGES)
    def migrate(self, script):
        """A migration succeeds exactly if SQLite's procedure does."""
        version = self._version_at(len(self.log)) + 1
        self.scripts[version] = script
        self.plain.execute("PRAGMA foreign_keys = OFF")
        expected = self._plainly([*script.split("; "), "PRAGMA foreign_key_check"], must_be=[])
        self.plain.execute("PRAGMA foreign_keys = ON")
        if expected:
            with pytest.raises(sqlite3.Error):
                self.machines[0].rehearsal(version)()
        else:
            self.machines[0].rehearsal(version)()
            self.log.append(version)
            self.results.append(None)
            self._catch_up(0)

    @rule(number=st.integers(0, 2), query=QUERIES)
    def query(self, number, query):
        """Each replica answers like plain SQLite."""
        self._catch_up(number)
        assert self._plainly([query]) == select(self.machines[number], query)

    @rule(number=st.integers(0, 2))
    def restart(self, number):
        """A replica continues from its own file."""
        if number in self.machines:
            self.machines[number].close()
        machine = self.machines[number] = closed(self.kind)
        index = self.applied[number] = machine.open(Path(self.folder.name, str(number)))
        resume_version(machine, self._version_at(index), index)

    @rule(number=st.integers(1, 2))
    def install_snapshot(self, number):
        """A replica skips entries."""
        machine, index = self.machines[number], len(self.log)
        resume_version(machine, self._version_at(index), index)
        machine.restore(self.machines[0].snapshot())
        self.applied[number] = index

    def teardown(self):
        """At the end all replicas have all rows of plain SQLite, and equal digests."""
        try:
            for number in self.machines:
                for table in range(3):
                    self.query(number, f"SELECT rowid, * FROM t{table} ORDER BY 1")
            assert len({b"".join(each.state_digest()) for each in self.machines.values()}) <= 1
        finally:
            for each in (*self.machines.values(), self.plain):
                each.close()
            self.folder.cleanup()

    def _migration(self, version):
        return migration(version)(lambda shop: shop.db.executescript(self.scripts[version]))

    def _version_at(self, index):
        return 1 + sum(isinstance(entry, int) for entry in self.log[:index])

    def _plainly(self, statements, must_be=None):
        """Run one transaction, and return its last rows or its error."""
        self.plain.execute("BEGIN")
        try:
            rows = [[list(row) for row in self.plain.execute(each)] for each in statements][-1]
            if must_be in (None, rows):
                self.plain.commit()
        except sqlite3.Error as error:
            return f"{type(error).__name__}: {error}"
        finally:
            self.plain.rollback()
        return rows

    def _catch_up(self, number):
        """Apply the missing entries in runs that are as long as possible."""
        machine = self.machines[number]
        while (done := self.applied[number]) < len(self.log):
            if commands := list(takewhile(lambda it: isinstance(it, bytes), self.log[done:])):
                expected = self.results[done : done + len(commands)]
                assert expected == list(apply(machine, done + 1, *commands))
            else:
                version = self._version_at(done)
                switch_version(machine, version, version + 1, done + 1)
                machine.sync(done + 1)
            self.applied[number] += len(commands) or 1


@pytest.mark.long
def test_replicas_behave_like_plain_sqlite():
    """Results, errors and rows are equal, across migrations, restarts and snapshots."""
    run_state_machine_as_test(
        BesidePlainSqlite,
        settings=settings(max_examples=40, stateful_step_count=MIGRATIONS_MAX, deadline=None),
    )

"""Random statements at changing servers have the results that they have on a plain file."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from random import Random

import pytest

from apps.sqlite.tests.cluster import NAMES, rows_of

SCHEMA = """
    CREATE TABLE a (id INTEGER PRIMARY KEY, k UNIQUE, v);
    CREATE INDEX av ON a (length(v));
    CREATE TABLE b (a REFERENCES a ON DELETE CASCADE DEFERRABLE INITIALLY DEFERRED, v);
    CREATE VIRTUAL TABLE f USING fts5(text);
    CREATE VIRTUAL TABLE words USING fts5vocab(f, instance);
    CREATE VIRTUAL TABLE r USING rtree(id, x0, x1);
"""


def statement(random: Random) -> str:
    n, size = random.randrange(300), random.choice([5, 200, 3000, 40_000])
    return random.choice([
        f"INSERT INTO a (k, v) VALUES ({n}, printf('%.{size}c', char({65 + n % 26})))",
        f"REPLACE INTO a (k, v) VALUES ({n}, zeroblob({size}))",
        (
            "WITH s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s LIMIT 60) INSERT OR IGNORE "
            f"INTO a (k, v) SELECT i * {n}, printf('%.{size // 30}c', 'q') FROM s"
        ),
        f"UPDATE a SET v = substr(v || {n}, 2) WHERE id % 7 = {n % 7}",
        f"DELETE FROM a WHERE id % 3 = {n % 5}",
        f"INSERT INTO b SELECT id + {n % 9 == 0:d} * 9999, {n} FROM a ORDER BY id LIMIT 2",
        f"INSERT INTO f VALUES ('pear{n % 9} plum{n}')",
        f"DELETE FROM f WHERE f MATCH 'pear{n % 20}'",
        f"INSERT INTO r VALUES (NULL, {n}, {n + 5})",
        f"CREATE TABLE t{n % 4} AS SELECT * FROM a",
        f"DROP TABLE t{n % 4}",
        f"ALTER TABLE t{n % 4} ADD COLUMN c{n} DEFAULT {n}",
        "SELECT count(*), sum(length(v)) FROM a",
        f"SELECT count(*) FROM f('pear{n % 9}')",
        "SAVEPOINT s", "ROLLBACK TO s", "RELEASE s",
    ])  # fmt: skip


def transaction(random: Random) -> list[str]:
    return [
        *random.choice([[], ["BEGIN"], ["BEGIN IMMEDIATE"]]),
        *(statement(random) for _ in range(random.randint(1, 6))),
        random.choice(["COMMIT"] * 3 + ["ROLLBACK"]),
        "ROLLBACK",  # a commit can fail because of a foreign key
        *random.choice([[]] * 12 + [["VACUUM"], ["ANALYZE"], ["PRAGMA incremental_vacuum"]]),
    ]


def outcome(db: sqlite3.Connection, sql: str) -> object:
    try:
        return db.execute(sql).fetchall()
    except sqlite3.Error as error:
        return repr(error)


def content(db: sqlite3.Connection) -> dict[str, list[str]]:
    """Return all rows, but the entries of the full-text index in place of its segments.

    How FTS5 divides its index into segments depends on the statements that a connection has in its
    cache. So it also differs between one connection and several on a plain file.
    """
    rows = rows_of(db)
    del rows["f_data"], rows["f_idx"]
    rows["words"] = sorted(map(repr, db.execute("SELECT * FROM words")))
    if "sqlite_stat1" in rows:
        others = db.execute("SELECT * FROM sqlite_stat1 WHERE tbl NOT IN ('f_data', 'f_idx')")
        rows["sqlite_stat1"] = sorted(map(repr, others))
    return rows


@pytest.mark.long
@pytest.mark.parametrize("auto_vacuum", ["NONE", "FULL", "INCREMENTAL"])
def test_statements_behave_as_on_a_plain_file(cluster, tmp_path, run_seed, auto_vacuum):
    """Small caches make SQLite write pages before the commit, and undo that in a rollback."""
    random = Random(f"{run_seed} {auto_vacuum}")
    replicated = [cluster.connect(name) for name in NAMES * 2]
    with closing(sqlite3.connect(tmp_path / "plain", isolation_level=None)) as plain:
        for db in (plain, replicated[0]):
            db.executescript(f"PRAGMA auto_vacuum = {auto_vacuum}; VACUUM; {SCHEMA}")
        for db in (plain, *replicated):
            db.execute(f"PRAGMA cache_size = {random.choice([5, 2000])}")
            db.execute(f"PRAGMA synchronous = {random.choice(['OFF', 'FULL'])}")
            db.execute(f"PRAGMA journal_mode = {random.choice(['MEMORY', 'PERSIST', 'DELETE'])}")
            db.executescript("PRAGMA foreign_keys = ON; PRAGMA journal_mode = WAL")

        for _ in range(60):
            db, statements = random.choice(replicated), transaction(random)
            # A connection notices a new schema only when it runs a statement, also on a plain file.
            db.execute("SELECT count(*) FROM sqlite_master").fetchall()
            for sql in statements:
                assert outcome(db, sql) == outcome(plain, sql), (sql, statements)

        assert all(content(db) == content(plain) for db in replicated)
    cluster.assert_equal()

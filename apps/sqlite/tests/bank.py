"""An application that moves money until it is killed, and prints each outcome with its time."""

from __future__ import annotations

import os
import random
import sqlite3
import sys
import time
from contextlib import suppress
from threading import Thread

import quorum_sqlite

SCHEMA = """
    CREATE TABLE accounts (id INTEGER PRIMARY KEY, cents, padding DEFAULT (zeroblob(1000)));
    INSERT INTO accounts (id, cents)
        WITH n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n LIMIT 20) SELECT i, 0 FROM n;
    CREATE TABLE transfers (number INTEGER PRIMARY KEY, id, source, target);
"""


def report(*words: object) -> None:
    os.write(1, (" ".join(map(str, words)) + "\n").encode())


def transfer(db: sqlite3.Connection) -> None:
    key, source, target = os.urandom(8).hex(), random.randrange(20), random.randrange(20)
    try:
        with db:
            db.execute("UPDATE accounts SET cents = cents - 1 WHERE id = ?", (source,))
            db.execute("UPDATE accounts SET cents = cents + 1 WHERE id = ?", (target,))
            row = db.execute("INSERT INTO transfers VALUES (NULL, ?, ?, ?)", (key, source, target))
    except sqlite3.OperationalError as error:
        report("unknown" if quorum_sqlite.is_outcome_unknown(error) else "failed", key, 0, 0)
    else:
        report("committed", key, row.lastrowid, time.monotonic())


def read(db: sqlite3.Connection) -> None:
    began = time.monotonic()
    with suppress(sqlite3.OperationalError):
        db.execute(random.choice(["BEGIN", "BEGIN IMMEDIATE"]))
        query = "SELECT (SELECT sum(cents) FROM accounts), count(*) FROM transfers"
        report("read", *db.execute(query).fetchone(), began)
    db.rollback()


def read_slowly(db: sqlite3.Connection) -> None:
    """Read the accounts one by one, while commits and checkpoints change their pages."""
    began, total = time.monotonic(), 0
    with suppress(sqlite3.OperationalError):
        db.executescript("PRAGMA shrink_memory; BEGIN")
        for (cents,) in db.execute("SELECT cents FROM accounts"):
            total += cents
            time.sleep(0.002)
        report("read", total, *db.execute("SELECT count(*) FROM transfers").fetchone(), began)
    db.rollback()


def repeat(action) -> None:
    while True:
        with suppress(sqlite3.OperationalError):
            db = sqlite3.connect(sys.argv[1], timeout=0)
            while True:
                action(db)
                time.sleep(0.05)
        time.sleep(0.1)


def main() -> None:
    report("sqlite", sqlite3.sqlite_version, 0, 0)
    for action in (transfer, transfer, read, read_slowly):
        Thread(target=repeat, args=(action,)).start()

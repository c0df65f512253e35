"""Runs CPython's `test_sqlite3` on the named database, and prints the tests that fail.

Most of them use a database in memory. The first such connection of each test gets the named one
instead, and so do all connections to the suite's file.
"""

from __future__ import annotations

import gc
import os
import sqlite3
import sys
import unittest
from contextlib import closing, suppress
from importlib import import_module

import quorum_sqlite  # noqa: F401 - it loads the extension

connect = sqlite3.connect
connections: list[sqlite3.Connection] = []


def redirect(database, *arguments, **options):
    is_file = database == import_module("test.support.os_helper").TESTFN
    if not is_file and (database != ":memory:" or connections):
        return connect(database, *arguments, **options)
    if not connections:
        with (
            closing(connect(":memory:")) as empty,
            closing(connect(sys.argv[1], timeout=120)) as db,
        ):
            empty.execute("PRAGMA user_version = 0")
            empty.backup(db)
    connections.append(connect(sys.argv[1], *arguments, **options))
    return connections[-1]


class Result(unittest.TestResult):
    def stopTest(self, test) -> None:  # noqa: N802 - the name is that of unittest
        """End the transactions that the test has left open."""
        while connections:
            with suppress(sqlite3.Error):
                connections.pop().close()
        gc.collect()


if __name__ == "__main__":
    if folder := os.environ.get("QUORUMKIT_PYTHON_TESTS"):
        import_module("test").__path__ = [folder]
    vars(sqlite3)["connect"] = redirect
    suite, result = unittest.defaultTestLoader.loadTestsFromName("test.test_sqlite3"), Result()
    gc.freeze()
    suite.run(result)
    failed = result.errors + result.failures
    assert result.testsRun - len(failed) > 300, failed
    print(*sorted(test.id() for test, _ in failed), sep="\n")

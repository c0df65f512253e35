"""Real processes with two builds of SQLite lose nothing in faults, and read nothing stale."""

from __future__ import annotations

import os
import shutil
import signal
import sqlite3
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from importlib.util import find_spec
from itertools import count
from threading import Event

import psutil
import pytest

from apps.sqlite.tests.bank import SCHEMA
from apps.sqlite.tests.cluster import (
    NAMES,
    OTHER_SQLITE,
    PATIENCE,
    ROOT,
    Cluster,
    reason,
    wait_until,
)
from quorum import blocking
from quorum_sqlite import is_outcome_unknown

pytestmark = pytest.mark.long

HAS_OTHER_SQLITE = find_spec("pysqlite3") is not None
"""It has wheels only for Linux on x86-64. Elsewhere all applications use the same build."""

MEGABYTES = int(os.environ.get("QUORUMKIT_SQLITE_MEGABYTES", "24"))
"""The size of the database that is copied to a new server. Try 2000 before a release."""


class Bank:
    """An application at each server, and the record of what these have seen."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.log = cluster, cluster.top / "outcomes"
        cluster.connect("ann").executescript(f"BEGIN IMMEDIATE; {SCHEMA}; COMMIT")
        output, self.applications = cluster.enter_context(self.log.open("a")), []
        cluster.callback(self.stop)
        for name in NAMES:
            code = OTHER_SQLITE if HAS_OTHER_SQLITE and name != "ann" else ""
            code += "from apps.sqlite.tests import bank; bank.main()"
            command = [sys.executable, "-c", code, str(cluster.path(name))]
            self.applications.append(subprocess.Popen(command, cwd=ROOT, stdout=output))
        wait_until(lambda: len(self.outcomes("sqlite")) == len(NAMES))

    def stop(self) -> None:
        for application in self.applications:
            application.kill()
            application.wait()

    def outcomes(self, kind: str) -> list[tuple[str, int, float]]:
        lines = [line.split() for line in self.log.read_text().split("\n")[:-1]]
        return [(key, int(number), float(at)) for it, key, number, at in lines if it == kind]

    def wait_for_work(self) -> None:
        goals = {kind: len(self.outcomes(kind)) + 15 for kind in ("committed", "read")}
        wait_until(lambda: all(len(self.outcomes(kind)) >= goals[kind] for kind in goals))

    def check_reads(self) -> None:
        committed = self.outcomes("committed")
        assert len({number for _, number, _ in committed}) == len(committed), "a commit was lost"
        for total, seen, began in self.outcomes("read"):
            assert total == "0", "a read saw half of a transaction"
            assert all(number <= seen for _, number, at in committed if at < began), "a stale read"

    def check_database(self) -> None:
        self.stop()
        db = self.cluster.connect("ann")
        for name in NAMES:  # these commits come after all whose outcome was unknown
            self.cluster.connect(name).execute("PRAGMA user_version = 1")
        rows = db.execute("SELECT id, number FROM transfers").fetchall()
        assert len(dict(rows)) == len(rows), "a commit was doubled"
        assert {each[:2] for each in self.outcomes("committed")} <= set(rows), "a commit was lost"
        assert not {key for key, *_ in self.outcomes("failed")} & set(dict(rows))
        balance = "SELECT total(target = accounts.id) - total(source = accounts.id) FROM transfers"
        assert not db.execute(f"SELECT * FROM accounts WHERE cents != ({balance})").fetchall()
        self.cluster.assert_equal()


def leader_of(cluster: Cluster) -> str:
    with blocking.connect(",".join(map(cluster.address, NAMES)), timeout=PATIENCE) as client:
        while (leader := client.status().leader) is None:
            time.sleep(0.05)
        return leader


@contextmanager
def kill(cluster, name):
    cluster.kill(name)
    yield
    cluster.start(name)


@contextmanager
def freeze(cluster, name):
    cluster.processes[name].send_signal(signal.SIGSTOP)
    yield
    cluster.processes[name].send_signal(signal.SIGCONT)


@contextmanager
def partition(cluster, name):
    cluster.isolated = name
    yield
    cluster.isolated = None


@contextmanager
def power_cut(cluster, name):
    cluster.path(name).with_name("power-cut").touch()
    assert cluster.processes[name].wait(PATIENCE) == 9
    yield
    cluster.start(name)


@contextmanager
def wipe(cluster, name):
    cluster.kill(name)
    shutil.rmtree(cluster.path(name))
    yield
    cluster.start(name)
    cluster.connect(name).execute("PRAGMA user_version = 2")


def cut_all_power(cluster):
    for name in NAMES:
        cluster.processes[name].kill()
    for name in NAMES:
        cluster.processes[name].wait()
    cluster.start(*NAMES)


def test_nothing_is_lost_doubled_or_stale(tmp_path):
    """Each fault hits the leader, while all three machines write, and old entries arrive late."""
    faults = "late_entries power_cuts volatile_log short_waits"
    with Cluster(tmp_path, faults=faults, relays=True) as cluster:
        bank = Bank(cluster)
        bank.wait_for_work()
        cut_all_power(cluster)
        for fault in (kill, freeze, partition, power_cut, wipe):
            bank.wait_for_work()
            with fault(cluster, leader_of(cluster)):
                bank.wait_for_work()
        bank.wait_for_work()

        bank.check_reads()
        bank.check_database()
        assert len({version for version, *_ in bank.outcomes("sqlite")}) == 1 + HAS_OTHER_SQLITE


@pytest.mark.parametrize("rule", ["write_on_any_state", "read_without_barrier"])
def test_a_broken_rule_is_detected(tmp_path, rule):
    """The checks of the test above can fail."""

    def is_detected(bank: Bank) -> bool:
        try:
            bank.check_reads()
        except AssertionError:
            return True
        return False

    with Cluster(tmp_path, faults=f"late_entries {rule}", relays=True) as cluster:
        bank = Bank(cluster)
        wait_until(lambda: is_detected(bank))


def test_a_log_that_is_not_synced_is_detected(tmp_path):
    """The power cut of all servers in the first test can lose commits."""
    with Cluster(tmp_path, faults="volatile_log commit_without_sync") as cluster:
        bank = Bank(cluster)
        for name in NAMES:
            cluster.path(name).with_name("no-sync").touch()
        bank.wait_for_work()
        for name in NAMES:
            cluster.kill(name)
            cluster.path(name).with_name("no-sync").unlink()
        cluster.start(*NAMES)
        bank.wait_for_work()
        with pytest.raises(AssertionError, match="a commit was lost"):
            bank.check_reads()


def test_a_server_that_is_told_to_stop_lets_open_transactions_end(tmp_path):
    """New ones wait for its next start. So a planned restart fails no transaction."""
    with Cluster(tmp_path, ("ann",), faults="patient_stop") as cluster:
        db, impatient = cluster.connect("ann"), cluster.connect("ann", timeout=0)
        db.executescript("CREATE TABLE t (a); BEGIN; INSERT INTO t VALUES (1)")
        cluster.processes["ann"].terminate()
        with pytest.raises(sqlite3.OperationalError, match="locked"):
            wait_until(lambda: impatient.execute("SELECT * FROM t").fetchall())
        db.commit()
        assert cluster.processes["ann"].wait(PATIENCE) == 0
        cluster.start("ann")
        assert db.execute("SELECT * FROM t").fetchall() == [(1,)]


def test_a_long_transaction_that_stays_in_the_cache_is_not_idle(tmp_path):
    """Like Django's `loaddata`, it inserts small rows for longer than the idle timeout."""
    options = ["--idle-timeout=2"]
    with Cluster(tmp_path, ("ann",), options=options) as cluster, ThreadPoolExecutor() as pool:
        db, other = cluster.connect("ann"), cluster.connect("ann", check_same_thread=False)
        db.executescript("CREATE TABLE t (a); BEGIN IMMEDIATE")
        waiting = pool.submit(other.execute, "INSERT INTO t VALUES ('other')")
        for number in range(80):
            db.execute("INSERT INTO t VALUES (?)", (number,))
            time.sleep(0.05)
        db.commit()
        waiting.result()
        assert db.execute("SELECT count(*) FROM t").fetchone() == (81,)


def test_an_unknown_outcome_can_be_told_from_a_failure(tmp_path):
    """Without a majority, a commit is unknown and a new statement fails. Local reads go on."""
    with Cluster(tmp_path, faults="short_waits", relays=True) as cluster:
        db, impatient = cluster.connect("ann"), cluster.connect("ann", timeout=0)
        db.executescript("CREATE TABLE t (a); BEGIN; INSERT INTO t VALUES (1)")
        with partition(cluster, "ann"):
            with pytest.raises(sqlite3.OperationalError) as unknown:
                db.commit()
            with pytest.raises(sqlite3.OperationalError, match="locked") as failed:
                impatient.execute("INSERT INTO t VALUES (2)")
            assert cluster.connect("ann", "stale=1").execute("SELECT * FROM t").fetchall() == []

        assert (is_outcome_unknown(unknown.value), is_outcome_unknown(failed.value)) == (
            True,
            False,
        )
        assert "outcome is unknown" in reason(db)
        assert "majority" in reason(impatient)
        wait_until(lambda: db.execute("SELECT * FROM t").fetchall() == [(1,)])


def test_an_idle_writer_and_a_dead_server_lose_their_turn(tmp_path):
    """The idle transaction is rolled back, whether a writer of its own or another server waits."""
    with Cluster(tmp_path, options=["--idle-timeout=1"]) as cluster:
        idle = cluster.connect("ann")
        idle.execute("CREATE TABLE t (a)")
        for name in ("ann", "bob"):
            idle.executescript("BEGIN; INSERT INTO t VALUES ('idle')")
            cluster.connect(name).execute("INSERT INTO t VALUES (?)", (name,))
            with pytest.raises(sqlite3.OperationalError, match="locked"):
                idle.commit()
            assert "idle for 1 s" in reason(idle)

        idle.executescript("BEGIN; INSERT INTO t VALUES ('dead')")
        cluster.kill("ann")
        cluster.connect("cem").execute("INSERT INTO t VALUES ('cem')")
        with pytest.raises(sqlite3.OperationalError) as failed:
            idle.commit()
        assert not is_outcome_unknown(failed.value)
        cluster.start("ann")
        assert idle.execute("SELECT * FROM t").fetchall() == [("ann",), ("bob",), ("cem",)]


def test_a_damaged_page_is_repaired_from_another_server(tmp_path):
    """A changed digit is not read, and does not spread when its server writes to that page."""
    with Cluster(tmp_path, faults="power_cuts") as cluster:  # it makes frequent checkpoints
        db = cluster.connect("ann")
        db.executescript(
            "CREATE TABLE t (a); INSERT INTO t VALUES ('100 pears'); CREATE TABLE u (a)"
        )
        for _ in range(3):
            db.execute("INSERT INTO u VALUES (zeroblob(20000))")
        file = cluster.path("bob") / "state" / "database"
        wait_until(lambda: b"100 pears" in file.read_bytes())
        cluster.connect("bob").execute("SELECT count(*) FROM u").fetchall()
        with file.open("r+b") as stream:
            stream.seek(file.read_bytes().index(b"100 pears"))
            stream.write(b"9")

        cluster.connect("bob").execute("UPDATE t SET a = a || '!'")

        assert db.execute("SELECT * FROM t").fetchall() == [("100 pears!",)]
        cluster.assert_equal()


def test_a_full_disk_loses_nothing(tmp_path):
    """A transaction without room fails. A server without room stops, and catches up later."""
    large = "INSERT INTO t VALUES (zeroblob(2000000))"
    with Cluster(tmp_path, faults="full_disk") as cluster:
        db = cluster.connect("ann")
        db.execute("CREATE TABLE t (a)")
        (full := cluster.path("ann").with_name("full")).touch()
        with pytest.raises(sqlite3.OperationalError, match="full"):
            db.execute(large)
        assert "No space left" in reason(db)
        db.execute("INSERT INTO t VALUES ('small')")

        cluster.connect("bob").execute(large)
        assert cluster.processes["ann"].wait(PATIENCE) == 1
        full.unlink()
        cluster.start("ann")

        assert db.execute("SELECT length(a) FROM t").fetchall() == [(5,), (2_000_000,)]
        cluster.assert_equal()


def test_a_large_database_is_copied_to_a_new_server_under_writes(tmp_path, monkeypatch):
    """It was written in one transaction. The servers' memory does not grow with it."""
    monkeypatch.setenv("QUORUM_RAFT_TAIL_ENTRIES", "10")
    patience, stop = PATIENCE + MEGABYTES, Event()
    fill = (
        f"WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {10 * MEGABYTES}) "
        "INSERT INTO large SELECT randomblob(100000) FROM n"
    )

    def write(db):
        for number in count(1):
            db.execute("INSERT INTO small VALUES (?)", (number,))
            if stop.wait(0.02):
                return number
        return None

    with Cluster(tmp_path) as cluster, ThreadPoolExecutor() as pool:
        db = cluster.connect("ann", check_same_thread=False, timeout=patience)
        db.executescript(f"CREATE TABLE large (a); CREATE TABLE small (a); {fill}")
        writes = pool.submit(write, db)
        try:
            cluster.start("new")
            with blocking.connect(cluster.address("ann"), timeout=patience) as client:
                client.add_member("new", cluster.address("new"))
            new = cluster.connect("new", timeout=patience)
            assert new.execute("SELECT count(*) FROM large").fetchone() == (10 * MEGABYTES,)
        finally:
            stop.set()

        written = writes.result()
        assert new.execute("SELECT count(*) FROM small").fetchone() == (written,)
        assert new.execute("PRAGMA quick_check").fetchall() == [("ok",)]
        assert list((cluster.path("new") / "state").glob("database-*")), "it got no snapshot"
        sizes = [psutil.Process(each.pid).memory_info().rss for each in cluster.processes.values()]
        print(f"{written} writes, memory in MB: {[size >> 20 for size in sizes]}")
        assert max(sizes) < 400 << 20


def test_a_machine_is_replaced_at_a_new_address(tmp_path):
    """Nobody edits the members or runs a command, and afterwards the new server's vote counts."""
    with Cluster(tmp_path) as cluster:
        cluster.connect("ann").execute("CREATE TABLE orders (number)")
        cluster.kill("cem")
        shutil.rmtree(cluster.path("cem"))
        cluster.ports["cem"] = cluster.ports["new"]
        cluster.start("cem")
        with blocking.connect(cluster.address("ann")) as client:
            wait_until(lambda: ("cem", cluster.address("cem")) in client.status().members.addresses)
        cluster.assert_equal()
        cluster.kill("bob")
        assert [] == cluster.connect("cem").execute("SELECT * FROM orders").fetchall()

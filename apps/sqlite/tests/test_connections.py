"""What an application sees of its connections, beyond the results of single statements."""

from __future__ import annotations

import os
import signal
import socket
import sqlite3
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from importlib.util import find_spec

import pytest

from apps.sqlite.tests.cluster import NAMES, OTHER_SQLITE, Cluster, reason, rows_of, run_python
from quorum_sqlite import cli
from quorum_sqlite.protocol import REQUEST, SOCKET_NAME, Request

pytestmark = pytest.mark.long

WRITE = """
import sqlite3, sys, quorum_sqlite
with sqlite3.connect(sys.argv[1], timeout=120) as db:
    db.execute("INSERT INTO t VALUES (?)", (sqlite3.sqlite_version,))
"""


@pytest.fixture
def db(cluster):
    db = cluster.connect("ann")
    db.execute("CREATE TABLE t (a)")
    return db


def values(db):
    return [value for (value,) in db.execute("SELECT a FROM t")]


@pytest.mark.skipif(not find_spec("pysqlite3"), reason="it has no wheel for this system")
def test_a_python_that_hides_its_sqlite_symbols_works(cluster, db):
    """As in the Pythons of uv, only a loadable extension reaches that SQLite."""
    without_ctypes = "import ctypes; ctypes.CDLL = None\n"
    run_python(OTHER_SQLITE + without_ctypes + WRITE, cluster.path("bob"))
    assert len(values(db)) == 1


def test_an_unsupported_python_build_gets_advice():
    """It can neither load extensions, nor does it show the functions of its SQLite."""
    code = "import sys, _sqlite3, _ctypes; _sqlite3.__file__ = _ctypes.__file__\n"
    code += "import sqlite3; sqlite3.connect = lambda _: open('/dev/null')\n"
    code += "try: import quorum_sqlite\nexcept ImportError as error: print(error)"
    assert "use a Python whose `sqlite3` can load extensions" in run_python(code)


WITHOUT_STANDARD_STREAMS = """
import os, sqlite3, sys
from contextlib import suppress

output = os.fdopen(os.dup(1), "w")
os.closerange(0, 3)
import quorum_sqlite

db = sqlite3.connect(sys.argv[1], timeout=120, isolation_level=None)
db.execute("INSERT INTO t VALUES (1)")
db.execute("SELECT * FROM t").fetchall()
db.execute("BEGIN IMMEDIATE")
db.execute("INSERT INTO t VALUES (2)")
for descriptor in range(3):
    with suppress(OSError):
        print(os.readlink(f"/proc/self/fd/{descriptor}"), file=output, flush=True)
        os.write(descriptor, b"a warning of some library\\n")
db.execute("COMMIT")
"""


def test_the_extension_takes_no_descriptor_of_a_closed_standard_stream(cluster, db):
    """Stray output would reach its socket or files. SQLite may put /dev/null there."""
    assert set(run_python(WITHOUT_STANDARD_STREAMS, cluster.path("bob")).split()) <= {"/dev/null"}
    assert values(db) == [1, 2]


def test_an_unknown_request_ends_the_session(cluster, monkeypatch):
    """The extension would take a reply for the confirmation of its next commit."""
    monkeypatch.chdir(cluster.directory("ann") / "state")
    with socket.socket(socket.AF_UNIX) as stream:
        stream.connect(SOCKET_NAME)
        stream.sendall(REQUEST.pack(max(Request) + 1, 0, 0))
        assert stream.recv(1) == b""


def test_other_databases_are_not_affected(cluster, db, tmp_path):
    """They keep WAL mode, and can be attached in both directions. A directory is no database."""
    with closing(sqlite3.connect(tmp_path / "plain", isolation_level=None, timeout=120)) as plain:
        assert plain.execute("PRAGMA journal_mode = WAL").fetchone() == ("wal",)
        assert [len(it.execute("PRAGMA quorum_error").fetchall()) for it in (plain, db)] == [0, 1]
        db.execute("INSERT INTO t VALUES (1)")
        plain.execute("ATTACH ? AS cluster", (str(cluster.path("bob")),))
        plain.executescript("BEGIN; CREATE TABLE copy AS SELECT * FROM t")
        db.execute("INSERT INTO t VALUES (2)")  # the open transaction there only reads ours
        plain.commit()
        plain.execute("INSERT INTO t SELECT a + 2 FROM copy")
    assert values(db) == [1, 2, 3]
    with pytest.raises(sqlite3.OperationalError, match="unable to open"):
        sqlite3.connect(tmp_path)


def test_writers_of_all_servers_are_serialized(cluster, db):
    """No increment is lost, and none fails because of another."""

    def add(db):
        for _ in range(15):
            db.execute("BEGIN IMMEDIATE")
            db.execute("UPDATE t SET a = ?", (values(db)[0] + 1,))
            db.commit()

    db.execute("INSERT INTO t VALUES (0)")
    with ThreadPoolExecutor(9) as pool:
        list(pool.map(add, [cluster.connect(name, check_same_thread=False) for name in NAMES * 3]))
    assert values(db) == [135]


def test_threads_can_share_a_connection(cluster, db):
    """One waits for it with the GIL, while the other waits for the server."""
    shared = cluster.connect("bob", check_same_thread=False, cached_statements=0)
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda n: shared.execute("INSERT INTO t VALUES (?)", (n,)), range(40)))
    assert sorted(values(db)) == list(range(40))


def test_a_reader_keeps_its_snapshot_and_cannot_write_once_it_is_stale(cluster, db):
    """It delays nobody, even if the database shrinks. Its write would lose an update."""
    db.execute("INSERT INTO t VALUES (zeroblob(3000000))")
    reader = cluster.connect("bob")
    reader.executescript("BEGIN; SELECT count(*) FROM sqlite_master")
    cluster.connect("bob").executescript("DELETE FROM t; VACUUM")

    assert values(reader) == [bytes(3_000_000)]
    with pytest.raises(sqlite3.OperationalError, match="locked"):
        reader.execute("INSERT INTO t VALUES (1)")
    assert "has written since" in reason(reader)


@pytest.mark.parametrize(
    "statement",
    [
        "INSERT INTO copy SELECT a FROM t",
        "INSERT INTO copy SELECT name FROM sqlite_master",
        "CREATE TABLE IF NOT EXISTS t (a)",
    ],
)
def test_a_statement_that_only_seems_to_write_blocks_no_writer(cluster, db, statement):
    """All its pages are cached, and its transaction stays open on its own state."""
    report = cluster.connect("bob")
    report.executescript(f"CREATE TEMP TABLE copy (a); SELECT * FROM t; BEGIN; {statement}")
    db.execute("INSERT INTO t VALUES (1)")
    assert values(report) == []
    with pytest.raises(sqlite3.OperationalError, match="locked"):
        report.execute("INSERT INTO t VALUES (2)")


def test_a_read_only_connection_does_not_wait_for_a_writer(cluster, db):
    """It never asks for the write lock, not even to fill a temporary table."""
    db.executescript("INSERT INTO t VALUES (1); BEGIN; INSERT INTO t VALUES (2)")
    report = cluster.connect("bob", "mode=ro")
    report.execute("CREATE TEMP TABLE copy AS SELECT * FROM t")
    assert report.execute("SELECT * FROM copy").fetchall() == [(1,)]
    db.commit()


def test_a_writer_mistaken_for_a_reader_reacquires_the_write_lock(tmp_path):
    """Its process was paused. Another writer may come first, but no statement fails."""

    def add(db):
        for _ in range(3):
            db.execute("UPDATE t SET a = a + 1")

    with Cluster(tmp_path, ("ann",), faults="late_confirmations") as cluster:
        connections = [cluster.connect("ann", check_same_thread=False) for _ in range(3)]
        connections[0].execute("CREATE TABLE t AS SELECT 0 AS a")
        with ThreadPoolExecutor(3) as pool:
            list(pool.map(add, connections))
        assert values(connections[0]) == [9]


def test_an_open_cursor_survives_the_commits_of_its_connection(db):
    """A loop over a query commits for each row."""
    db.executescript("CREATE TABLE u (a); INSERT INTO t VALUES (1), (2), (3); PRAGMA cache_size=1")
    for (value,) in db.execute("SELECT a FROM t"):
        db.execute("INSERT INTO u VALUES (zeroblob(?))", (value * 100_000,))
    assert db.execute("SELECT sum(length(a)) FROM u").fetchone() == (600_000,)


def test_a_writer_waits_until_its_timeout_but_not_for_a_dead_lock_holder(cluster, db):
    """The dead one has forked a child, which lives on."""
    code = "import sqlite3, sys, quorum_sqlite\ndb = sqlite3.connect(sys.argv[1], timeout=120)\n"
    code += "db.execute('INSERT INTO t VALUES (1)')\n"
    code += "import os\nif os.fork(): print(flush=True)\nsys.stdin.read()"
    command = [sys.executable, "-c", code, str(cluster.path("ann"))]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as worker:
        worker.stdout.readline()
        impatient = cluster.connect("ann", timeout=0.1)
        with pytest.raises(sqlite3.OperationalError, match="locked"):
            impatient.execute("INSERT INTO t VALUES (2)")
        assert f"process {worker.pid}" in reason(impatient) or sys.platform != "linux"
        worker.kill()
        cluster.connect("ann", timeout=60).execute("INSERT INTO t VALUES (3)")
    assert values(db) == [3]


def test_a_transaction_continues_after_its_first_write_found_the_database_locked(cluster, db):
    """It holds nobody up meanwhile."""
    impatient = cluster.connect("bob", timeout=0.5)
    impatient.executescript("BEGIN; SELECT * FROM sqlite_master")
    db.execute("BEGIN IMMEDIATE")
    with pytest.raises(sqlite3.OperationalError, match="locked"):
        impatient.execute("INSERT INTO t VALUES (1)")
    assert values(impatient) == []
    db.rollback()
    db.executescript("BEGIN IMMEDIATE; ROLLBACK")
    impatient.execute("INSERT INTO t VALUES (1)")
    impatient.commit()
    assert values(db) == [1]


@pytest.mark.parametrize("journal", ["WAL", "OFF", "MEMORY", "PERSIST"])
@pytest.mark.parametrize("locking", ["NORMAL", "EXCLUSIVE"])
def test_no_pragma_bypasses_replication(cluster, db, locking, journal):
    """Pragmas of the main database also change an attached one, whose VFS does not see them."""
    confirmed = []
    with closing(sqlite3.connect(":memory:", isolation_level=None, timeout=120)) as other:
        other.execute("ATTACH ? AS cluster", (str(cluster.path("bob")),))
        with suppress(sqlite3.OperationalError):
            other.executescript(f"PRAGMA locking_mode = {locking}; PRAGMA journal_mode = {journal}")
        for value in range(4):
            with suppress(sqlite3.OperationalError):
                other.execute("INSERT INTO t VALUES (?)", (value,))
                confirmed.append(value)
        assert values(db) == confirmed
    assert len(confirmed) == 4 or locking == "EXCLUSIVE"
    assert not os.path.lexists(f"{cluster.path('bob')}-wal")
    cluster.assert_equal()


def test_a_forked_worker_can_use_the_connection_of_its_parent(cluster, db):
    """Workers inherit connections under gunicorn's `--preload`."""
    code = WRITE + "import os\nchild = os.fork()\nfor _ in range(10):\n"
    code += "    with db: db.execute('INSERT INTO t VALUES (0)')\nif child: os.wait()"
    run_python(code, cluster.path("bob"))
    assert len(values(db)) == 21


def test_a_forked_child_leaves_the_transaction_of_its_parent_alone(cluster, db):
    """The child closes the connection, as Django advises, which would undo the parent's pages."""
    code = WRITE + (
        "import os\ndb.execute('PRAGMA cache_size = 1')\n"
        "db.execute('INSERT INTO t VALUES (zeroblob(500000))')\n"
        "if os.fork(): os.wait(); db.commit()\nelse: db.close(); os._exit(0)"
    )
    run_python(code, cluster.path("bob"))
    assert values(db)[1:] == [bytes(500_000)]


def test_a_shared_cache_outlives_one_of_its_connections(cluster, db, monkeypatch):
    """The extension must not use that connection again. The variable overwrites freed memory."""
    monkeypatch.setenv("GLIBC_TUNABLES", "glibc.malloc.tcache_count=0:glibc.malloc.perturb=85")
    code = WRITE + (
        "name = f'file:{sys.argv[1]}?cache=shared'\n"
        "first, second = (sqlite3.connect(name, timeout=120, uri=True) for _ in range(2))\n"
        "second.close()\nwith first: first.execute('INSERT INTO t VALUES (2)')"
    )
    run_python(code, cluster.path("bob"))
    assert values(db)[1:] == [2]


@pytest.mark.parametrize("option", ["immutable=1", "nolock=1"])
def test_a_connection_without_locks_is_refused(cluster, option):
    """It would see an empty database."""
    with pytest.raises(sqlite3.OperationalError, match="unable to open"):
        cluster.connect("ann", option)


def test_no_exception_of_a_signal_handler_is_swallowed(db):
    """Each of many signals arrives during a statement, and is raised as it is."""
    before = signal.signal(signal.SIGALRM, signal.default_int_handler)
    try:
        for number in range(1, 40):
            with pytest.raises(KeyboardInterrupt):  # noqa: PT012
                signal.setitimer(signal.ITIMER_REAL, number / 5000)
                for _ in range(1000):
                    db.execute("INSERT INTO t VALUES (1)")
    finally:
        signal.signal(signal.SIGALRM, before)
    assert db.execute("PRAGMA integrity_check").fetchall() == [("ok",)]


def test_a_read_only_root_is_enough(cluster, db):
    """Only the server's directory is writable, and it takes journals, sorts and `VACUUM`."""
    directory = cluster.directory("bob")
    mounts = f"mount --bind {directory} {directory} && mount -o remount,bind,ro /"
    isolated = ["unshare", "--map-root-user", "--mount", "sh", "-c", mounts + ' && exec "$@"', "-"]
    if sys.platform != "linux" or subprocess.run([*isolated, "true"], check=False).returncode:
        pytest.skip("it needs a mount namespace")
    code = WRITE + (
        "db.executescript('''PRAGMA cache_size = 5; WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 "
        "FROM n LIMIT 300) INSERT INTO t SELECT randomblob(10000) FROM n; "
        "CREATE INDEX i ON t (a); VACUUM''')"
    )
    subprocess.run(
        [*isolated, sys.executable, "-c", code, cluster.path("bob")], cwd="/", check=True
    )
    assert len(values(db)) == 301


@pytest.mark.parametrize("page_size", [1024, 4096, 16384])
def test_an_ordinary_file_is_imported_and_exported(cluster, tmp_path, page_size, capsys):
    """It may be in WAL mode, with any size of pages. Neither command overwrites data unasked."""
    original, exported = tmp_path / "in.sqlite", tmp_path / "out.sqlite"
    with closing(sqlite3.connect(original)) as plain:
        plain.executescript(
            f"PRAGMA page_size = {page_size}; PRAGMA journal_mode = WAL; PRAGMA user_version = 7;"
            "CREATE TABLE t (a); INSERT INTO t VALUES (randomblob(700000)), ('pear')"
        )
        importing = ["import", str(original), str(cluster.path("ann"))]
        exporting = ["export", str(cluster.path("bob")), str(exported)]
        assert [
            cli.main(arguments) for arguments in (importing, importing, exporting, exporting)
        ] == [
            0,
            1,
            0,
            1,
        ]
        assert "--replace" in capsys.readouterr().err
        assert cli.main([*importing, "--replace"]) == 0

        with closing(sqlite3.connect(exported)) as copy:
            assert rows_of(copy) == rows_of(plain)
            assert copy.execute("PRAGMA user_version").fetchone() == (7,)
    cluster.connect("cem").execute("INSERT INTO t VALUES (1)")
    cluster.assert_equal()
    assert not os.path.lexists(f"{cluster.path('ann')}-journal")


def test_a_file_that_needs_functions_of_its_application_is_imported(cluster, tmp_path):
    """Django defines `REGEXP` for its connections, and a constraint may use that."""
    with closing(sqlite3.connect(file := tmp_path / "in.sqlite")) as plain:
        plain.create_function("regexp", 2, lambda *_: True)
        plain.executescript("CREATE TABLE t (a CHECK (a REGEXP '.')); INSERT INTO t VALUES (1)")
    assert cli.main(["import", str(file), str(cluster.path("ann"))]) == 0
    assert values(cluster.connect("bob")) == [1]

"""File-level copies of a running server, and the commands that its start-up errors recommend."""

from __future__ import annotations

import re
import shlex
import shutil
import sqlite3
from contextlib import closing

import pytest

import quorum_sqlite
from apps.sqlite.tests.cluster import TEST_TIMEOUT, Cluster, wait_until
from quorum._cli.app import main as quorum_command
from quorum_sqlite import cli

pytestmark = pytest.mark.long

WITHOUT_SOCKETS = shutil.ignore_patterns("*.socket")


def count_orders(directory) -> int:
    with (
        quorum_sqlite.serve(data_dir=directory),
        closing(sqlite3.connect(directory, timeout=TEST_TIMEOUT)) as db,
    ):
        assert db.execute("PRAGMA integrity_check").fetchone() == ("ok",)
        return int(db.execute("SELECT count(*) FROM orders").fetchone()[0])


@pytest.fixture(scope="module")
def moments(tmp_path_factory):
    """Copies with 1, 2 and 3 orders. Before the last one, 20 MB have caused checkpoints."""
    top = tmp_path_factory.mktemp("moments")
    with (
        quorum_sqlite.serve(data_dir=top / "live"),
        closing(sqlite3.connect(top / "live", timeout=TEST_TIMEOUT, isolation_level=None)) as db,
    ):
        db.execute("CREATE TABLE orders (item)")
        for count in (1, 2):
            db.execute("INSERT INTO orders VALUES (1)")
            shutil.copytree(top / "live", top / str(count), ignore=WITHOUT_SOCKETS)
        db.execute("INSERT INTO orders VALUES (randomblob(20000000))")
        wait_until(lambda: list(top.glob("live/snapshot-*[0-9]")))
        db.execute("CREATE TABLE later (item)")
    shutil.copytree(top / "live", top / "3", ignore=WITHOUT_SOCKETS)
    # rsync lists the files first, so it misses a snapshot that replaces another one meanwhile.
    shutil.copytree(top / "3", top / "4", ignore=shutil.ignore_patterns("snapshot-*"))
    return top


@pytest.mark.parametrize(
    ("journal", "state", "orders"),
    [("1", "2", {2}), ("1", "3", {3}), ("3", "2", {2, 3}), ("4", "3", {3}), ("4", "2", {2, 3})],
    ids=["later redo log", "later checkpoint", "earlier checkpoint", "no snapshot", "both"],
)
def test_the_recommended_recovery_rescues_a_copy(
    moments, tmp_path, caplog, *, journal, state, orders
):
    """The tool has read the journal and the folder `state` at different moments."""
    copy = shutil.copytree(moments / journal, tmp_path / "copy", ignore=lambda *_: ["state"])
    shutil.copytree(moments / state / "state", copy / "state")
    with pytest.raises(ChildProcessError) as refused, quorum_sqlite.serve(data_dir=copy):
        wait_until(lambda: "has exited" in caplog.text)

    (command,) = re.findall(r"`quorum (recover .*?)`", str(refused.value))
    assert quorum_command(shlex.split(command)) == 0
    assert count_orders(copy) in orders


def test_the_recommended_import_loads_a_file_in_the_place_of_the_directory(tmp_path):
    """The application has connected before its server ever ran."""
    with closing(sqlite3.connect(tmp_path / "old.db")) as db:
        db.execute("CREATE TABLE orders AS SELECT 1")
    data = shutil.copy(tmp_path / "old.db", tmp_path / "data")
    with pytest.raises(ChildProcessError, match=r"Move the file away.*`quorum-sqlite import`"):
        count_orders(data)

    data.rename(tmp_path / "moved.db")
    with quorum_sqlite.serve(data_dir=data):
        assert cli.main(["import", str(tmp_path / "moved.db"), str(data)]) == 0
    assert count_orders(data) == 1


def test_the_recommended_import_keeps_the_commits_in_a_local_wal_file(tmp_path):
    """The application was killed before its database was to be replicated."""
    (tmp_path / "live").mkdir()
    with closing(sqlite3.connect(tmp_path / "live/shop.db", isolation_level=None)) as db:
        db.execute("PRAGMA journal_mode = WAL")
        db.execute("CREATE TABLE orders AS SELECT 1")
        database = shutil.copytree(tmp_path / "live", tmp_path / "app") / "shop.db"
    with pytest.raises(FileExistsError, match="together with its -wal"):
        quorum_sqlite.declare(database)

    for name in ("shop.db", "shop.db-wal"):
        (tmp_path / "app" / name).rename(tmp_path / name)
    with quorum_sqlite.serve(data_dir=tmp_path / "data", database=database):
        assert cli.main(["import", str(tmp_path / "shop.db"), str(database)]) == 0
    assert count_orders(tmp_path / "data") == 1


def test_a_server_with_a_damaged_checkpoint_gets_the_data_from_the_others(tmp_path, capfd):
    """It restarts with the same settings."""
    with Cluster(tmp_path) as cluster:
        cluster.connect("ann").execute("CREATE TABLE orders AS SELECT 1")
        cluster.assert_equal()
        cluster.kill("ann")
        (cluster.directory("ann") / "state/checkpoint").write_bytes(b"damaged")
        cluster.start("ann")
        assert cluster.processes["ann"].wait(TEST_TIMEOUT) == 1
        assert "no command can repair that" in capfd.readouterr().err

        cluster.directory("ann").rename(tmp_path / "damaged")
        cluster.start("ann")
        cluster.connect("ann").execute("INSERT INTO orders VALUES (2)")
        assert cluster.connect("ann").execute("SELECT * FROM orders").fetchall() == [(1,), (2,)]
        cluster.assert_equal()

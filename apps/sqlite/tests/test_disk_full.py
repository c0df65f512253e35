"""A full disk refuses writes and goes on serving reads. Writes resume when there is room."""

from __future__ import annotations

import sqlite3
import subprocess
import sys
from contextlib import suppress

import pytest

import quorum
from apps.sqlite.tests.cluster import NAMES, ROOT, Cluster, reason, wait_until
from apps.sqlite.tests.test_machine import write
from quorum_sqlite import disk_space
from quorum_sqlite.checkpoints import Checkpoints
from quorum_sqlite.disk_space import DiskAwareMachine

pytestmark = pytest.mark.long

LARGE = "INSERT INTO t VALUES (randomblob(2000000))"
UNSHARE = ("unshare", "--map-root-user", "--mount")


def is_stored(db, statement) -> bool:
    try:
        db.execute(statement)
    except sqlite3.OperationalError as error:
        if error.sqlite_errorcode != sqlite3.SQLITE_FULL:
            raise
        return False
    return True


def count(db) -> int:
    return int(db.execute("SELECT count(*) FROM t").fetchone()[0])


@pytest.mark.parametrize("tight", [("ann",), ("bob", "cem")])
def test_a_commit_needs_free_space_at_its_server_and_at_a_majority(tmp_path, tight):
    """A smaller one still fits, and the larger one does when space is freed."""
    with Cluster(tmp_path, faults="low_free_space") as cluster:
        db = cluster.connect("ann")
        db.execute("CREATE TABLE t (a)")
        for name in tight:
            cluster.path(name).with_name("tight").touch()
        wait_until(lambda: not is_stored(db, LARGE))
        assert f"less at {', '.join(tight)}." in reason(db)
        before = count(db)
        wait_until(lambda: is_stored(db, "INSERT INTO t VALUES ('small')"))
        assert [count(cluster.connect(name)) for name in NAMES] == [before + 1] * 3

        cluster.path(tight[0]).with_name("tight").unlink()
        wait_until(lambda: is_stored(db, LARGE))
        cluster.assert_equal()


def test_a_machine_without_free_space_takes_a_checkpoint_before_it_waits(tmp_path, monkeypatch):
    """Otherwise a follower could wait forever for the space that its own recent pages claim."""

    def used() -> int:
        return sum(path.stat().st_size for path in tmp_path.iterdir())

    monkeypatch.setattr(Checkpoints, "copy_in_background", Checkpoints._copy_all)
    machine = DiskAwareMachine()
    machine.open(tmp_path)
    machine.stopping.set()  # so a wait raises an error
    for text in (b"a", b"b", b"1"):
        write(machine, machine.state.id, text, dict.fromkeys(range(1000), text), count=1000)
    capacity = used() + machine.checkpoint_bytes()
    monkeypatch.setattr(disk_space, "_free_bytes", lambda _: capacity - used())
    write(machine, b"1", b"2", dict.fromkeys(range(300), b"b"), count=1000)
    capacity = 0
    with pytest.raises(quorum.errors.DiskFull):
        write(machine, b"2", b"3", dict.fromkeys(range(300), b"c"), count=1000)
    assert machine.state.id == b"2"


def can_mount() -> bool:
    with suppress(OSError):
        return subprocess.call([*UNSHARE, "mount", "-t", "tmpfs", "none", "/mnt"]) == 0
    return False


def on_small_disks(function, top, **megabytes) -> None:
    """Call a function of this file in a process that has a real disk for each of these servers."""
    script = ""
    for name, size in megabytes.items():
        (top / name).mkdir()
        script += f"mount -t tmpfs -o size={size}m none '{top / name}' && "
    name = function.__name__
    code = f"import pathlib, quorum_sqlite; from apps.sqlite.tests.test_disk_full import {name}\n"
    code += f"{name}(pathlib.Path({str(top)!r}))"
    command = [*UNSHARE, "sh", "-c", f'{script}exec "$@"', "-", sys.executable, "-c", code]
    subprocess.run(command, cwd=ROOT, check=True)


def fill_disk(cluster, name):
    with suppress(OSError), (logs := cluster.top / name / "logs").open("ab", buffering=0) as file:
        while True:
            file.write(bytes(1 << 20))
    return logs


def logs_fill_the_disk(top) -> None:
    photo = "INSERT INTO t VALUES (randomblob(100000))"
    with Cluster(top, ("ann",)) as cluster:
        db = cluster.connect("ann")
        db.execute("CREATE TABLE t (a)")
        assert all(is_stored(db, photo) for _ in range(60))
        for _ in range(2):
            logs = fill_disk(cluster, "ann")
            assert not any(is_stored(db, photo) for _ in range(20))
            assert count(cluster.connect("ann")) == 60
            cluster.kill("ann")
            cluster.start("ann")
        assert count(db) == 60
        logs.unlink()
        assert is_stored(db, photo)
        cluster.assert_equal()


def one_disk_is_too_small(top) -> None:
    with Cluster(top) as cluster:
        db = cluster.connect("ann")
        db.execute("CREATE TABLE t (a)")
        assert count(cluster.connect("cem")) == 0
        logs = fill_disk(cluster, "cem")
        for _ in range(10):
            db.execute(LARGE)
        assert count(cluster.connect("cem", "stale=1")) < 10
        logs.unlink()
        assert count(cluster.connect("cem")) == 10
        cluster.connect("cem").execute("DELETE FROM t WHERE rowid = 1")
        cluster.assert_equal()


def the_database_fills_all_disks(top) -> None:
    with Cluster(top) as cluster:
        db = cluster.connect("ann")
        db.execute("CREATE TABLE t (a)")
        assert not is_stored(db, "INSERT INTO t VALUES (randomblob(20000000))")
        while count(db) < 12:  # the logs of these would not fit, so the servers delete them
            wait_until(lambda: is_stored(db, LARGE))
        while is_stored(db, LARGE):
            pass
        cluster.assert_equal()


needs_mounts = pytest.mark.skipif(not can_mount(), reason="this user cannot mount a small disk")


@needs_mounts
def test_a_server_whose_disk_others_have_filled_serves_reads_even_after_a_restart(tmp_path):
    """Not a byte is free."""
    on_small_disks(logs_fill_the_disk, tmp_path, ann=64)


@needs_mounts
def test_one_server_without_free_space_delays_nobody_and_catches_up_by_itself(tmp_path):
    """Meanwhile it serves stale reads."""
    on_small_disks(one_disk_is_too_small, tmp_path, cem=200)


@needs_mounts
def test_no_commit_is_so_large_that_it_stops_the_servers(tmp_path):
    """Smaller ones are stored until the disks are nearly full, and all servers serve reads then."""
    on_small_disks(the_database_fills_all_disks, tmp_path, ann=80, bob=80, cem=80)

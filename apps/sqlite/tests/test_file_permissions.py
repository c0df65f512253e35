"""An application may run as another user or in a sandbox, and learns which right it lacks."""

from __future__ import annotations

import os
import pwd
import sqlite3
import subprocess
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from apps.sqlite.tests.cluster import ROOT, Cluster, reason, run_python

pytestmark = pytest.mark.long
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can become another user")

GROUP = 54321
APPLICATION = f"""
import os, sqlite3, sys, quorum_sqlite
os.environ["TMPDIR"] = sys.argv[2]
os.setgroups([]); os.setgid({GROUP}); os.setuid(65534)
db = None
try:
    db = sqlite3.connect(sys.argv[1], timeout=120, isolation_level=None)
    db.execute("UPDATE t SET a = randomblob(2000)")  # its journal needs a file
    print("stored")
except sqlite3.Error as error:
    print(error, db and db.execute("PRAGMA quorum_error").fetchone())
"""


@pytest.fixture
def site():
    """One server. The group may write its directory, and only read the folder around that."""
    with TemporaryDirectory() as folder:
        top = Path(folder)
        (top / "ann" / "data").mkdir(parents=True)
        for path, mode in ((top, 0o755), (top / "ann", 0o755), (top / "ann" / "data", 0o770)):
            os.chown(path, -1, GROUP)
            path.chmod(mode)
        with Cluster(top, ("ann",)) as cluster:
            cluster.connect("ann").execute(
                "CREATE TABLE t AS WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 99) "
                "SELECT zeroblob(2000) AS a FROM n"
            )
            for path in cluster.path("ann").parent.glob("cache.db*"):
                path.chmod(0o644)  # whatever the umask is
            yield cluster


def write_as_other_user(cluster, temporary="/tmp") -> str:
    return run_python(APPLICATION, cluster.path("ann"), temporary).strip()


def restart(cluster) -> None:
    cluster.kill("ann")
    cluster.start("ann")
    cluster.connect("ann").execute("SELECT count(*) FROM t")


@needs_root
def test_the_group_of_the_directory_may_write_even_after_a_restart(site):
    """It needs no permission to create a file in the server's folders."""
    assert write_as_other_user(site) == "stored"
    restart(site)
    assert write_as_other_user(site) == "stored"


@needs_root
def test_the_systemd_unit_takes_over_the_files_of_root_and_keeps_the_group_of_others(tmp_path):
    """Otherwise each start would undo the guide's `chgrp`."""
    user, restored, shared = pwd.getpwnam("nobody"), tmp_path / "restored", tmp_path / "shared"
    restored.touch()
    shared.touch()
    os.chown(shared, user.pw_uid, 8500)
    unit = (ROOT / "apps" / "sqlite" / "deploy" / "quorum-sqlite@.service").read_text()
    command = unit.partition("ExecStartPre=+")[2].splitlines()[0]
    command = command.replace("shop:", "nobody:").replace("/var/lib/shop", str(tmp_path))
    subprocess.run(command.split(), check=True)
    assert (restored.stat().st_uid, restored.stat().st_gid) == (user.pw_uid, user.pw_gid)
    assert shared.stat().st_gid == 8500


@needs_root
def test_a_directory_that_others_may_only_read_admits_nobody(site):
    """`mkdir` makes such directories."""
    site.directory("ann").chmod(0o755)
    (site.directory("ann") / "state").chmod(0o700)
    restart(site)
    assert "lacks the permission to connect" in write_as_other_user(site)


@needs_root
@pytest.mark.parametrize("file", ["cache.db", "cache.db-quorum", "data"])
def test_a_missing_permission_is_named(site, file):
    """The error is neither that of a lock, nor that of a wrong file."""
    site.path("ann").with_name(file).chmod(0o700)
    assert write_as_other_user(site).startswith("access permission denied")


@needs_root
def test_a_large_transaction_needs_one_folder_that_it_may_write(site):
    """Without one, the disk is not said to be full."""
    answer = write_as_other_user(site, temporary=site.top)
    assert answer.startswith("disk I/O error")
    assert "Permission denied" in answer
    site.path("ann").parent.chmod(0o775)
    assert write_as_other_user(site, temporary=site.top) == "stored"


def test_a_process_that_does_not_see_the_directory_gets_a_clear_error(tmp_path):
    """A container may have only the folder of the file."""
    with Cluster(tmp_path, ("ann",)) as cluster:
        cluster.kill("ann")
        cluster.directory("ann").rename(tmp_path / "hidden")
        db = cluster.connect("ann", timeout=0)
        with pytest.raises(sqlite3.OperationalError, match="locked"):
            db.execute("CREATE TABLE t (a)")
        assert "a sandbox hides its directory" in reason(db)


def test_the_systemd_unit_is_hardened_like_that_of_the_library():
    """Only its umask is wider, so that the group can find the server."""
    ours = (ROOT / "apps" / "sqlite" / "deploy" / "quorum-sqlite@.service").read_text()
    _, _, hardening = (ROOT / "deploy" / "kv@.service").read_text().partition("UMask=0077")
    assert hardening
    assert f"UMask=0027{hardening}" in ours

"""The application's file name is replicated, or it fails. It is never a local database."""

from __future__ import annotations

import os
import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

import quorum_sqlite
from apps.sqlite.tests.cluster import TEST_TIMEOUT, Cluster, reason, rows_of, run_python
from quorumkit import free_ports

pytestmark = pytest.mark.long

CREATE = """
import sqlite3, sys
try:
    sqlite3.connect(sys.argv[1], timeout=120).execute("CREATE TABLE t AS SELECT 1")
except sqlite3.Error as error:
    print(error)
"""
IMPORT = "import quorum_sqlite"
RUN = (sys.executable, "-m", "quorum_sqlite", "run")


def run(*command: object, **options) -> str:
    return str(subprocess.check_output([*RUN, "--", *map(str, command)], text=True, **options))


def test_the_database_path_is_a_file_that_plain_sqlite_refuses(cluster):
    """A program that sets up its tables if there is no such file would delete its data."""
    assert cluster.path("ann").is_file()
    assert "not a database" in run_python(CREATE, cluster.path("ann"))


def test_a_file_link_leads_to_the_database_and_a_copy_does_not(cluster, tmp_path):
    """A copy of the whole folder fails too. The error says how to make a real backup."""
    for file in cluster.path("ann").parent.glob("cache.db*"):
        shutil.copy(file, tmp_path)
    assert "not a database" in run_python(IMPORT + CREATE, tmp_path / "cache.db")
    assert "quorum-sqlite export" in (tmp_path / "cache.db").read_text()
    (tmp_path / "link").symlink_to(cluster.path("ann"))
    run_python(IMPORT + CREATE, tmp_path / "link")
    assert rows_of(cluster.connect("bob")) == {"t": ["(1,)"]}


def test_a_database_path_that_is_overwritten_or_deleted_fails(tmp_path):
    """A new process fails, and so does a running one after all files have vanished."""
    with Cluster(tmp_path, ("ann",)) as cluster:
        path = cluster.path("ann")
        db = cluster.connect("ann")
        run_python(CREATE, tmp_path / "backup")
        shutil.copy(tmp_path / "backup", path)
        assert "unable to open" in run_python(IMPORT + CREATE, path)
        with pytest.raises(sqlite3.OperationalError):
            db.execute("CREATE TABLE u (a)")
        assert "overwritten" in reason(db)
        with pytest.raises(FileExistsError, match="quorum-sqlite import"):
            quorum_sqlite.declare(path)
        path.unlink()
        assert "unable to open" in run_python(IMPORT + CREATE, path)
        Path(f"{path}-quorum").unlink()
        with pytest.raises(sqlite3.OperationalError, match="unable to open"):
            cluster.connect("ann")
        assert not path.exists()


def test_a_directory_that_is_moved_aside_leaves_no_local_database(tmp_path):
    """Programs may open the directory, and the runbooks move it while these run."""
    directory = tmp_path / "data"
    with quorum_sqlite.serve(data_dir=directory, bind=f"127.0.0.1:{free_ports(1)[0]}"):
        assert run_python(IMPORT + CREATE, directory) == ""
    directory.rename(tmp_path / "old")
    assert "unable to open" in run_python(IMPORT + CREATE, directory)
    run_python(IMPORT + ", sys; quorum_sqlite.declare(sys.argv[1])", directory)
    assert not directory.exists()


def test_a_program_that_starts_before_its_server_on_a_new_disk_waits(tmp_path):
    """It finds its file, too."""
    path = tmp_path / "ann" / "cache.db"
    code = "import os, sqlite3, sys\nexists = os.path.isfile(sys.argv[1])\n"
    code += "db = sqlite3.connect(sys.argv[1], timeout=120)\nprint(exists, flush=True)\n"
    code += "db.execute('CREATE TABLE t AS SELECT 1')"
    command = [*RUN, f"--database={path}", "--", sys.executable, "-c", code, str(path)]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as program:
        assert program.stdout.readline() == b"True\n"
        with Cluster(tmp_path, ("ann",)) as cluster:
            assert program.wait(TEST_TIMEOUT) == 0
            assert rows_of(cluster.connect("ann")) == {"t": ["(1,)"]}


def test_run_serves_a_child_process_of_another_environment(cluster, tmp_path):
    """The child's Python lacks our package, and its own `sitecustomize` still runs."""
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", tmp_path / "env"], check=True)
    (tmp_path / "sitecustomize.py").write_text("print('own')")
    child = tmp_path / "env" / "bin" / "python", "-c", CREATE, cluster.path("ann")
    environment = os.environ | {"PYTHONPATH": str(tmp_path), "PYTHONUNBUFFERED": "1"}
    assert run("sh", "-c", 'echo child; "$@"', "-", *child, env=environment) == "own\nchild\nown\n"
    assert rows_of(cluster.connect("bob")) == {"t": ["(1,)"]}


@pytest.mark.parametrize("module", ["sqlite3", "sqlite3.dbapi2"])
def test_run_works_behind_a_tracer_with_its_own_sitecustomize(cluster, tmp_path, module):
    """As OpenTelemetry's does, it comes first in the path, and does not run the next one."""
    (tmp_path / "sitecustomize.py").write_text("print('tracer')")
    child = sys.executable, "-c", f"import {module}{CREATE}", cluster.path("ann")
    assert run("sh", "-c", f'PYTHONPATH="{tmp_path}:$PYTHONPATH" "$@"', "-", *child) == "tracer\n"
    assert rows_of(cluster.connect("bob")) == {"t": ["(1,)"]}


def test_run_serves_the_command_sqlite_utils(cluster):
    """It prefers pysqlite3, which has an SQLite of its own."""
    run(
        sys.executable,
        "-m",
        "sqlite_utils",
        "insert",
        cluster.path("ann"),
        "t",
        "-",
        input='{"a": 1}',
    )
    assert rows_of(cluster.connect("bob")) == {"t": ["(1,)"]}


@pytest.mark.skipif(
    sys.platform != "linux" or not shutil.which("sqlite3"),
    reason="it needs a shell of SQLite that can load extensions",
)
def test_run_serves_the_shell_and_djangos_dbshell(cluster, tmp_path):
    """The shell still opens ordinary files."""
    path, script = cluster.path("ann"), ".timeout 120000\nCREATE TABLE t AS SELECT 1, 2;"
    settings = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": str(path)}}
    (tmp_path / "settings.py").write_text(f"DATABASES = {settings}")
    run(
        sys.executable, "-m", "django", "dbshell", "--settings=settings", input=script, cwd=tmp_path
    )
    assert (
        run("sqlite3", "-csv", "-readonly", path, ".timeout 120000", "SELECT * FROM t") == "1,2\n"
    )
    run("sqlite3", tmp_path / "plain", input=script)
    with closing(sqlite3.connect(tmp_path / "plain")) as plain:
        assert rows_of(plain) == rows_of(cluster.connect("bob"))

"""Data of library version 1 is refused, and the advice in each refusal works with the real 0.7."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from quorum.backup import Backup
from quorum.errors import UnsupportedFormat
from quorumkit._behaviours import run_at_library_version
from tests.compatibility import single_server
from tests.compatibility.releases import NEW, Library, unpack_release

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def outdated(tmp_path_factory) -> Library:
    return unpack_release(tmp_path_factory.mktemp("outdated"), "0.6.0")


def run(library: Library, *arguments: str | Path) -> str:
    """Return the output of a Python program, or its errors if it fails."""
    line, environment = [sys.executable, *arguments], library.environment
    done = subprocess.run(
        line, env=environment, capture_output=True, text=True, check=False, timeout=180
    )
    return done.stderr if done.returncode else done.stdout.strip()


def restore(library: Library, source: Path, target: Path) -> str:
    """Restore the backup that the server of the directory `source` has saved."""
    options = "--name", "ann", "--cluster", "shop"
    return run(library, "-m", "quorum", "backup", "restore", f"{source}.backup", target, *options)


@pytest.mark.parametrize("ending", ["backup", "crash"], ids=["snapshot", "log"])
@pytest.mark.parametrize("kind", single_server.KINDS)
def test_a_directory_is_refused_until_0_7_has_converted_it(outdated, old, tmp_path, kind, ending):
    """0.7 takes no snapshot at its switch, so a crash leaves the older data in place."""
    if kind == "sqlite":
        outdated.compile_sqlite_extension()
        old.compile_sqlite_extension()
    server = single_server.__file__, kind, tmp_path / "data"
    assert "a" == run(outdated, *server, "a", ending)
    assert "Run quorumkit 0.7" in run(NEW, *server, "d", "stop")
    assert "ab" == run(old, *server, "b", "crash")
    assert "Run quorumkit 0.7" in run(NEW, *server, "d", "stop")

    if kind == "sqlite":
        assert "abc" == run(old, *server, "c", "backup")
        (tmp_path / "data").rename(tmp_path / "former")
        assert "Done" in restore(NEW, tmp_path / "data", tmp_path / "data")
    else:
        assert "abc" == run(old, *server, "c", "stop")
    assert "abcd" == run(NEW, *server, "d", "stop")


@pytest.mark.parametrize("kind", ["class", "registry"])
def test_a_backup_is_refused_until_0_7_has_saved_it_again(outdated, old, tmp_path, kind):
    """The refusal leaves no directory behind."""
    first, second, third = (tmp_path / name for name in "123")
    program = single_server.__file__, kind
    assert "a" == run(outdated, *program, first, "a", "backup")
    assert "Restore it with quorumkit 0.7" in restore(NEW, first, second)
    assert not second.exists()

    assert "Done" in restore(old, first, second)
    assert "ab" == run(old, *program, second, "b", "backup")
    assert "Done" in restore(NEW, second, third)
    assert "abc" == run(NEW, *program, third, "c", "stop")


def test_a_restore_that_0_7_has_logged_is_still_replayed(outdated, tmp_path):
    """The agent's restore is a command, so it refuses the backup only from version 3 on."""
    assert "a" == run(outdated, single_server.__file__, "class", tmp_path / "data", "a", "backup")

    def load() -> single_server.Shop:
        return Backup.from_bytes((tmp_path / "data.backup").read_bytes()).load(single_server.Shop())

    assert "a" in run_at_library_version(2, load).rows
    with pytest.raises(UnsupportedFormat, match=r"Restore it with quorumkit 0\.7"):
        load()

"""The demo's processes: started, watched, killed, cleared away; and their exit with the parent."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import textwrap
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import trio

from catalog.interfaces.demo.processes import ChildDied, Supervisor


def runs(process_id: int) -> bool:
    """Return whether a process with this ID exists and is not a zombie."""
    try:
        status = Path(f"/proc/{process_id}/stat").read_text()
    except OSError:
        return False
    return status.rpartition(")")[2].split()[0] != "Z"


@pytest.fixture
def supervisor() -> Iterator[Supervisor]:
    """An empty supervisor, closed at the end."""
    supervisor = Supervisor.open(None)
    yield supervisor
    supervisor.close()


@pytest.fixture
def module(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[[str], str]:
    """Make a module that children can run out of a few lines."""
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=":")

    def module(text: str) -> str:
        (tmp_path / "lines.py").write_text(textwrap.dedent(text))
        return "lines"

    return module


@pytest.mark.long
async def test_a_child_runs_a_module_with_its_arguments(
    supervisor: Supervisor, module: Callable[[str], str]
) -> None:
    """Its output arrives line by line, including the last line."""
    name = module("import sys; print(*sys.argv[1:]); print(__name__)")
    child = supervisor.start("one", name, "a", "b", piped=True)

    with trio.fail_after(20):
        assert [b"a b", b"__main__"] == [line async for line in child.lines()]


@pytest.mark.long
async def test_a_child_imports_nothing_from_the_current_directory(
    supervisor: Supervisor, module: Callable[[str], str], tmp_path: Path, monkeypatch
) -> None:
    """A user's project may have a package named `catalog`."""
    (tmp_path / "shop" / "catalog").mkdir(parents=True)
    (tmp_path / "shop" / "catalog" / "__init__.py").touch()
    monkeypatch.chdir(tmp_path / "shop")
    child = supervisor.start("one", module("print('started')"), piped=True)

    with trio.fail_after(20):
        assert [b"started"] == [line async for line in child.lines()]


@pytest.mark.long
async def test_a_child_that_ends_by_itself_ends_the_watch(
    supervisor: Supervisor, module: Callable[[str], str]
) -> None:
    """The error names the child, its status and its last log line."""
    name = module("import sys; sys.exit('no such luck')")
    supervisor.start("unlucky", name)

    with trio.fail_after(20), pytest.raises(ChildDied, match=r"unlucky.*status 1.*no such luck"):
        await supervisor.watch()


@pytest.mark.long
async def test_a_killed_child_does_not_end_the_watch(
    supervisor: Supervisor, module: Callable[[str], str]
) -> None:
    """A deliberate kill is not reported as a crash."""
    child = supervisor.start("one", module("import time; time.sleep(60)"))
    child.kill()

    with trio.move_on_after(0.2) as scope:
        await supervisor.watch()
    assert scope.cancelled_caught
    assert child.process.returncode == -signal.SIGKILL


@pytest.mark.long
async def test_closing_ends_every_child_and_removes_the_directory(
    supervisor: Supervisor, module: Callable[[str], str]
) -> None:
    """Closing is idempotent."""
    child = supervisor.start("one", module("import time; time.sleep(60)"), piped=True)
    assert child.alive
    assert supervisor.directory.is_dir()

    supervisor.close()
    supervisor.close()

    assert not runs(child.process.pid)
    assert not supervisor.directory.exists()


def test_a_directory_to_keep_is_kept(tmp_path: Path) -> None:
    """The named directory stays; one that is not empty is refused and unchanged."""
    kept = tmp_path / "kept"
    supervisor = Supervisor.open(kept)
    (kept / "log").write_text("x")
    supervisor.close()

    assert (kept / "log").read_text() == "x"
    with pytest.raises(ValueError, match="not empty"):
        Supervisor.open(kept)


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="looks into /proc")
def test_a_child_dies_with_its_parent(module: Callable[[str], str]) -> None:
    """This holds even if the parent is killed and cannot clean up."""
    name = module("import os, time; print(os.getpid(), flush=True); time.sleep(60)")
    parent = subprocess.Popen(
        [sys.executable, "-c", PARENT, name], stdout=subprocess.PIPE, text=True
    )
    assert parent.stdout is not None
    with parent:
        child = int(parent.stdout.readline())
        assert runs(child)
        parent.kill()
        parent.stdout.read()  # ends when the last holder of the pipe ends: the child

    deadline = time.monotonic() + 20  # it closes its files a little before it is gone
    while runs(child) and time.monotonic() < deadline:
        time.sleep(0.01)
    assert not runs(child)


PARENT = """
import os, subprocess, sys
wrapper = "catalog.interfaces.demo.exit_with_parent"
line = [sys.executable, "-m", wrapper, str(os.getpid()), sys.argv[1]]
subprocess.Popen(line).wait()
"""


@pytest.mark.long
def test_a_child_without_a_parent_exits_at_once(module: Callable[[str], str]) -> None:
    """The parent may exit before the child starts to watch it."""
    name = module("print('alive')")
    line = [
        sys.executable,
        "-m",
        "catalog.interfaces.demo.exit_with_parent",
        str(os.getppid()),
        name,
    ]

    done = subprocess.run(line, capture_output=True, check=False)

    assert (-signal.SIGKILL, b"") == (done.returncode, done.stdout)

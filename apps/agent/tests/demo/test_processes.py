"""The demo's processes: started, watched, killed, cleared away; and their exit with the parent."""

from __future__ import annotations

import os
import subprocess
import sys
import textwrap
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import trio

from catalog_agent.demo.processes import ChildDied, Supervisor


@pytest.fixture
def supervisor() -> Iterator[Supervisor]:
    """An empty supervisor, closed at the end."""
    supervisor = Supervisor.open(None)
    yield supervisor
    supervisor.close()


@pytest.fixture
def module(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[[str], str]:
    """Make a module that children can run out of a few lines."""
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)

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
async def test_an_unexpected_child_exit_fails_the_supervisor(
    supervisor: Supervisor, module: Callable[[str], str]
) -> None:
    """The error names the child, its status and its last log line."""
    name = module("import sys; sys.exit('no such luck')")
    supervisor.start("unlucky", name)

    with trio.fail_after(20), pytest.raises(ChildDied, match=r"unlucky.*status 1.*no such luck"):
        await supervisor.watch()


@pytest.mark.long
async def test_a_killed_child_does_not_fail_the_supervisor(
    supervisor: Supervisor, module: Callable[[str], str]
) -> None:
    """A deliberate kill is not reported as a crash."""
    child = supervisor.start("one", module("import time; time.sleep(60)"))
    child.kill()

    with trio.move_on_after(0.2) as scope:
        await supervisor.watch()
    assert scope.cancelled_caught
    assert not child.alive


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

    assert not child.alive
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
def test_a_child_exits_when_its_pipe_from_the_parent_ends(module: Callable[[str], str]) -> None:
    """The system ends that pipe also if the parent is killed and cannot clean up."""
    name = module("import time; print('alive', flush=True); time.sleep(600)")
    line = [sys.executable, "-m", "catalog_agent.demo.exit_with_parent", name]
    with subprocess.Popen(line, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as child:
        assert "alive\n" == child.stdout.readline()
        child.communicate(timeout=60)

    assert 1 == child.returncode

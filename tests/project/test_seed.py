"""Each commit has its own random cases, and a failed test says how to repeat them."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from conftest import ROOT, SEED_VARIABLE, seed_of_commit


@pytest.mark.skipif(not shutil.which("git"), reason="it needs Git")
def test_the_seed_changes_with_a_commit_but_not_with_an_edit(tmp_path):
    """Without a commit, as in a source distribution, it is 0."""

    def git(*arguments):
        settings = ["-c", "user.name=a", "-c", "user.email=a@a", "-c", "commit.gpgsign=false"]
        subprocess.run(["git", *settings, *arguments], cwd=tmp_path, check=True)

    git("init")
    assert 0 == seed_of_commit(tmp_path)
    git("commit", "--allow-empty", "--message=first")
    first = seed_of_commit(tmp_path)
    (tmp_path / "code.py").write_text("print()")
    git("add", ".")
    assert first == seed_of_commit(tmp_path)
    git("commit", "--message=second")
    assert first != seed_of_commit(tmp_path)


FAILING = """
import hypothesis, pytest

@pytest.mark.long
@hypothesis.given(number=hypothesis.strategies.integers())
def test_it(pytestconfig, number):
    raise ValueError(f"with seed {pytestconfig.option.hypothesis_seed}")
"""


@pytest.mark.long
def test_a_failure_prints_the_command_that_repeats_it(tmp_path):
    """A property also prints the decorator that repeats its example after any edit."""

    def run(line):
        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        env = os.environ | {"PATH": path, "PYTHONPATH": str(ROOT)}
        return subprocess.run(
            line, shell=True, cwd=tmp_path, env=env, capture_output=True, text=True, check=False
        ).stdout

    for name in ("conftest.py", "pyproject.toml"):
        shutil.copy(ROOT / name, tmp_path)
    (tmp_path / "test_it.py").write_text(FAILING)
    printed = run(f"{SEED_VARIABLE}=77 python -m pytest -q -m long test_it.py")
    (command,) = (line for line in printed.splitlines() if line.startswith(SEED_VARIABLE))

    assert "@reproduce_failure(" in printed
    assert "ValueError: with seed 77" in run(command)

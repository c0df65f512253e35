"""pyright, which most editors run, accepts every complete program in the manual."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys

import pytest

from tests.docs.test_readme import DOCS, ROOT

BLOCK = re.compile(r"<!-- (\w+): (\S+) -->\n```python\n(.*?)```", re.DOTALL)
CONTINUATIONS = ("follow", "leader")
"""The examples that use the names of an earlier program."""


def programs_of(page: str) -> dict[str, str]:
    """Return the code of each file that a page shows. A file may come in several blocks."""
    programs: dict[str, str] = {}
    for kind, name, code in BLOCK.findall(page):
        if name.endswith(".py"):
            programs[name] = programs.get(name, "") + code
        elif kind == "example" and name not in CONTINUATIONS:
            programs[f"example_{name}.py"] = code
    return programs


@pytest.mark.lint
def test_pyright_accepts_the_programs_of_the_manual(tmp_path):
    """Each page has its own folder, because its files import each other."""
    for page in DOCS:
        folder = tmp_path / page.relative_to(ROOT).with_suffix("")
        for name, code in programs_of(page.read_text("utf-8")).items():
            folder.mkdir(parents=True, exist_ok=True)
            (folder / name).write_text(code, "utf-8")
    shutil.copy(tmp_path / "docs/raft/web/notes.py", tmp_path / "docs/raft/containers")
    assert (tmp_path / "docs" / "tutorials" / "embedding" / "hall.py").exists()

    line = [sys.executable, "-m", "pyright", "--pythonpath", sys.executable, "."]
    environment = os.environ | {"PYRIGHT_PYTHON_IGNORE_WARNINGS": "1"}
    subprocess.run(line, cwd=tmp_path, env=environment, check=True)

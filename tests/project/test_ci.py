"""The scripts, the workflow and the guide agree on the parts of CI, and no test is left out."""

import os
import re
import shutil
import subprocess
import sys

import pytest

from conftest import FACTOR_VARIABLE, ROOT, SEED_VARIABLE
from tests.ci_parts import PARTS

SAMPLE = """
import pytest

def test_short(): pass

@pytest.mark.long
def test_long(): pass

@pytest.mark.long
def test_seeds(fresh_seeds): fresh_seeds(2)
"""


@pytest.mark.skipif(not (ROOT / ".ci").exists(), reason="a source distribution has no CI")
@pytest.mark.parametrize(
    ("file", "pattern"),
    [
        (".ci/thorough", r"all_parts=\((.*)\)"),
        (".github/workflows/thorough.yml", r"part: \[(.*)\]"),
        ("CONTRIBUTING.md", r"(?m)^\| `(\w+)` \|"),
    ],
    ids=["script", "workflow", "guide"],
)
def test_every_part_is_listed(file, pattern):
    """The gate includes `quick`. `portable` and `soak` have their own commands."""
    listed = " ".join(re.findall(pattern, (ROOT / file).read_text()))

    assert {*PARTS, "portable", "soak"} - {"quick"} == set(re.findall(r"\w+", listed))


@pytest.mark.long
def test_a_new_test_is_in_the_gate_unless_another_part_runs_it(tmp_path):
    def run(part):
        line = [sys.executable, "-m", "pytest", "-rp", "--part", part]
        settings = {"PYTHONPATH": str(ROOT), SEED_VARIABLE: "0", FACTOR_VARIABLE: "10"}
        output = subprocess.check_output(line, cwd=tmp_path, env=os.environ | settings, text=True)
        assert "fresh seeds 1000 to 1019" in output
        return set(re.findall(r"PASSED tests/(\w+)/test_it.py::test_(\w+)", output))

    for name in ("conftest.py", "pyproject.toml"):
        shutil.copy(ROOT / name, tmp_path)
    for folder in ("new", "networks"):
        (tmp_path / "tests" / folder).mkdir(parents=True)
        (tmp_path / "tests" / folder / "test_it.py").write_text(SAMPLE)

    seeds = {("new", "seeds"), ("networks", "seeds")}
    assert {("new", "long"), *seeds} == run("gate")
    assert {("networks", "long"), *seeds} == run("simulations")

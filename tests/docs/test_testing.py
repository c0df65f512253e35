"""The pages on testing are true: their test files pass, or fail as they say."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.long

DOCS = Path(__file__).resolve().parents[2] / "docs"
TEXT = (DOCS / "raft" / "testing.md").read_text() + (
    DOCS / "reference" / "simulations.md"
).read_text()
BLOCK = r"<!-- (test|fails|anyio): (\w+\.py) -->\n```python\n(.*?)```"


@pytest.fixture(scope="module")
def output(tmp_path_factory):
    """Return pytest's output for all files of the page.

    One seed is enough for the passing files.
    """
    said = ""
    for wanted, seed in (("test", {"SIMULATE_SEED": "2"}), ("fails", {}), ("anyio", {})):
        directory = tmp_path_factory.mktemp(wanted)
        for fate, name, code in re.findall(BLOCK, TEXT, re.DOTALL):
            if fate == wanted:
                (directory / name).write_text(code)
        options = ["-q", "-rA", "-W", "error", "--show-capture=no", "-p", "pytest_quorumkit"]
        options += ["-p", "no:trio"] if wanted == "anyio" else ["-o", "trio_mode=true"]
        line = [sys.executable, "-m", "pytest", *options]
        done = subprocess.run(
            line,
            cwd=directory,
            env={**os.environ, **seed},
            capture_output=True,
            text=True,
            check=False,
        )
        said += done.stdout
    return said


@pytest.mark.parametrize(("fate", "name", "code"), re.findall(BLOCK, TEXT, re.DOTALL))
def test_each_example_test_file_behaves_as_documented(fate, name, code, output):
    """It passes, or it fails, in all its tests."""
    fates = {line.split(" ")[0] for line in output.splitlines() if re.match(rf"\w+ {name}", line)}

    assert {"FAILED" if fate == "fails" else "PASSED"} == fates, output


def test_failure_output_matches_the_documentation(output):
    """The comparison ignores elisions (`...`) and line breaks."""
    said = " ".join(line.removeprefix("E ") for line in output.splitlines())
    quoted = re.findall(r"```text\n(.*?)```", TEXT, re.DOTALL)
    assert len(quoted) == 2
    for text in quoted:
        parts = [re.escape(part) for part in " ".join(text.split()).split("...")]
        assert re.search(".*?".join(parts), " ".join(said.split()))

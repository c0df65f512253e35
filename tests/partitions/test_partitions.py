"""The partition test passes, and it fails if the servers have a bug."""

import os
import subprocess
import sys

import pytest

from conftest import ROOT
from tests.partitions.server import BUGS

pytestmark = pytest.mark.long

CANNOT_RUN = 2


def run(tmp_path, *arguments):
    line = [sys.executable, "-m", "tests.partitions", *arguments]
    environment = os.environ | {"TMPDIR": str(tmp_path)}
    done = subprocess.run(
        line, cwd=ROOT, env=environment, capture_output=True, text=True, check=False
    )
    if done.returncode == CANNOT_RUN and done.stderr.startswith("network namespaces"):
        pytest.skip(done.stderr.splitlines()[0])
    return done.returncode, done.stdout + done.stderr


def test_calls_are_linearizable_under_partitions_and_kills(tmp_path, run_seed):
    status, output = run(tmp_path, f"--seed={run_seed}")

    assert (0, 2) == (status, output.count("linearizable: ")), output


@pytest.mark.parametrize("bug", BUGS)
def test_a_planted_bug_is_found(tmp_path, bug):
    status, output = run(tmp_path, "--servers=3", f"--plant={bug}")

    assert 1 == status, output
    assert "are not linearizable" in output

"""The example starts. Its whole run needs PostgreSQL and five minutes, so it is done by hand."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

RUN = Path(__file__).resolve().parent.parent / "examples" / "run"


@pytest.mark.long
def test_the_example_prints_its_usage():
    pytest.importorskip("psycopg2")  # it has no wheels for a free-threaded Python
    environment = {**os.environ, "PYTHON": sys.executable}
    usage = subprocess.check_output([RUN, "--help"], env=environment, text=True, timeout=60)

    assert usage.startswith("usage: apps/patroni/examples/run")

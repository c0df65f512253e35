"""The examples for asyncio and threads in docs/guides/event-loops.md run as written."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

TEXT = (Path(__file__).resolve().parent.parent / "docs/guides/event-loops.md").read_text()
EXAMPLES = dict(re.findall(r"<!-- example: (\w+) -->\n```python\n(.*?)```", TEXT, re.DOTALL))


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "printed"),
    [("asyncio", "[1, 2, 3]\n"), ("blocking", "we have it: True\nit is free: True\n")],
)
def test_the_examples_run_as_written(name, printed):
    """Each runs in a separate process, with warnings treated as errors."""
    line = [sys.executable, "-W", "error", "-c", EXAMPLES[name]]
    done = subprocess.run(line, capture_output=True, text=True, timeout=60, check=False)

    assert (0, printed) == (done.returncode, done.stdout), done.stderr

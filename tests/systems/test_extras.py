"""The packages need only their required dependencies, and each missing extra is named."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest


@pytest.mark.long
def test_without_extras_all_imports_work_and_errors_name_the_extra():
    """The program hides the other libraries, so it needs a process of its own."""
    line = [sys.executable, "-W", "error", str(Path(__file__).with_name("without_extras.py"))]
    done = subprocess.run(line, capture_output=True, text=True, timeout=120, check=False)

    assert done.returncode == 0, done.stderr

"""Each example runs without arguments, in a process of its own, or prints its usage.

Its docstring says which. It ends with `Prints:` and the exact lines, indented; or it has `Usage:`,
and is printed by an example that lacks its arguments or its library.
"""

from __future__ import annotations

import ast
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

pytestmark = pytest.mark.long

EXAMPLES = Path(__file__).resolve().parents[2] / "examples"


def check_example(path):
    """Run an example, and compare what it prints with its docstring."""
    text = ast.get_docstring(ast.parse(path.read_text())) or ""
    _, marker, promised = text.partition("\nPrints:\n")
    line = [sys.executable, "-W", "error", str(path)]
    done = subprocess.run(line, capture_output=True, text=True, timeout=60, check=False)

    if "Usage:" in text and done.stderr.strip() == text:
        assert done.returncode == 1
    else:
        assert done.returncode == 0, done.stderr
        assert marker
        assert done.stdout.strip() == textwrap.dedent(promised).strip()


@pytest.mark.parametrize("path", sorted(EXAMPLES.glob("*.py")), ids=lambda path: path.name)
def test_an_example_prints_what_it_promises(path):
    """It also exits by itself, with warnings treated as errors."""
    check_example(path)

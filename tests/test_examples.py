"""Each example runs as it is, in a process of its own, and prints what its docstring says.

A file `examples/x.py` is run as `python examples/x.py`, a folder with a `__main__.py` as
`python examples/x`. The docstring of either ends with `Prints:` and the exact lines, indented.
One without it needs something that the tests do not install, and is not run.
"""

from __future__ import annotations

import ast
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

pytestmark = pytest.mark.long

EXAMPLES = Path(__file__).resolve().parent.parent / "examples"


def promised(path: Path) -> str | None:
    """Return the output that an example's docstring promises."""
    text = ast.get_docstring(ast.parse(path.read_text())) or ""
    _, marker, lines = text.partition("\nPrints:\n")
    return textwrap.dedent(lines).strip() if marker else None


FILES = [*sorted(EXAMPLES.glob("*.py")), *sorted(EXAMPLES.glob("*/__main__.py"))]
PROMISES = {path: lines for path in FILES if (lines := promised(path)) is not None}


@pytest.mark.parametrize("path", PROMISES, ids=lambda path: str(path.relative_to(EXAMPLES)))
def test_an_example_prints_what_it_promises(path):
    """It also exits by itself, with warnings treated as errors."""
    target = path.parent if path.name == "__main__.py" else path
    line = [sys.executable, "-W", "error", str(target)]
    done = subprocess.run(line, capture_output=True, text=True, timeout=60, check=False)

    assert done.returncode == 0, done.stderr
    assert done.stdout.strip() == PROMISES[path]

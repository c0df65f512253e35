"""The pages on embedding are true: their examples run as written, and print what stands below."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from quorumkit import free_ports

pytestmark = pytest.mark.long

DOCS = Path(__file__).resolve().parents[2] / "docs"
PAGES = (
    "index.md",
    "tutorials/embedding.md",
    "tutorials/leader-election.md",
    "registries/gossip.md",
    "tutorials/registry.md",
    "reference/transports.md",
    "reference/drivers.md",
    "reference/state-machines.md",
    *sorted(f"raft/{page.name}" for page in DOCS.glob("raft/*.md")),
)
BLOCK = r"<!-- example: (\w+) -->\n```python\n((?:(?!```).)*)```\n\n```text\n(.*?)```"
EXAMPLES = [
    pytest.param(code, printed, id=f"{page}-{name}")
    for page in PAGES
    for name, code, printed in re.findall(BLOCK, (DOCS / page).read_text(), re.DOTALL)
]


@pytest.mark.parametrize(("code", "printed"), EXAMPLES)
def test_an_example_prints_what_the_page_says(code, printed, tmp_path):
    """It runs as a separate file, on a free port, with warnings treated as errors."""
    path = tmp_path / "example.py"
    path.write_text(code.replace(":7001", f":{free_ports(1)[0]}"))
    line, env = [sys.executable, "-W", "error", str(path)], os.environ | {"TMPDIR": str(tmp_path)}
    done = subprocess.run(line, env=env, capture_output=True, text=True, timeout=60, check=False)

    assert done.returncode == 0, done.stderr
    assert printed == done.stdout

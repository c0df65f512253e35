"""The site has every page, and is built without a warning."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

DOCS = Path(__file__).resolve().parent.parent / "docs"


def test_every_page_has_a_place_in_the_site():
    """Each is in one table of contents, and nothing else is."""
    index = (DOCS / "index.md").read_text()
    tables = re.findall(r"^```\{toctree\}\n(.*?)^```", index, re.MULTILINE | re.DOTALL)
    listed = re.findall(r"^(\w.*)$", "\n".join(tables), re.MULTILINE)
    pages = {str(path.relative_to(DOCS).with_suffix("")) for path in DOCS.rglob("*.md")}
    assert sorted(pages - {"index"}) == sorted(listed)


@pytest.mark.lint
def test_the_site_is_built_without_a_warning(tmp_path):
    """This needs the dependency group `docs`."""
    line = [sys.executable, "-m", "sphinx", "-n", "-W", "-q", str(DOCS), str(tmp_path)]
    done = subprocess.run(line, capture_output=True, text=True, check=False)

    assert done.returncode == 0, done.stderr

"""The documentation as a site: `sphinx-build -n -W -c docs . build/docs`, with the group `docs`.

The pages are Markdown. Docstrings are prose with `names` in single quotes and indented code, which
is nearly reStructuredText; `as_rst` does the rest.
"""

from __future__ import annotations

import re
import runpy
import sys
from pathlib import Path
from typing import Any

from docutils import nodes
from sphinx.application import Sphinx
from sphinx.ext.napoleon import Config as Sections
from sphinx.ext.napoleon import GoogleDocstring

project = "quorumkit"
suppress_warnings = ["ref.python"]  # names that quorum, quorum.aio and quorum.blocking share
extensions = ["myst_parser", "sphinx.ext.autodoc", "sphinx.ext.autosummary"]
html_theme = "furo"
html_title = "quorumkit"
html_show_copyright = False
root_doc = "docs/index"
include_patterns = ["docs/**", "apps/*/docs/**", "benchmarks/**.md"]
exclude_patterns = [".*", "build"]
default_role = "py:obj"
myst_heading_anchors = 4
myst_enable_extensions = ["colon_fence"]
autodoc_member_order = "groupwise"
autodoc_default_options = {"show-inheritance": True}
autosummary_generate = False  # reference_pages.py writes the pages


def as_rst(_: Sphinx, what: str, name: str, _of: Any, _options: Any, lines: list[str]) -> None:
    """Make a docstring's indented code literal, and its sections lists with links."""
    found: list[str] = []
    last = ""
    for line in lines:
        deeper = len(line) - len(line.lstrip()) >= len(last) - len(last.lstrip()) + 4
        if line and deeper and found and not found[-1] and not last.endswith("::"):
            found += ["::", ""]
        found.append(re.sub(r"(`[^`]+`)(?=\w)", r"\1\\ ", line))
        last = line or last
    if what not in ("attribute", "data", "property"):
        found = GoogleDocstring(found, Sections(napoleon_use_rtype=False)).lines()
        package = name.partition(".")[0]
        errors = rf"^(\s*:raises )(?=(?:{'|'.join(sys.modules[package].__all__)}):)"
        found = [re.sub(errors, rf"\1~{package}.", line) for line in found]
    lines[:] = found


def resolve(app: Sphinx, env: Any, node: nodes.Element, text: nodes.Element) -> Any:
    """Link a name to where the package exports it; what is not documented stays a name."""
    if node.get("refdomain") != "py":
        return None
    documented = env.domains["py"].objects
    short = node["reftarget"].rpartition(".")[2]
    for package in ("quorum", "rumor", "catalog"):
        place = documented.get(f"{package}.{short}")
        if place is not None and package in node["reftarget"]:
            page = app.builder.get_relative_uri(node["refdoc"], place.docname)
            return nodes.reference("", "", text, refuri=f"{page}#{place.node_id}")
    return text


def setup(app: Sphinx) -> None:
    """See Sphinx."""
    runpy.run_path(str(Path(app.confdir, "reference_pages.py")))["write_pages"]()
    app.connect("autodoc-process-docstring", as_rst)
    app.connect("missing-reference", resolve)

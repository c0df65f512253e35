"""The documentation as a site: `sphinx-build -n -W -c docs . build/docs`, with the group `docs`.

The pages are Markdown. Docstrings are prose with `names` in single quotes and indented code, which
is nearly reStructuredText; `as_rst` does the rest.
"""

from __future__ import annotations

import ast
import gc
import inspect
import re
import runpy
import sys
from pathlib import Path
from textwrap import indent
from typing import Any

from docutils import nodes
from sphinx.application import Sphinx
from sphinx.ext.napoleon import Config as Sections
from sphinx.ext.napoleon import GoogleDocstring
from sphinx.util.inspect import stringify_signature

sys.path.append(str(Path(__file__).parent))  # for the extension name_links
gc.set_threshold(1_000_000)  # with the default, the build takes about a quarter longer
PAGES = runpy.run_path(str(Path(__file__).with_name("reference_pages.py")))

project = "quorumkit"
suppress_warnings = ["ref.python"]  # names that quorum, quorum.aio and quorum.blocking share
extensions = ["myst_parser", "sphinx.ext.autodoc", "sphinx.ext.autosummary", "name_links"]
html_theme = "furo"
html_title = "quorumkit"
html_show_copyright = False
root_doc = "docs/index"
include_patterns = ["docs/**", "apps/*/docs/**", "benchmarks/**.md", "CHANGELOG.md", "SECURITY.md"]
include_patterns += ["examples/**.py", "apps/*/examples/*.py", "deploy/notes/*.py"]
source_suffix = {".rst": "restructuredtext", ".md": "markdown", ".py": "markdown"}  # see `as_page`
exclude_patterns = [".*", "build", "docs/*.py", "apps/*/docs/*.py"]
default_role = "py:obj"
myst_heading_anchors = 4
myst_enable_extensions = ["colon_fence"]
maximum_signature_line_length = 90
toc_object_entries_show_parents = "hide"
autodoc_member_order = "bysource"
autodoc_default_options = {"show-inheritance": True}
autosummary_generate = False  # reference_pages.py writes the pages


def as_page(_: Sphinx, page: str, source: list[str]) -> None:
    """Make a page of an example's program, so that a link shows it and does not download it."""
    if "examples/" in page or page.startswith("deploy/"):
        source[0] = f"---\norphan: true\n---\n# `{page}.py`\n\n````python\n{source[0]}````\n"


def as_written(_: Sphinx, what: str, name: str, of: Any, *_rest: Any) -> tuple[str, str] | None:
    """Show a function's annotations as they are in the source. Autodoc garbles `P.args`."""
    if what == "class" and re.search(r"\.(aio|blocking)\.", name):
        return "", ""  # users never call the constructor of a facade
    module, _dot, short = name.rpartition(".")
    if f"{short}()" in PAGES["listed"](module, "private_parts"):
        return "", ""
    if what not in ("function", "method") or not inspect.isfunction(of):
        return None
    text = stringify_signature(inspect.signature(of), unqualified_typehints=True)
    text = re.sub(r"^\(self\b(: \w+\[.*?\])?(, /)?(, )?", "(", text)
    parameters, _arrow, returned = re.sub(r"<function (\w+)>", r"\1", text).partition(" -> ")
    if inspect.isasyncgenfunction(getattr(of, "__wrapped__", None)):  # `asynccontextmanager`
        returned = returned.replace("AsyncIterator", "AbstractAsyncContextManager")
    return parameters, returned


def is_code(paragraph: str) -> bool:
    """Return whether a paragraph of a docstring is an example that is not indented."""
    try:
        ast.parse(paragraph)
    except SyntaxError:
        return False
    return "(" in paragraph


def as_rst(_: Sphinx, what: str, name: str, _of: Any, _options: Any, lines: list[str]) -> None:
    """Make a docstring's code literal, and its sections lists with links."""
    found: list[str] = []
    last = ""
    paragraphs = "\n".join(lines).split("\n\n")
    text = "\n\n".join(
        indent(paragraph, "    ") if is_code(paragraph) else paragraph for paragraph in paragraphs
    )
    for line in text.split("\n"):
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
    home = node["reftarget"]
    if short == home and short[:1].isupper():  # a class, from the package of the present module
        home = node.get("py:module") or ""
    for package in ("quorum", "rumor", "catalog", "catalog_balancer"):
        place = documented.get(f"{package}.{short}")
        if place is not None and package in home:
            page = app.builder.get_relative_uri(node["refdoc"], place.docname)
            return nodes.reference("", "", text, refuri=f"{page}#{place.node_id}")
    return text


def write_root_page(app: Sphinx, _error: Exception | None) -> None:
    """Redirect from the site's root, which is that of the repository, to the manual."""
    page = f"{root_doc}.html"
    Path(app.outdir, "index.html").write_text(
        f"<!doctype html><title>{project}</title>"
        f'<meta http-equiv="refresh" content="0; url={page}">'
        f'<a href="{page}">Documentation</a>\n',
        "utf-8",
    )


def setup(app: Sphinx) -> None:
    """See Sphinx."""
    PAGES["write_pages"]()
    app.connect("autodoc-process-docstring", as_rst)
    app.connect("autodoc-process-signature", as_written)
    app.connect("source-read", as_page)
    app.connect("missing-reference", resolve)
    app.connect("build-finished", write_root_page)

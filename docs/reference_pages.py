"""Writes a page into `docs/reference/` for each module that `reference/api.md` lists.

`conf.py` does that before each build. A page has the names in its module's `__all__`.
"""

from __future__ import annotations

import ast
import inspect
import re
import sys
import textwrap
from functools import cache
from importlib import import_module
from itertools import pairwise
from pathlib import Path
from types import ModuleType

DOCS = Path(__file__).resolve().parent
MODULES: list[str] = re.findall(
    r"(?m)^   ([\w.]+)$", (DOCS / "reference" / "api.md").read_text("utf-8")
)


def public_names(module: str) -> dict[str, object]:
    """Return what a module exports, except other modules."""
    found = import_module(module)
    exported = {name: getattr(found, name) for name in sorted(found.__all__)}
    return {name: value for name, value in exported.items() if not isinstance(value, ModuleType)}


def homes() -> dict[str, dict[str, str]]:
    """Return, by module and name, the module that describes it: the first that exports it."""
    first: dict[tuple[str, int], str] = {}
    return {
        module: {
            name: first.setdefault((name, id(value)), module)
            for name, value in public_names(module).items()
        }
        for module in MODULES
    }


def page(module: str, names: dict[str, str]) -> str:
    """Return a module's page as reStructuredText; `names` has the home of each of its names."""
    own = {name: value for name, value in public_names(module).items() if names[name] == module}
    constants = [name for name, value in own.items() if is_constant(value)]
    members = ", ".join(name for name in own if name not in constants)
    shared = ", ".join(f"`~{home}.{name}`" for name, home in names.items() if home != module)
    parts = [f"{module}\n{'=' * len(module)}", f".. automodule:: {module}"]
    if members:
        parts[-1] += f"\n   :members: {members}"
    if module.endswith((".aio", ".blocking")):  # these inherit from classes that are not public
        excluded = ", ".join(["callers", "inner", *constants, *sorted(names.keys() - own.keys())])
        parts[-1] += f"\n   :inherited-members: Catalog\n   :exclude-members: {excluded}"
    for name in constants:
        text = textwrap.indent(describe_constant(name, own[name]), "   ")
        parts.append(f".. py:data:: {name}\n\n{text}")
    if shared:
        parts.append(f"This module also exports {shared}.")
    return "\n\n".join(parts) + "\n"


def is_constant(value: object) -> bool:
    """Return whether this is a constant or a type alias, which has no docstring of its own."""
    is_function = callable(value) and inspect.isfunction(inspect.unwrap(value))
    return not (inspect.isclass(value) or (is_function and value.__doc__))


def describe_constant(name: str, value: object) -> str:
    """Return the text below a constant's definition. Autodoc does not follow imports to it."""
    packages = {module.partition(".")[0] for module in MODULES}
    for path, module in list(sys.modules.items()):
        is_there = path.partition(".")[0] in packages and vars(module).get(name) is value
        if is_there and (text := texts_of_constants(module).get(name)):
            return text
    raise LookupError(f"the public constant {name} needs a docstring below its definition")


@cache
def texts_of_constants(module: ModuleType) -> dict[str, str]:
    """Return the strings that follow a module's assignments, by the assigned name."""
    texts = {}
    for pair in pairwise(ast.parse(inspect.getsource(module)).body):
        match pair:
            case (
                ast.Assign([ast.Name(name)]) | ast.AnnAssign(ast.Name(name)),
                ast.Expr(ast.Constant(str(text))),
            ):
                texts[name] = inspect.cleandoc(text)
    return texts


def write_pages() -> None:
    """Write all pages, and delete those of modules that are no longer listed."""
    folder = DOCS / "reference"
    folder.mkdir(exist_ok=True)
    for old in folder.glob("*.rst"):
        old.unlink()
    for module, names in homes().items():
        (folder / f"{module}.rst").write_text(page(module, names), "utf-8")

"""Writes a page into `docs/reference/` for each module that `reference/api.md` lists.

`conf.py` does that before each build. A page has the names in its module's `__all__`, in the order
of `reference/names.toml`.
"""

from __future__ import annotations

import ast
import inspect
import re
import sys
import textwrap
import tomllib
from functools import cache
from importlib import import_module
from itertools import pairwise
from pathlib import Path
from types import ModuleType

DOCS = Path(__file__).resolve().parent
MODULES: list[str] = re.findall(
    r"(?m)^   ([\w.]+)$", (DOCS / "reference" / "api.md").read_text("utf-8")
)
NAMES: dict[str, dict[str, list[str]]] = tomllib.loads(
    (DOCS / "reference" / "names.toml").read_text("utf-8")
)
PROVISIONAL = ":doc:`Provisional <api>`"


def listed(module: str, kind: str) -> list[str]:
    """Return one of a module's lists in `names.toml`."""
    return NAMES.get(module, {}).get(kind, [])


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
    parts = [f"{module}\n{'=' * len(module)}", f".. automodule:: {module}"]
    parts += [entry(module, name) for name in listed(module, "stable")]
    if shared := ", ".join(f"`~{home}.{name}`" for name, home in names.items() if home != module):
        parts.append(f"This module also exports {shared}.")
    if provisional := listed(module, "provisional"):
        parts.append("Provisional names\n-----------------")
        parts += [entry(module, name) for name in provisional]
    return "\n\n".join(parts) + "\n"


def entry(module: str, name: str) -> str:
    """Return the directive that describes a name, and says what is provisional about it."""
    value = getattr(import_module(module), name)
    if is_constant(value):
        directive, lines = "py:data", ["", describe_constant(name, value)]
    elif inspect.isclass(value):
        directive = "autoexception" if issubclass(value, BaseException) else "autoclass"
        lines = class_options(module, name)
    else:
        directive, lines = "autofunction", []
    if name in listed(module, "provisional"):
        lines += ["", f"{PROVISIONAL}: this may change in any release."]
    elif parts := parts_of(module, name, "provisional_parts"):
        lines += ["", f"{PROVISIONAL}: {', '.join(f'``{part}``' for part in parts)}."]
    return f".. {directive}:: {name}\n" + textwrap.indent("\n".join(lines), "   ")


def class_options(module: str, name: str) -> list[str]:
    """Return the options that make autodoc show the public members of a class."""
    options = [":members:"]
    hidden = [part.split(".")[1] for part in parts_of(module, name, "private_parts") if "." in part]
    if module.endswith((".aio", ".blocking")):  # these inherit from classes that are not public
        options.append(":inherited-members: Catalog")
        hidden += ["callers", "inner"]
    if hidden:
        options.append(f":exclude-members: {', '.join(hidden)}")
    return options


def parts_of(module: str, name: str, kind: str) -> list[str]:
    """Return the members and parameters of a name that `names.toml` lists under `kind`."""
    return [part for part in listed(module, kind) if part.startswith((f"{name}.", f"{name}("))]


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

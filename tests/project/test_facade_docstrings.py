"""The methods for asyncio and threads have the parameters and the docstrings of those for trio.

Editors read docstrings from the source, so each method that a facade spells out has a copy. Edit
the one for trio, and then run `python -m tests.project.test_facade_docstrings` to copy it.
"""

import ast
import inspect
import re
import subprocess
import sys
import textwrap
from importlib import import_module
from operator import attrgetter
from pathlib import Path
from typing import Any

import pytest

FACADES = [
    f"{package}.{form}"
    for package in ("quorum", "rumor", "catalog")
    for form in ("aio", "blocking")
]


def methods(module):
    """Return the public methods of a module's classes, each with its original for trio."""
    facade, package = import_module(module), import_module(module.partition(".")[0])
    names = [name for name in facade.__all__ if not name.endswith("Opening")]  # trio needs none
    classes = [value for name in names if inspect.isclass(value := getattr(facade, name))]
    found = {}
    for kind in sorted(classes, key=lambda kind: len(kind.__mro__)):  # base classes come first
        for name, method in inspect.getmembers(kind, inspect.isfunction):
            original = getattr(getattr(package, kind.__name__), name, None)
            # A facade's `close` belongs to `open`, which trio does not have.
            if original and not name.startswith("_") and name != "close":
                found.setdefault(method, original)
    return found


def outdated(module):
    """Return the methods whose docstring is not that of trio, each with the right text."""
    found = {}
    for method, original in methods(module).items():
        text = inspect.getdoc(original) or ""
        if module.endswith("blocking"):
            text = re.sub(r"\bawait |\basync (?=with|for)", "", text)
        if not hasattr(method, "__wrapped__") and inspect.getdoc(method) != text:
            found[method] = text
    return found


@pytest.mark.parametrize("module", FACADES)
def test_each_facade_method_has_a_full_docstring(module):
    """It is that of trio, and more than a pointer to another method."""
    names = [method.__qualname__ for method in outdated(module)]
    assert [] == names, f"run `python -m {__name__}`"
    assert [] == [
        method.__qualname__ for method in methods(module) if method.__doc__.startswith("See ")
    ]


@pytest.mark.parametrize("module", FACADES)
def test_each_method_has_the_parameters_of_trio(module):
    """`help` shows them, with `async` for asyncio and without it for threads."""

    def parameters(function):
        found = inspect.signature(function).parameters.values()
        return [(param.name, param.kind, param.default) for param in found]

    for method, original in methods(module).items():
        assert parameters(original) == parameters(method), method
        if inspect.iscoroutinefunction(original):
            assert inspect.iscoroutinefunction(method) == module.endswith("aio"), method


@pytest.mark.parametrize(
    ("module", "name", "returned"),
    [
        ("quorum.aio", "connect", "AsyncOpening[Client]"),
        ("rumor.blocking", "open_agent", "Opening[Agent]"),
        ("catalog.aio", "Catalog.lock", "AbstractAsyncContextManager[Held]"),
        ("catalog.blocking", "Catalog.lock", "AbstractContextManager[Held]"),
    ],
)
def test_a_context_manager_shows_its_own_type(module, name, returned):
    """The type of the function for trio would tell a thread to write `async with`."""
    function = attrgetter(name)(import_module(module))
    assert returned == inspect.signature(function).return_annotation


@pytest.mark.long
def test_importing_a_package_is_enough_to_reach_its_facades():
    """This needs a new process, in which nothing else has imported them."""
    code = f"import quorum, rumor, catalog; {', '.join(FACADES)}"
    subprocess.run([sys.executable, "-c", code], check=True)


def write_docstring(method, text):
    """Replace the docstring of a method in its source file."""
    path = Path(inspect.getfile(method))
    source = path.read_text()
    node: Any = ast.parse(source)
    for name in method.__qualname__.split("."):
        node = [child for child in node.body if getattr(child, "name", "") == name][
            -1
        ]  # after overloads
    if re.search(r"(?m)^(Args|Raises|Returns):$", text):
        text += "\n"  # the linter wants an empty line after the last section
    quoted = f'"""{text}\n"""\n' if "\n" in text else f'"""{text}"""\n'
    old, lines = node.body[0], source.splitlines(keepends=True)
    lines[old.lineno - 1 : old.end_lineno] = [textwrap.indent(quoted, " " * old.col_offset)]
    path.write_text("".join(lines))


if __name__ == "__main__":
    for facade in FACADES:
        for method, text in outdated(facade).items():
            write_docstring(method, text)

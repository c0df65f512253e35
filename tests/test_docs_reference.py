"""The reference lists all public names, and all errors that a user may catch."""

from __future__ import annotations

import builtins
import re
from importlib import import_module
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parent.parent
LISTED = re.findall(r"automodule:: (\S+)", (ROOT / "docs" / "reference.md").read_text())
"""The modules of which the reference shows all public names."""


def public_names(module: str) -> dict[str, object]:
    found = import_module(module)
    defined = [
        name for name, one in vars(found).items() if getattr(one, "__module__", "") == module
    ]
    return {name: getattr(found, name) for name in getattr(found, "__all__", defined)}


def test_each_package_with_public_names_is_in_the_reference():
    """Such a package lists its names in `__init__.pyi`."""
    source = ROOT / "src"
    packages = {
        ".".join(stub.parent.relative_to(source).parts) for stub in source.rglob("__init__.pyi")
    }

    assert set() == packages - set(LISTED)


def test_the_documents_and_examples_import_only_what_is_in_the_reference():
    """A reader can look up each name that we show."""
    paths = [ROOT / "README.md", *ROOT.glob("docs/**/*.md"), *ROOT.glob("examples/**/*.py")]
    text = "".join(path.read_text() for path in paths)
    imports = re.findall(
        r"(?m)^ *from ((?:quorum|rumor|catalog)\S*) import (\([^)]*|[\w, ]*)", text
    )
    used = {(module, name) for module, names in imports for name in re.findall(r"\w+", names)}

    assert set() == {
        f"{module}.{name}"
        for module, name in used
        if f"{module}.{name}" not in LISTED
        and not (module in LISTED and name in public_names(module))
    }


@pytest.mark.long
def test_each_error_is_in_the_reference():
    """These are the errors in `errors.py`, and those that a listed docstring says are raised."""
    public = {name: one for module in LISTED for name, one in public_names(module).items()}
    wanted = {
        name
        for package in ("quorum", "rumor", "catalog")
        for name, one in vars(import_module(f"{package}.errors")).items()
        if isinstance(one, type) and issubclass(one, Exception)
    }
    for owner in public.values():
        for one in [owner, *(vars(owner).values() if isinstance(owner, type) else ())]:
            raises = (getattr(one, "__doc__", None) or "").partition("Raises:\n")[2]
            wanted |= set(re.findall(r"^ +([A-Z]\w+): ", raises.partition("\n\n")[0], re.MULTILINE))

    assert set() == wanted - public.keys() - vars(builtins).keys()

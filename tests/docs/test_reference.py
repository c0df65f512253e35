"""The reference lists all public names, and all errors that a user may catch."""

from __future__ import annotations

import builtins
import re
from importlib import import_module
from pathlib import Path

import pytest

from docs.reference_pages import MODULES, homes, page, public_names

ROOT = Path(__file__).resolve().parents[2]
PRIVATE_ERRORS = {
    *("AlreadyBootstrapped", "CallRefused", "DiskStalled", "ServerRemoved"),
    *("ForeignCluster", "NoCommonVersion", "NotAuthentic", "Replayed"),
}
"""Callers catch these by their base classes."""


def test_each_public_name_is_described_once():
    """Other modules that export it link to that place. `page` refuses a constant without a text."""
    described = [
        (name, id(public_names(module)[name]))
        for module, names in homes().items()
        for name in re.findall(r"(?m)^\.\. (?!automodule)\S+:: (.*)", page(module, names))
    ]
    public = {
        (name, id(value)) for module in MODULES for name, value in public_names(module).items()
    }

    assert sorted(public) == sorted(described)
    assert "`~quorum.Unavailable`" in page("catalog", homes()["catalog"])


def test_each_package_with_public_names_is_in_the_reference():
    """Such a package lists its names in `__init__.pyi`."""
    source = ROOT / "src"
    packages = {
        ".".join(stub.parent.relative_to(source).parts) for stub in source.rglob("__init__.pyi")
    }

    assert set() == packages - set(MODULES)


def test_the_documents_and_examples_import_only_what_is_in_the_reference():
    """A reader can look up each name that we show. The applications have their own references."""
    paths = [ROOT / "README.md", *ROOT.glob("docs/**/*.md"), *ROOT.glob("examples/**/*.py")]
    text = "".join(path.read_text() for path in paths)
    imports = re.findall(
        r"(?m)^ *from ((?:quorum|rumor|catalog)(?!_)\S*) import (\([^)]*|[\w, ]*)", text
    )
    used = {(module, name) for module, names in imports for name in re.findall(r"\w+", names)}

    assert set() == {
        f"{module}.{name}"
        for module, name in used
        if f"{module}.{name}" not in MODULES
        and not (module in MODULES and name in public_names(module))
    }


@pytest.mark.long
def test_each_error_is_in_the_reference():
    """The reference covers `errors.py`, and the errors that a listed docstring says are raised."""
    public = {name: value for module in MODULES for name, value in public_names(module).items()}
    wanted = {
        name
        for package in ("quorum.errors", "rumor._errors", "catalog.errors")
        for name, value in vars(import_module(package)).items()
        if isinstance(value, type) and issubclass(value, Exception)
        if value.__module__ != "quorumkit._errors"  # these only add the outcome to a message
        if name not in PRIVATE_ERRORS
    }
    for owner in public.values():
        for value in [owner, *(vars(owner).values() if isinstance(owner, type) else ())]:
            raises = (getattr(value, "__doc__", None) or "").partition("Raises:\n")[2]
            wanted |= set(re.findall(r"^ +([A-Z]\w+): ", raises.partition("\n\n")[0], re.MULTILINE))

    assert set() == wanted - public.keys() - vars(builtins).keys()

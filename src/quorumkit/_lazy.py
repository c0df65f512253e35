"""Lazy imports: a package loads each public name on first use.

A program that needs one name does not load everything, and commands print their help instantly.
"""

from __future__ import annotations

import ast
import sys
from collections.abc import Callable
from importlib import import_module
from pkgutil import get_data
from typing import Any


def lazy_names(package: str) -> tuple[Callable[[str], Any], Callable[[], list[str]], list[str]]:
    """Return `__getattr__`, `__dir__` (PEP 562) and `__all__` for a package or a module.

    The names and their modules are those in its `.pyi` file, which type checkers read, too:
    `from catalog._agent.agent import Agent as Agent`.
    """
    modules = {
        alias.name: str(node.module)
        for node in ast.parse(_read_stub(package)).body
        if isinstance(node, ast.ImportFrom)
        for alias in node.names
    }

    def load(name: str) -> Any:
        if name not in modules:
            raise AttributeError(f"module {package!r} has no attribute {name!r}")
        module = modules[name]
        if module == package:
            return import_module(f"{package}.{name}")
        value = getattr(import_module(module), name)
        setattr(sys.modules[package], name, value)
        return value

    def names() -> list[str]:
        return sorted({*vars(sys.modules[package]), *modules})

    return load, names, sorted(modules)


def _read_stub(package: str) -> bytes:
    """Return the content of the `.pyi` file, even from a ZIP file."""
    is_package = hasattr(sys.modules[package], "__path__")
    stub = "__init__.pyi" if is_package else f"{package.rpartition('.')[2]}.pyi"
    try:
        return get_data(package, stub) or b""
    except OSError as error:
        top = package.partition(".")[0]
        raise ImportError(
            f"{package} needs its file {stub} at run time, and cannot read it ({error}): "
            f"bundle all its files, for PyInstaller with `--collect-all {top}`"
        ) from error

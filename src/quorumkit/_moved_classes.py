"""Loads the pickles of earlier releases, which name a class by a module that no longer exists.

We pickle nothing ourselves, but an application's cache or task queue may contain our values.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping
from importlib.machinery import ModuleSpec
from pkgutil import resolve_name
from types import ModuleType


def keep_importable(classes: Mapping[str, str]) -> None:
    """Make each class, given as `module:Class`, importable from the former module in its key."""
    sys.meta_path.append(_FormerModules(classes))  # the last finder, so it sees only failed imports


class _FormerModules:
    """Finds and loads the former modules, and the packages that contained them."""

    def __init__(self, classes: Mapping[str, str]) -> None:
        self._classes = classes

    def find_spec(self, name: str, *_: object) -> ModuleSpec | None:
        if any(f"{former}.".startswith(f"{name}.") for former in self._classes):
            return ModuleSpec(name, self, is_package=True)  # type: ignore[arg-type]  # `importlib.abc` is slow to import
        return None

    def create_module(self, _spec: ModuleSpec) -> None:
        """Let Python create an ordinary module."""

    def exec_module(self, module: ModuleType) -> None:
        if target := self._classes.get(module.__name__):
            setattr(module, target.partition(":")[2], resolve_name(target))

"""Agent internals, for programs that add an interface or a feature.

The `catalog` command is such a program: it adds HTTP, DNS, prepared queries, history and restores.
A program that registers services or adds tables needs nothing from here.

The agent itself offers `Registrar` and `Lookups`, as in `await catalog.call(Registrar.checks)`.

This module is provisional, and may change in any release.
"""

from quorumkit._lazy import lazy_names

__getattr__, __dir__, __all__ = lazy_names(__name__)  # they are listed in lowlevel.pyi

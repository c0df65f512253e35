"""Agent internals, for programs that add an interface or a feature.

The `catalog` command is such a program: it adds HTTP, DNS, prepared queries, history and restores.
A program that registers services or adds tables needs nothing from here. These names follow the
implementation closely, so they change more often than those of the other modules.
"""

from quorumkit._lazy import lazy_names

__getattr__, __dir__, __all__ = lazy_names(__name__)  # they are listed in lowlevel.pyi

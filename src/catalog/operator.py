"""Operator methods for inspecting and changing a cluster, and their result types.

Any agent answers them: `await catalog.call(Operator.health)`. The autopilot's configuration is
replicated, so it is changed by `await catalog.do(Settings.set_autopilot, config)`.

This module is provisional, and may change in any release.
"""

from quorumkit._lazy import lazy_names

__getattr__, __dir__, __all__ = lazy_names(__name__)  # they are listed in operator.pyi

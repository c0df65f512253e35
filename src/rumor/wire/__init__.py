"""The gossip wire format: its codec and size limits.

This module is provisional, and may change in any release.
"""

from quorumkit._lazy import lazy_names

__getattr__, __dir__, __all__ = lazy_names(__name__)  # they are listed in __init__.pyi

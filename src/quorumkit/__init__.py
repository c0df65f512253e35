"""Utilities shared by `quorum`, `rumor` and `catalog`, for programs built on the toolkit.

Daemons and adapters, like the ones in `apps/`, can use them to handle signals, addresses,
listeners, files and retries as the library does, and to expose trio code to asyncio and threads
through the same bridge (`Portal`). Applications that just use Raft, gossip or the registry do not
need this module.

This module is provisional, and may change in any release.
"""

from quorumkit._lazy import lazy_names

__getattr__, __dir__, __all__ = lazy_names(__name__)  # they are listed in __init__.pyi

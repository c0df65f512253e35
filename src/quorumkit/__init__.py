"""Helpers that `quorum`, `rumor` and `catalog` share, for programs that are built on the toolkit.

A daemon or an adapter, such as those in `apps/`, can treat signals, addresses, listeners, files and
retries as the library does, and can offer its trio code to asyncio and to threads by the same
bridge (`Portal`). An application that only uses Raft, gossip or the registry needs none of this.
"""

from quorumkit._lazy import lazy_names

__getattr__, __dir__, __all__ = lazy_names(__name__)  # they are listed in __init__.pyi

"""Raft's network: wire format, framing, TCP and TLS connections, snapshot transfer.

To add a custom transport, implement `Link` and test it with `quorum.testing.LINK_CHECKS`.
"""

from quorumkit._lazy import lazy_names

__getattr__, __dir__, __all__ = lazy_names(__name__)  # lazy, so that `wire` loads without trio

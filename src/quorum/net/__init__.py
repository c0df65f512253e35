"""Raft's network: wire format, framing, TCP and TLS connections, snapshot transfer.

A transport of your own implements `Link`. `quorum.testing.LINK_CHECKS` tests it.
"""

from quorumkit._lazy import lazy_names

__getattr__, __dir__, __all__ = lazy_names(__name__)  # lazy, so that `wire` loads without trio

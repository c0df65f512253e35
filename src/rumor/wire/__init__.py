"""Gossip datagrams as bytes: fields, codec and encryption."""

from quorumkit.lazy import lazy_names

__getattr__, __dir__, __all__ = lazy_names(__name__)  # they are listed in __init__.pyi

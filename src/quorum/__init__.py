"""Replicate an object of your own class across three or five servers with Raft.

    members = "ann=10.0.0.1:7000,bob=10.0.0.2:7000,cem=10.0.0.3:7000"
    async with quorum.serve(Hall(), name="ann", directory="data", members=members) as hall:
        await hall.do(Hall.sell, 7, "eva")  # a method that is marked with `@quorum.command`

See docs/tutorials/embedding.md for a tutorial.

This module is the trio API. `quorum.aio` and `quorum.blocking` provide the same names for asyncio
and threads. Less common errors are in `quorum.errors`, and storage backends, links and state
machines are in `quorum.lowlevel`. `quorum.core` is the sans-IO core. A module is private if any
component of its path starts with an underscore.
"""

from warnings import warn

from quorumkit._lazy import lazy_names

_load, __dir__, __all__ = lazy_names(__name__)  # they are listed in __init__.pyi


def __getattr__(name: str) -> object:
    """Load a public name. Names that moved in 0.6 still work, with a warning."""
    if name in __all__:
        return _load(name)
    for home in (_load("errors"), _load("lowlevel")):
        if name in home.__all__:
            warn(f"quorum.{name} has moved to {home.__name__}", FutureWarning, stacklevel=2)
            return getattr(home, name)
    from quorum._removed import raise_missing  # noqa: PLC0415 - this package imports lazily

    return raise_missing(__name__, name)

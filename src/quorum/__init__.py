"""Raft: an object of your own class that is the same on three or five servers.

    members = "ann=10.0.0.1:7000,bob=10.0.0.2:7000,cem=10.0.0.3:7000"
    async with quorum.serve(Hall(), name="ann", directory="data", members=members) as hall:
        await hall.do(Hall.sell, 7, "eva")  # a method that is marked with `@quorum.command`

docs/tutorials/embedding.md is the tutorial.

These names are for trio. `quorum.aio` and `quorum.blocking` have the same ones for asyncio and for
threads. `quorum.errors` has the rare errors, and `quorum.lowlevel` storages, links and state
machines. The core (`quorum.core`) is a pure function of events and time. A module is private if a
part of its path begins with an underscore.
"""

from warnings import warn

from quorum._removed import raise_missing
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
    return raise_missing(__name__, name)

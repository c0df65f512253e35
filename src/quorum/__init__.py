"""Raft: an object of your own class that is the same on three or five servers.

    members = "ann=10.0.0.1:7000,bob=10.0.0.2:7000,cem=10.0.0.3:7000"
    async with quorum.serve(Hall(), name="ann", directory="data", members=members) as hall:
        await hall.do(Hall.sell, 7, "eva")  # a method that is marked with `@quorum.command`

docs/tutorials/embedding.md is the tutorial.

These names are for trio. `quorum.aio` and `quorum.blocking` have the same ones for asyncio and for
threads. `open_replica` takes a storage and links of your choice, and `open_server` also a state
machine that you write yourself, such as a `CommandMachine`. The core (`quorum.core`) is a pure
function of events and time; `quorum.trio` drives it.
"""

from quorumkit.lazy import lazy_names

__getattr__, __dir__, __all__ = lazy_names(__name__)  # they are listed in __init__.pyi

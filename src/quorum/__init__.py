"""Raft: an object of your own class that is the same on three or five servers.

    @attrs.define
    class Counter:
        total: int = 0

        @quorum.command
        def add(self, number: int) -> int:
            self.total += number
            return self.total

    members = "ann=10.0.0.1:7000,bob=10.0.0.2:7000,cem=10.0.0.3:7000"
    async with quorum.serve(Counter(), name="ann", directory="data", members=members) as counter:
        print(await counter.do(Counter.add, 42))

These names are for trio. `quorum.aio` and `quorum.blocking` have the same ones for asyncio and for
threads. `open_replica` takes a storage and links of your choice, and `open_server` also a state
machine that you write yourself, such as a `CommandMachine`. The core (`quorum.core`) is a pure
function of events and time; `quorum.trio` drives it.
"""

from quorumkit.lazy import lazy_names

__getattr__, __dir__, __all__ = lazy_names(__name__)  # they are listed in __init__.pyi

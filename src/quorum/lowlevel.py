"""The parts of which `quorum.serve` is made. Most applications need none of them.

`open_replica` runs a replicated object with a storage and links of your choice, such as
`JournalStorage` and `TcpLinks`, or `MemoryStorage` and `MemoryNetwork`. `open_server` runs a
`StateMachine` that you write yourself, whose commands are bytes. `quorum.aio` and `quorum.blocking`
have both functions for asyncio and for threads. See `docs/reference/state-machines.md`.
"""

from quorumkit._lazy import lazy_names

__getattr__, __dir__, __all__ = lazy_names(__name__)  # they are listed in lowlevel.pyi

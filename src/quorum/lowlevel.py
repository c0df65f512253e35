"""The building blocks of `quorum.serve`. Most applications do not need them.

`open_replica` runs a replicated object with a storage and links of your choice, such as
`JournalStorage` and `TcpLinks`, or `MemoryStorage` and `MemoryNetwork`. `open_server` runs your own
`StateMachine`, whose commands are bytes. `quorum.aio` and `quorum.blocking` provide both functions
for asyncio and threads. See `docs/reference/state-machines.md`.
"""

from quorumkit._lazy import lazy_names

__getattr__, __dir__, __all__ = lazy_names(__name__)  # they are listed in lowlevel.pyi

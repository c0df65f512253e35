"""The catalog for asyncio: the same methods, each awaited as in trio.

    async with catalog.aio.connect("127.0.0.1:8300") as registry:
        await registry.put("greeting", b"hello")
        async with registry.registered(Service("web", port=8080)):
            async with registry.lock("jobs/nightly") as held:
                await work(held.token)

One thread runs trio, for all connections of this process. A block that loses its lock is cancelled,
and `SessionLost` raised at its end, as in trio. See `docs/raft/event-loops.md`.
"""

from quorumkit.lazy import lazy_names

__getattr__, __dir__, __all__ = lazy_names(__name__)  # they are listed in __init__.pyi

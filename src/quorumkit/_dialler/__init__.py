"""The one way in which all packages open TCP connections.

`policy` decides what is looked up and tried, and when. It does no I/O. Three small drivers carry
its decisions out, each with a function `dial`: `on_trio`, `on_asyncio` and `on_threads`.

    dialler = Dialler([("ann.shop", 7000), ("bob.shop", 7000)], seconds=2.0)
    while True:
        try:
            return await on_trio.dial(dialler, handshake, nursery)
        except DialError:
            await trio.sleep(dialler.pause())
"""

from quorumkit._dialler.policy import DialError, Dialler

__all__ = ["DialError", "Dialler"]

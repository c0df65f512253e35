"""The dialer that all packages use to open TCP connections.

`policy` is sans-IO, and decides what to resolve and try, and when. Three small drivers, `on_trio`,
`on_asyncio` and `on_threads`, each provide a `dial` function that carries out its decisions.

    dialer = Dialer([("ann.shop", 7000), ("bob.shop", 7000)], seconds=2.0)
    while True:
        try:
            return await on_trio.dial(dialer, handshake, nursery)
        except DialError:
            await trio.sleep(dialer.pause())
"""

from quorumkit._dialer.policy import Dialer, DialError

__all__ = ["DialError", "Dialer"]

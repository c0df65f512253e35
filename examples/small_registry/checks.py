"""Health checks. A check is an async function that says whether an instance works."""

from collections.abc import Awaitable, Callable
from contextlib import suppress

import trio

from .state import Instance

Check = Callable[[Instance], Awaitable[bool]]


class Heartbeats:
    """A check that passes while the provider keeps calling `beat`."""

    def __init__(self, ttl: float) -> None:
        self._ttl = ttl
        self.beat()

    def beat(self) -> None:
        """Let the check pass for `ttl` more seconds."""
        self._until = trio.current_time() + self._ttl

    async def __call__(self, _instance: Instance) -> bool:
        """Return whether the last heartbeat is recent."""
        return trio.current_time() < self._until


async def tcp_check(instance: Instance) -> bool:
    """Return whether the instance accepts a connection within a second."""
    host, port = instance.address.rsplit(":", 1)
    with trio.move_on_after(1), suppress(OSError):
        async with await trio.open_tcp_stream(host, int(port)):
            return True
    return False

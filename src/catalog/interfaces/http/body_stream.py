"""The body of a request as it arrives, also where no handler reads it.

A response may be ready before the body has arrived, for example if the path is unknown. A
connection with half a request on it cannot be used again. So a short remainder is read and
dropped; with a long one the client is informed that the connection will be closed.
"""

from __future__ import annotations

from typing import Final

import trio
from starlette.types import Message, Receive, Scope

REST_BYTES_MAX: Final = 64 * 1024
REST_SECONDS: Final = 1.0
LENGTHS: Final = {b"content-length", b"transfer-encoding"}
"""A request has a body if it has one of these headers (RFC 9112, section 6)."""


class BodyStream:
    """The body of one request."""

    def __init__(self, scope: Scope, receive: Receive) -> None:
        self._receive = receive
        self._ended = LENGTHS.isdisjoint(name for name, _ in scope["headers"])

    async def receive(self) -> Message:
        """Return the next ASGI message: a part of the body, or the client's disconnection."""
        message = await self._receive()
        if not message.get("more_body", False):
            self._ended = True
        return message

    async def finish(self) -> bool:
        """Read the remainder; return whether the whole body has arrived."""
        size = 0
        with trio.move_on_after(REST_SECONDS):
            while not self._ended and size <= REST_BYTES_MAX:
                size += len((await self.receive()).get("body", b""))
        return self._ended

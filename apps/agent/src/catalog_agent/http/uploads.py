"""Limits the memory for the request bodies of callers that have not shown a valid token.

The permissions that a request needs may depend on its body, so the body is read first.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

import trio
from attrs import evolve

from catalog import Agent, QuorumError
from catalog.lowlevel import ANONYMOUS
from catalog_agent.http.bodies import BODY_BYTES_MAX
from catalog_agent.http.endpoint import Handler, HttpRequest
from catalog_agent.http.responses import Message, Response

SMALL_BODY_BYTES_MAX: Final = 32 * 1024
"""A body up to this size never waits."""
ANONYMOUS_BYTES_MAX: Final = 8 * BODY_BYTES_MAX
"""The memory for all larger bodies without a valid token. Further ones wait, and are not read."""


class Uploads:
    """The large requests that are under way."""

    def __init__(self) -> None:
        self._reserved_bytes = 0
        self._waiting = trio.lowlevel.ParkingLot()

    async def handle(self, handler: Handler, call: HttpRequest) -> Response:
        """Run a handler. It reads a large body only when there is room for all of it."""
        received = reserved = 0

        async def receive() -> Message:
            nonlocal received, reserved
            message, was_small = await call.receive(), received <= SMALL_BODY_BYTES_MAX
            received += len(message.get("body", b""))
            if was_small and received > SMALL_BODY_BYTES_MAX and not await _has_valid_token(call):
                announced = int(call.header(b"content-length") or BODY_BYTES_MAX)
                reserved = await self._reserve(min(announced, BODY_BYTES_MAX))
            return message

        try:
            return await handler(evolve(call, receive=receive))
        finally:
            if reserved:
                self._reserved_bytes -= reserved
                self._waiting.unpark_all()

    async def _reserve(self, size: int) -> int:
        """Wait for room. `read_bytes` limits the time."""
        while self._reserved_bytes + size > ANONYMOUS_BYTES_MAX:
            await self._waiting.park()
        self._reserved_bytes += size
        return size


async def _has_valid_token(call: HttpRequest) -> bool:
    if call.options.token and isinstance(agent := call.site.catalog, Agent):
        with suppress(QuorumError):  # the handler reports it
            caller = await agent.node.access.caller(call.options.token)
            return caller.accessor not in ("", ANONYMOUS.accessor)
    return False

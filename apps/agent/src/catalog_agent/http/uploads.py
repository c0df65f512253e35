"""Limits the memory for the request bodies of callers that have not shown a valid token.

The permissions that a request needs may depend on its body, so the body is read first.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

import trio

from catalog import Agent, CatalogError
from catalog.lowlevel import ANONYMOUS
from catalog_agent.http.bodies import BODY_BYTES_MAX, BODY_SECONDS_MAX
from catalog_agent.http.endpoint import Handler, HttpRequest
from catalog_agent.http.errors import HttpError
from catalog_agent.http.responses import Response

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
        """Run a handler as soon as there is room for the request's body."""
        size = min(int(call.header(b"content-length") or 0), BODY_BYTES_MAX)
        if call.header(b"transfer-encoding"):
            size = BODY_BYTES_MAX
        if size <= SMALL_BODY_BYTES_MAX or await _has_valid_token(call):
            return await handler(call)
        await self._reserve(size)
        try:
            return await handler(call)
        finally:
            self._reserved_bytes -= size
            self._waiting.unpark_all()

    async def _reserve(self, size: int) -> None:
        with trio.move_on_after(BODY_SECONDS_MAX):
            while self._reserved_bytes + size > ANONYMOUS_BYTES_MAX:
                await self._waiting.park()
            self._reserved_bytes += size
            return
        raise HttpError(503, "Too many large requests without a token are under way: try again")


async def _has_valid_token(call: HttpRequest) -> bool:
    if call.options.token and isinstance(agent := call.site.catalog, Agent):
        with suppress(CatalogError):  # the handler reports it
            caller = await agent.node.access.caller(call.options.token)
            return caller.accessor not in ("", ANONYMOUS.accessor)
    return False

"""Unsupported features, which respond as they do in Consul when disabled."""

from __future__ import annotations

from catalog_agent.http.endpoint import Handler, HttpRequest
from catalog_agent.http.errors import HttpError
from catalog_agent.http.responses import Response


def _handler(status: int, text: str) -> Handler:
    async def refuse(_: HttpRequest) -> Response:
        raise HttpError(status, text)

    return refuse


connect = _handler(500, "Connect must be enabled in order to use this endpoint")
config = _handler(500, "Config entries are not supported")
peering = _handler(403, "peering is disabled")

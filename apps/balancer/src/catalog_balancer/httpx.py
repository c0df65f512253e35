"""Transports with which httpx calls services: `httpx.Client(transport=Transport(balancers))`."""

from __future__ import annotations

import httpx

from catalog_balancer import httpx_common


class Transport(httpx_common.SyncTransport, httpx.BaseTransport):
    """Sends requests for `http://NAME/` to an instance of that service, and others as usual.

    Errors are those of httpx; `ConnectError` if there is no instance. The client's timeouts apply
    to each attempt.

    Args:
        balancers: the source of the instances.
        settings: for `httpx.HTTPTransport`, such as `verify`, `proxy` and `limits`. All instances
            together have at most `max_connections` in use; each keeps its own idle ones.

    """

    library = httpx


class AsyncTransport(httpx_common.AsyncTransport, httpx.AsyncBaseTransport):
    """`Transport` for `httpx.AsyncClient`, with asyncio or trio."""

    library = httpx


__all__ = ["AsyncTransport", "Transport"]

"""httpx transports for calling services: `httpx.Client(transport=Transport(balancers))`."""

from __future__ import annotations

import httpx

from catalog_balancer import httpx_common


class Transport(httpx_common.SyncTransport, httpx.BaseTransport):
    """Routes `http://NAME/` to an instance of that service, and passes other requests through.

    Raises httpx's usual errors, and `ConnectError` if there is no instance. The client's timeouts
    apply to each attempt.

    Args:
        balancers: the source of the instances.
        settings: passed to `httpx.HTTPTransport`, such as `verify`, `proxy` and `limits`.
            `max_connections` limits active connections across all instances; each instance keeps
            its own idle connections, by default for 4 s.

    """

    library = httpx


class AsyncTransport(httpx_common.AsyncTransport, httpx.AsyncBaseTransport):
    """`Transport` for `httpx.AsyncClient`, with asyncio or trio."""

    library = httpx


__all__ = ["AsyncTransport", "Transport"]

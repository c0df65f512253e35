"""httpx2 transports for calling services: `httpx2.Client(transport=Transport(balancers))`."""

from __future__ import annotations

import httpx2

from catalog_balancer import httpx_common


class Transport(httpx_common.SyncTransport, httpx2.BaseTransport):
    """`catalog_balancer.httpx.Transport` for `httpx2.Client`."""

    library = httpx2


class AsyncTransport(httpx_common.AsyncTransport, httpx2.AsyncBaseTransport):
    """`Transport` for `httpx2.AsyncClient`, with asyncio or trio."""

    library = httpx2


__all__ = ["AsyncTransport", "Transport"]

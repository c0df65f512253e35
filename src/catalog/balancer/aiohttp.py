"""A middleware with which aiohttp calls services: `ClientSession(middlewares=[Middleware(b)])`."""

from __future__ import annotations

from typing import Final

import aiohttp

from catalog.balancer.balancer import Pick
from catalog.balancer.discovery import Balancers
from catalog.balancer.http_rules import UNAVAILABLE, is_idempotent, pick_for
from catalog.balancer.pool import NoInstance

NOT_SENT: Final = (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError)
FAILURES: Final = (aiohttp.ClientConnectionError, aiohttp.ClientPayloadError)


class Middleware:
    """Sends requests for `http://NAME/` to an instance of that service, and others as usual.

    Errors are those of aiohttp, with a note about the instances; `ClientConnectionError` if there
    is no instance. The timeouts `sock_connect` and `sock_read` apply to each attempt, and `total`
    to all together: set `sock_read`, so that a frozen instance costs only one attempt.
    """

    def __init__(self, balancers: Balancers) -> None:
        self._balancers = balancers

    async def __call__(
        self, request: aiohttp.ClientRequest, handler: aiohttp.ClientHandlerType
    ) -> aiohttp.ClientResponse:
        """See aiohttp's client middlewares."""
        url = request.url
        try:
            balancer = self._balancers.for_host(url.raw_host or "")
            if balancer is None:
                return await handler(request)
            pick = pick_for(balancer, request.headers)
            request.proxy = None
            if url.scheme in ("https", "wss"):
                request.server_hostname = request.server_hostname or url.raw_host
            while True:
                async with pick as instance:
                    request.url = url.with_host(instance.host).with_port(instance.port)
                    response = await _attempt(pick, request, handler)
                if response is not None:
                    return response
        except NoInstance as error:
            raise aiohttp.ClientConnectionError(str(error)) from error
        finally:
            request.url = url  # an outer middleware may send the request again


async def _attempt(
    pick: Pick, request: aiohttp.ClientRequest, handler: aiohttp.ClientHandlerType
) -> aiohttp.ClientResponse | None:
    """Return the response, or `None` if another instance is to be tried."""
    in_memory = isinstance(request.body, bytes | aiohttp.BytesPayload)
    repeatable = in_memory and is_idempotent(request.method, request.headers)
    try:
        response = await handler(request)
        await _receive_if_short(response)
    except FAILURES as error:
        if pick.retry(error, safe=repeatable or isinstance(error, NOT_SENT)):
            return None
        error.add_note(pick.explain())
        raise
    except Exception:
        pick.abandon()
        raise
    if response.status in UNAVAILABLE and pick.retry(f"status {response.status}", safe=repeatable):
        response.release()
        return None
    return response


async def _receive_if_short(response: aiohttp.ClientResponse) -> None:
    """Wait for a body that fits into aiohttp's buffer, so that a failure in it can be retried."""
    length, content = response.content_length, response.content
    if length is None or content.at_eof() or "Content-Encoding" in response.headers:
        return
    try:
        if length <= content.get_read_buffer_limits()[1]:  # beyond it aiohttp stops receiving
            if error := content.exception():
                raise error  # noqa: TRY301 - the response must be closed, too
            await content.wait_eof()
    except BaseException:
        response.close()
        raise


__all__ = ["Middleware"]

"""aiohttp middleware for calling services: `ClientSession(middlewares=[Middleware(b)])`."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Any, Final

import aiohttp
from aiohttp.connector import Connection

from catalog_balancer.balancer import Balancer
from catalog_balancer.connection import EventLoop
from catalog_balancer.discovery import Balancers
from catalog_balancer.http_rules import IDEMPOTENT, Connections, Exchange, is_environment_proxy
from catalog_balancer.pool import NoInstance

NOT_SENT: Final = (
    aiohttp.ClientConnectorError,
    aiohttp.ConnectionTimeoutError,
    aiohttp.ClientHttpProxyError,  # the proxy has opened no tunnel
)
FAILURES: Final = (
    aiohttp.ClientConnectionError,
    aiohttp.ClientPayloadError,
    aiohttp.ClientResponseError,  # the answer is not HTTP
)
UPLOAD_ERRORS: Final = (aiohttp.ClientOSError, aiohttp.ClientConnectionError, *NOT_SENT)
"""The classes with which aiohttp reports an exception from the body of a request."""
REPEATED_BY_SESSION: Final = (aiohttp.ClientOSError, aiohttp.ServerDisconnectedError)
"""After these errors a session repeats an idempotent request, and thereby all its attempts. That is
right only if the service has one instance, which may just have closed an idle connection."""


class Middleware:
    """Routes `http://NAME/` to an instance of that service, and passes other requests through.

    Raises aiohttp's usual errors, with a note about the instances, and `ClientConnectionError` if
    there is no instance. The timeouts `sock_connect` and `sock_read` apply to each attempt, and
    `total` to the whole request. Set `sock_read` so that a frozen instance costs only one attempt.
    """

    def __init__(self, balancers: Balancers) -> None:
        self._balancers = balancers
        self._connections = Connections(_Transports, _Transports.close)

    async def __call__(
        self, request: aiohttp.ClientRequest, handler: aiohttp.ClientHandlerType
    ) -> aiohttp.ClientResponse:
        """See aiohttp's client middlewares."""
        try:
            balancer = self._balancers.for_host(request.url.raw_host or "")
            if balancer is None:
                return await handler(request)
            return await self._send(balancer, request, handler)
        except NoInstance as error:
            raise aiohttp.ClientConnectionError(str(error)) from error

    async def _send(
        self, balancer: Balancer, request: aiohttp.ClientRequest, handler: aiohttp.ClientHandlerType
    ) -> aiohttp.ClientResponse:
        url = request.url
        host = request.host
        send = request.send
        in_memory = isinstance(request.body, bytes | aiohttp.BytesPayload)
        timeout = request.session.timeout.sock_read or request.session.timeout.total
        exchange = Exchange(
            balancer, request.method, request.headers, in_memory=in_memory, timeout=timeout
        )
        if request.proxy is not None and is_environment_proxy(str(request.proxy)):
            request.proxy = None
        # It is the name for TLS, and keeps the connections of each service apart.
        request.server_hostname = request.server_hostname or host
        try:
            while True:
                async with exchange as instance:
                    transports = self._connections.of(balancer, instance.address, host)
                    request.url = url.with_host(instance.host).with_port(instance.port)
                    vars(request)["send"] = partial(transports.note_and_send, send)
                    response = await _attempt(exchange, request, handler, transports)
                if response is not None:
                    return response
        finally:  # an outer middleware may send the request again
            request.url = url
            vars(request).pop("send", None)


class _Transports:
    """The connections that the sessions have made to one instance."""

    def __init__(self) -> None:
        self._loops: dict[asyncio.Transport, EventLoop] = {}

    async def note_and_send(self, send: Any, connection: Connection) -> Any:
        """Stand in for `ClientRequest.send`, which alone sees the connection of each request."""
        transport = connection.transport
        if transport is not None and transport not in self._loops:
            known = list(self._loops.items())
            self._loops = {other: loop for other, loop in known if not other.is_closing()}
            self._loops[transport] = EventLoop()
        return await send(connection)

    def forget(self, connection: Connection | None) -> None:
        """Leave a connection to the caller, who uses it for another protocol, such as WebSocket."""
        if connection is not None and connection.transport is not None:
            self._loops.pop(connection.transport, None)

    def close(self) -> None:
        for transport, loop in self._loops.items():
            loop.call_soon(transport.close)


async def _attempt(
    exchange: Exchange,
    request: aiohttp.ClientRequest,
    handler: aiohttp.ClientHandlerType,
    transports: _Transports,
) -> aiohttp.ClientResponse | None:
    """Return the response, or `None` if another instance is to be tried."""
    request.update_expect_continue()  # an earlier attempt has used up the wait for status 100
    earlier = request.response
    try:
        response = await handler(request)
        exchange.note_head(response.status)
        await _receive_if_short(response)
    except FAILURES as error:
        sent = request.response is not earlier or not isinstance(error, NOT_SENT)
        if exchange.retry_error(error, sent=sent, may_be_upload=type(error) in UPLOAD_ERRORS):
            return None
        is_repeated = request.method in IDEMPOTENT and isinstance(error, REPEATED_BY_SESSION)
        if sent and is_repeated and not exchange.may_repeat_at_same:
            raise aiohttp.ClientConnectionError(exchange.explain()) from error
        error.add_note(exchange.explain())
        raise
    except TimeoutError as error:  # the `total` time is over, so there is none for a retry
        exchange.end(error)
        raise
    if exchange.retry_status(response.status):
        response.release()
        return None
    if response.status == 101:
        transports.forget(response.connection)
    if response.connection is None or response.status == 101:
        exchange.end()
    else:
        response.connection.add_callback(partial(_end_with_body, exchange, response.content))
    return response


def _end_with_body(exchange: Exchange, body: aiohttp.StreamReader) -> None:
    error = body.exception()
    closed_by_caller = type(error) is aiohttp.ClientConnectionError
    exchange.end(None if closed_by_caller else error)


async def _receive_if_short(response: aiohttp.ClientResponse) -> None:
    """Wait for a body that fits into aiohttp's buffer, so that a failure in it can be retried."""
    length = response.content_length
    content = response.content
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

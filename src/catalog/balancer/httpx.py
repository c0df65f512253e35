"""Transports with which httpx calls services: `httpx.Client(transport=Transport(balancers))`."""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache, partial
from typing import Any, Final, Generic, TypeVar

import httpx

from catalog.balancer.balancer import Pick
from catalog.balancer.discovery import Balancers
from catalog.balancer.http_rules import UNAVAILABLE, is_idempotent, pick_for
from catalog.balancer.pool import Endpoint, NoInstance

T = TypeVar("T")

BUFFER_BYTES_MAX: Final = 1 << 20
"""A response up to this length is read within its attempt, so a failure in it can be retried."""
NOT_SENT: Final = (httpx.ConnectError, httpx.ConnectTimeout)
FAILURES: Final = (
    *NOT_SENT,
    httpx.NetworkError,
    httpx.ReadTimeout,
    httpx.WriteTimeout,
    httpx.RemoteProtocolError,
)


class Transport(httpx.BaseTransport):
    """Sends requests for `http://NAME/` to an instance of that service, and others as usual.

    Errors are those of httpx; `ConnectError` if there is no instance. The client's timeouts apply
    to each attempt.

    Args:
        balancers: the source of the instances.
        settings: for `httpx.HTTPTransport`, such as `verify` and `limits`.

    """

    def __init__(self, balancers: Balancers, **settings: Any) -> None:
        self._balancers = balancers
        self._pools = _Pools(partial(httpx.HTTPTransport, **settings))

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        """See `httpx.BaseTransport`."""
        try:
            balancer = self._balancers.for_host(request.url.host)
            if balancer is None:
                return self._pools.plain.handle_request(request)
            pick, pool = pick_for(balancer, request.headers), self._pools.of(request.url)
            while True:
                with pick as instance:
                    try:
                        response = pool.handle_request(_redirected(request, instance))
                        if _is_short(response):
                            _buffer(response)
                    except Exception as error:  # noqa: BLE001 - raised or retried
                        _raise_unless_retried(pick, request, error)
                        continue
                    if not _is_retried(pick, request, response):
                        return response
                    response.close()
        except NoInstance as error:
            raise httpx.ConnectError(str(error), request=request) from error

    def close(self) -> None:
        """Close all connections."""
        for pool in self._pools.all():
            pool.close()


class AsyncTransport(httpx.AsyncBaseTransport):
    """`Transport` for `httpx.AsyncClient`, with asyncio or trio."""

    def __init__(self, balancers: Balancers, **settings: Any) -> None:
        self._balancers = balancers
        self._pools = _Pools(partial(httpx.AsyncHTTPTransport, **settings))

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        """See `httpx.AsyncBaseTransport`."""
        try:
            balancer = self._balancers.for_host(request.url.host)
            if balancer is None:
                return await self._pools.plain.handle_async_request(request)
            pick, pool = pick_for(balancer, request.headers), self._pools.of(request.url)
            while True:
                async with pick as instance:
                    try:
                        response = await pool.handle_async_request(_redirected(request, instance))
                        if _is_short(response):
                            await _buffer_async(response)
                    except Exception as error:  # noqa: BLE001 - raised or retried
                        _raise_unless_retried(pick, request, error)
                        continue
                    if not _is_retried(pick, request, response):
                        return response
                    await response.aclose()
        except NoInstance as error:
            raise httpx.ConnectError(str(error), request=request) from error

    async def aclose(self) -> None:
        """Close all connections."""
        for pool in self._pools.all():
            await pool.aclose()


class _Pools(Generic[T]):
    """Connection pools. Each HTTPS service has its own: a connection has proved only one name."""

    def __init__(self, make: Callable[[], T]) -> None:
        self._make = make
        self.plain = make()
        self._secure: dict[str, T] = {}

    def of(self, url: httpx.URL) -> T:
        if url.scheme != "https":
            return self.plain
        return self._secure.get(url.host) or self._secure.setdefault(url.host, self._make())

    def all(self) -> list[T]:
        return [self.plain, *self._secure.values()]


@lru_cache(maxsize=4096)  # parsing a URL would be half of the balancer's work
def _origin(scheme: str, host: str, port: int) -> httpx.URL:
    return httpx.URL(scheme=scheme, host=host, port=port)


def _redirected(request: httpx.Request, instance: Endpoint) -> httpx.Request:
    """Return the request for an instance. `Host` and the name for TLS stay the service's."""
    url = request.url
    return httpx.Request(
        request.method,
        _origin(url.scheme, instance.host, instance.port),
        headers=request.headers,
        stream=request.stream,
        extensions={"target": url.raw_path, "sni_hostname": url.host, **request.extensions},
    )


def _is_short(response: httpx.Response) -> bool:
    length = response.headers.get("Content-Length", "")
    return length.isdecimal() and int(length) <= BUFFER_BYTES_MAX


def _buffer(response: httpx.Response) -> None:
    stream = response.stream
    assert isinstance(stream, httpx.SyncByteStream)
    try:
        response.stream = httpx.ByteStream(b"".join(stream))
    finally:
        stream.close()


async def _buffer_async(response: httpx.Response) -> None:
    stream = response.stream
    assert isinstance(stream, httpx.AsyncByteStream)
    try:
        response.stream = httpx.ByteStream(b"".join([chunk async for chunk in stream]))
    finally:
        await stream.aclose()


def _is_repeatable(request: httpx.Request) -> bool:
    in_memory = isinstance(request.stream, httpx.ByteStream)
    return in_memory and is_idempotent(request.method, request.headers)


def _is_retried(pick: Pick, request: httpx.Request, response: httpx.Response) -> bool:
    status = response.status_code
    return status in UNAVAILABLE and pick.retry(f"status {status}", safe=_is_repeatable(request))


def _raise_unless_retried(pick: Pick, request: httpx.Request, error: Exception) -> None:
    if not isinstance(error, FAILURES):
        pick.abandon()
        raise error
    if not pick.retry(error, safe=isinstance(error, NOT_SENT) or _is_repeatable(request)):
        raise type(error)(pick.explain(), request=request) from error


__all__ = ["AsyncTransport", "Transport"]

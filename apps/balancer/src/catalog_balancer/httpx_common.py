"""The transports for httpx and httpx2, which have the same interface but separate classes."""

from __future__ import annotations

import ssl
import threading
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import ExitStack, aclosing, closing, contextmanager, suppress
from functools import cache, partial
from typing import Any, Final
from urllib.request import getproxies, proxy_bypass_environment  # type: ignore[attr-defined]

import anyio

from catalog_balancer._httpx_threads import ExclusiveTransports
from catalog_balancer.balancer import POLL_SECONDS, Balancer, pause
from catalog_balancer.connection import EventLoop
from catalog_balancer.discovery import Balancers
from catalog_balancer.http_rules import Connections, Exchange
from catalog_balancer.pool import Endpoint, NoInstance

BUFFER_BYTES_MAX: Final = 1 << 20
"""A response up to this length is read within its attempt, so a failure in it can be retried."""
IN_FLIGHT_MAX: Final = 100
"""The default of `Limits.max_connections` in both libraries."""
_IDLE_MAX: Final = 20
"""The default of `Limits.max_keepalive_connections` in both libraries."""
_IDLE_SECONDS: Final = 4.0
"""Our default of `Limits.keepalive_expiry`. uvicorn closes an idle connection after 5 s, so a
request that reused one at that moment would fail."""
UNLIMITED: Final = 1 << 30


class _Transport:
    """The part of a transport that does not wait."""

    library: Any
    """The module `httpx` or `httpx2`."""

    def __init__(self, balancers: Balancers, kind: Callable[..., Any], **settings: Any) -> None:
        trust_env = settings.get("trust_env", True)
        verify = settings.pop("verify", True)
        cert = settings.pop("cert", None)
        tls = self.library.create_ssl_context(verify, cert, trust_env)  # once, because it is slow
        self._balancers = balancers
        self._limits = settings.pop("limits", None) or self.library.Limits(
            max_connections=IN_FLIGHT_MAX,
            max_keepalive_connections=_IDLE_MAX,
            keepalive_expiry=_IDLE_SECONDS,
        )
        self._make = partial(kind, **settings, limits=self._limits, verify=tls)
        self._direct = self._make()
        is_own_route = settings.get("proxy") or settings.get("uds")
        self._proxies = getproxies() if trust_env and not is_own_route else {}
        self._proxy_transports: dict[str, Any] = {}
        self._in_flight_max = self._limits.max_connections
        if self._in_flight_max is None or settings.get("http2"):  # its connections are shared
            self._in_flight_max = UNLIMITED

    def _balancer_for(self, request: Any) -> Balancer | None:
        if not isinstance(request, self.library.Request):
            other = type(request).__module__.partition(".")[0]
            raise TypeError(
                f"this transport is for {self.library.__name__}: import it from "
                f"catalog_balancer.{other}"
            )
        return self._balancers.for_host(request.url.host)

    def _external_transport(self, url: Any) -> Any:
        """Return the transport for another host. A client that has a transport uses no proxies."""
        proxy = self._proxies.get(url.scheme) or self._proxies.get("all")
        if not proxy or self._bypasses_proxy(url):
            return self._direct
        if proxy not in self._proxy_transports:
            made = self._make(proxy=proxy if "://" in proxy else f"http://{proxy}")
            self._proxy_transports.setdefault(proxy, made)
        return self._proxy_transports[proxy]

    def _bypasses_proxy(self, url: Any) -> bool:
        entries = [entry.strip() for entry in self._proxies.get("no", "").split(",")]
        hosts = (entry.removeprefix(f"{url.scheme}://").removeprefix("all://") for entry in entries)
        exempt = {"no": ",".join(hosts)}
        return "*" in entries or any(
            proxy_bypass_environment(host, exempt) for host in (url.host, url.netloc.decode())
        )

    def _begin_exchange(self, balancer: Balancer, request: Any) -> Exchange:
        in_memory = isinstance(request.stream, self.library.ByteStream)
        timeout = request.extensions.get("timeout", {}).get("read")
        return Exchange(
            balancer, request.method, request.headers, in_memory=in_memory, timeout=timeout
        )

    def _rewrite_request(self, request: Any, instance: Endpoint) -> Any:
        """Return the request for an instance. `Host` and the name for TLS stay the service's."""
        return self.library.Request(
            request.method,
            request.url.copy_with(host=instance.host, port=instance.port),
            headers=request.headers,
            stream=request.stream,
            extensions={"sni_hostname": request.url.host, **request.extensions},
        )

    def _is_failure(self, error: Exception) -> bool:
        """Return whether the instance is to blame for an error."""
        library = self.library
        timeouts = (library.ConnectTimeout, library.ReadTimeout, library.WriteTimeout)
        others = (library.NetworkError, library.RemoteProtocolError, library.ProxyError)
        # With asyncio, httpx passes on an `SSLError` that occurs after the handshake.
        return isinstance(error, (*timeouts, *others, ssl.SSLError)) and not _has_request(error)

    def _raise_unless_retried(self, exchange: Exchange, request: Any, error: Exception) -> None:
        if not self._is_failure(error):
            raise error
        not_sent = (self.library.ConnectError, self.library.ConnectTimeout, self.library.ProxyError)
        is_tls = isinstance(error, ssl.SSLError)
        if not exchange.retry_error(
            error, sent=not isinstance(error, not_sent), may_be_upload=is_tls
        ):
            kind: Any = self.library.ReadError if is_tls else type(error)
            raise kind(exchange.explain(), request=request) from error

    def _pool_timeout(self, request: Any) -> Exception:
        text = f"all {self._in_flight_max} connections are in use"
        error: Exception = self.library.PoolTimeout(text, request=request)
        return error


class SyncTransport(_Transport):
    """The implementation of `Transport`."""

    def __init__(self, balancers: Balancers, **settings: Any) -> None:
        super().__init__(balancers, self.library.HTTPTransport, **settings)
        exclusive = partial(ExclusiveTransports, self._make, self._limits)
        make = self._make if settings.get("http2") else exclusive  # HTTP/2 shares a connection
        self._connections = Connections(make, lambda pool: pool.close())
        self._slots = threading.Semaphore(self._in_flight_max)

    def handle_request(self, request: Any) -> Any:
        """See `BaseTransport`."""
        try:
            balancer = self._balancer_for(request)
            if balancer is None:
                return self._external_transport(request.url).handle_request(request)
            exchange = self._begin_exchange(balancer, request)
            while exchange.is_waiting:  # without a slot, which other services need
                time.sleep(POLL_SECONDS)
            with ExitStack() as slot:
                if not self._slots.acquire(timeout=_pool_seconds(request)):
                    raise self._pool_timeout(request)
                slot.callback(self._slots.release)
                response = self._send(balancer, exchange, request)
                if isinstance(response.stream, self.library.ByteStream):
                    exchange.end()
                else:
                    body = _with_base(_Body, self.library.SyncByteStream)
                    response.stream = body(
                        response.stream, exchange, self._is_failure, slot.pop_all()
                    )
                return response
        except NoInstance as error:
            raise self.library.ConnectError(str(error), request=request) from error

    def close(self) -> None:
        """Close all connections."""
        for pool in (self._direct, *self._proxy_transports.values(), *self._connections.take_all()):
            pool.close()

    def _send(self, balancer: Balancer, exchange: Exchange, request: Any) -> Any:
        while True:
            with exchange as instance:
                pool = self._connections.of(balancer, instance.address, request.url.host)
                try:
                    response = pool.handle_request(self._rewrite_request(request, instance))
                    exchange.note_head(response.status_code)
                    if _has_small_body(response):
                        with closing(response.stream) as stream:
                            response.stream = self.library.ByteStream(b"".join(stream))
                except Exception as error:  # noqa: BLE001 - raised or retried
                    self._raise_unless_retried(exchange, request, error)
                    continue
                if not exchange.retry_status(response.status_code):
                    return response
                response.stream.close()


class AsyncTransport(_Transport):
    """The implementation of `AsyncTransport`."""

    def __init__(self, balancers: Balancers, **settings: Any) -> None:
        super().__init__(balancers, self.library.AsyncHTTPTransport, **settings)
        make = self._make
        self._connections = Connections(lambda: (make(), EventLoop()), _close_in_loop)
        self._slots = anyio.Semaphore(self._in_flight_max, fast_acquire=True)

    async def handle_async_request(self, request: Any) -> Any:
        """See `AsyncBaseTransport`."""
        try:
            balancer = self._balancer_for(request)
            if balancer is None:
                return await self._external_transport(request.url).handle_async_request(request)
            exchange = self._begin_exchange(balancer, request)
            while exchange.is_waiting:  # without a slot, which other services need
                await pause()
            with ExitStack() as slot:
                await self._acquire_slot(request)
                slot.callback(self._slots.release)
                response = await self._send(balancer, exchange, request)
                if isinstance(response.stream, self.library.ByteStream):
                    exchange.end()
                else:
                    body = _with_base(_Body, self.library.AsyncByteStream)
                    response.stream = body(
                        response.stream, exchange, self._is_failure, slot.pop_all()
                    )
                return response
        except NoInstance as error:
            raise self.library.ConnectError(str(error), request=request) from error

    async def aclose(self) -> None:
        """Close all connections."""
        own = (pool for pool, _ in self._connections.take_all())
        for pool in (self._direct, *self._proxy_transports.values(), *own):
            await pool.aclose()

    async def _acquire_slot(self, request: Any) -> None:
        with suppress(anyio.WouldBlock):
            return self._slots.acquire_nowait()
        with anyio.move_on_after(_pool_seconds(request)):
            return await self._slots.acquire()
        raise self._pool_timeout(request)

    async def _send(self, balancer: Balancer, exchange: Exchange, request: Any) -> Any:
        while True:
            async with exchange as instance:
                pool, _ = self._connections.of(balancer, instance.address, request.url.host)
                try:
                    response = await pool.handle_async_request(
                        self._rewrite_request(request, instance)
                    )
                    exchange.note_head(response.status_code)
                    if _has_small_body(response):
                        async with aclosing(response.stream) as stream:
                            chunks = [chunk async for chunk in stream]
                        response.stream = self.library.ByteStream(b"".join(chunks))
                except Exception as error:  # noqa: BLE001 - raised or retried
                    self._raise_unless_retried(exchange, request, error)
                    continue
                if not exchange.retry_status(response.status_code):
                    return response
                await response.aclose()


class _Body:
    """A body that the caller reads. Its end is the end of the attempt."""

    def __init__(
        self,
        stream: Any,
        exchange: Exchange,
        is_failure: Callable[[Exception], bool],
        slot: ExitStack,
    ) -> None:
        self._stream = stream
        self._exchange = exchange
        self._is_failure = is_failure
        self._slot = slot

    def __iter__(self) -> Iterator[bytes]:
        with self._recording_outcome():
            yield from self._stream

    async def __aiter__(self) -> AsyncIterator[bytes]:
        with self._recording_outcome():
            async for chunk in self._stream:
                yield chunk

    def close(self) -> None:
        with self._recording_outcome():
            self._stream.close()

    async def aclose(self) -> None:
        with self._recording_outcome():
            await self._stream.aclose()

    @contextmanager
    def _recording_outcome(self) -> Iterator[None]:
        try:
            yield
        except Exception as error:
            self._exchange.end(error if self._is_failure(error) else None)
            raise
        finally:
            self._exchange.end()  # also if the caller has read enough, or cancels
            self._slot.close()


@cache
def _with_base(body: type, base: type) -> Any:
    """Return a subclass of both, because a library accepts only streams of its own class."""
    return type(body.__name__, (body, base), {})


def _close_in_loop(entry: tuple[Any, EventLoop]) -> None:
    pool, loop = entry

    async def close() -> None:
        with suppress(Exception):  # there is no caller, and the instance has left
            await pool.aclose()

    loop.start_soon(close)


def _pool_seconds(request: Any) -> float | None:
    seconds: float | None = request.extensions.get("timeout", {}).get("pool")
    return seconds


def _has_request(error: Any) -> bool:
    """Return whether a client has raised the error, so that it comes from the caller's upload."""
    try:
        return error.request is not None
    except (AttributeError, RuntimeError):  # a transport does not set it
        return False


def _has_small_body(response: Any) -> bool:
    if response.status_code == 101:  # the caller takes over the connection
        return False
    length = response.headers.get("Content-Length", "")
    return bool(length.isdecimal()) and int(length) <= BUFFER_BYTES_MAX

"""A requests adapter for calling services: `session.mount("http://", Adapter(balancers))`."""

from __future__ import annotations

from collections.abc import Iterator
from contextvars import ContextVar
from functools import cache
from typing import Any, Final
from urllib.parse import urlsplit

import requests
from requests.adapters import HTTPAdapter
from requests.utils import select_proxy
from urllib3 import HTTPConnectionPool, PoolManager

from catalog_balancer.balancer import Balancer, describe
from catalog_balancer.discovery import Balancers
from catalog_balancer.http_rules import Connections, Exchange, is_environment_proxy
from catalog_balancer.pool import Endpoint, NoInstance

FAILURES: Final = (
    requests.ConnectionError,
    requests.Timeout,
    requests.exceptions.ChunkedEncodingError,
)

_unsent: ContextVar[bool] = ContextVar("unsent", default=False)
"""True until the present attempt has a connection. The errors of requests do not tell that: they
are the same for a failed handshake or tunnel, and name only the last of urllib3's own tries."""


class _SendTracking:
    """Makes a connection of urllib3 note when a request begins to be sent."""

    def putrequest(self: Any, *arguments: Any, **options: Any) -> None:
        if self.sock is None:
            self.connect()
        _unsent.set(False)
        super().putrequest(*arguments, **options)  # type: ignore[misc]


@cache
def _with_send_tracking(kind: type) -> type:
    return (
        kind if issubclass(kind, _SendTracking) else type(kind.__name__, (_SendTracking, kind), {})
    )


class _InstanceRequest(requests.PreparedRequest):
    """A request whose URL names an instance. `Host` and the name for TLS stay the service's."""

    def __init__(
        self, request: requests.PreparedRequest, balancer: Balancer, instance: Endpoint
    ) -> None:
        super().__init__()
        url = urlsplit(str(request.url))
        self.balancer = balancer
        self.address = instance.address
        self.service_host = url.hostname or ""
        self.method = request.method
        self.body = request.body
        self.url = url._replace(netloc=instance.address).geturl()
        self.headers = request.headers.copy()
        self.headers.setdefault("Host", url.netloc.rpartition("@")[2])


class _InstancePools:
    """The connections to one instance, in one pool for each set of TLS settings."""

    def __init__(self, settings: dict[str, Any]) -> None:
        self._manager = PoolManager(**settings)
        self._pools: set[HTTPConnectionPool] = set()

    def get(self, host: dict[str, Any], tls: dict[str, Any]) -> HTTPConnectionPool:
        pool = self._manager.connection_from_host(**host, pool_kwargs=tls)
        self._pools.add(pool)
        return pool

    def close(self) -> None:
        for pool in self._pools:
            pool.close()


class _StreamedResponse(requests.Response):
    """A response whose body the caller reads. The end of the body is the end of the attempt."""

    def __init__(self, response: requests.Response, exchange: Exchange) -> None:
        vars(self).update(vars(response))
        self._exchange = exchange

    def __reduce__(self) -> tuple[Any, ...]:
        return requests.Response, (), self.__getstate__()  # a copy has the whole body

    def iter_content(self, *arguments: Any, **options: Any) -> Iterator[Any]:
        return self._recording_outcome(super().iter_content(*arguments, **options))

    def close(self) -> None:
        super().close()
        self._exchange.end()

    def _recording_outcome(self, chunks: Iterator[Any]) -> Iterator[Any]:
        try:
            yield from chunks
        except FAILURES as error:
            self._exchange.end(error)
            raise
        self._exchange.end()


class Adapter(HTTPAdapter):
    """Routes `http://NAME/` to an instance of that service, and passes other requests through.

    Raises the usual requests errors, and `ConnectionError` if there is no instance. The `timeout`
    of a request applies to each attempt. Without one, a frozen instance blocks a request
    indefinitely.

    Args:
        balancers: the source of the instances.
        settings: passed to `HTTPAdapter`, such as `pool_maxsize`, which applies to each instance.

    """

    def __init__(self, balancers: Balancers, **settings: Any) -> None:
        super().__init__(**settings)
        self._balancers = balancers
        pool_settings = self.poolmanager.connection_pool_kw
        self._connections = Connections(lambda: _InstancePools(pool_settings), _InstancePools.close)

    def send(  # type: ignore[override] # sessions pass the other arguments by name
        self, request: requests.PreparedRequest, **options: Any
    ) -> requests.Response:
        """See `HTTPAdapter.send`."""
        outer = _unsent.set(False)  # the stream of another request may make this one
        try:
            balancer = self._balancers.for_host(urlsplit(str(request.url)).hostname or "")
            if balancer is None:
                return super().send(request, **options)
            proxy = select_proxy(str(request.url), options.get("proxies"))
            if proxy and is_environment_proxy(proxy):
                proxy = None
                request.headers.pop("Proxy-Authorization", None)  # a redirect adds its password
            options["proxies"] = {"all": proxy} if proxy else {}
            in_memory = isinstance(request.body, bytes | str | None)
            exchange = Exchange(
                balancer,
                str(request.method),
                request.headers,
                in_memory=in_memory,
                timeout=_read_seconds(options.get("timeout")),
            )
            while True:
                with exchange as instance:
                    redirected = _InstanceRequest(request, balancer, instance)
                    response = self._attempt(exchange, request, redirected, options)
                if response is not None:
                    return response
        except NoInstance as error:
            raise requests.ConnectionError(str(error), request=request) from error
        finally:
            _unsent.reset(outer)

    def close(self) -> None:
        """Close all connections."""
        super().close()
        for pools in self._connections.take_all():
            pools.close()

    def get_connection_with_tls_context(
        self, request: requests.PreparedRequest, verify: Any, proxies: Any = None, cert: Any = None
    ) -> Any:
        """See `HTTPAdapter`; each instance has its own pools."""
        pool: Any
        if proxies or not isinstance(request, _InstanceRequest):
            pool = super().get_connection_with_tls_context(request, verify, proxies, cert)
        else:
            own = self._connections.of(request.balancer, request.address, request.service_host)
            pool = own.get(*self.build_connection_pool_key_attributes(request, verify, cert))
        # Other hosts share the pool of a proxy.
        pool.ConnectionCls = _with_send_tracking(pool.ConnectionCls)
        _unsent.set(True)
        return pool

    def build_connection_pool_key_attributes(
        self, request: requests.PreparedRequest, verify: Any, cert: Any = None
    ) -> tuple[Any, Any]:
        """See `HTTPAdapter`; the certificate of an instance must have the name of its service."""
        host, pool = super().build_connection_pool_key_attributes(request, verify, cert)
        if isinstance(request, _InstanceRequest) and host["scheme"] == "https":
            return host, {**pool, "server_hostname": request.service_host}
        return host, pool

    def _attempt(
        self,
        exchange: Exchange,
        request: requests.PreparedRequest,
        redirected: _InstanceRequest,
        options: dict[str, Any],
    ) -> requests.Response | None:
        """Return the response, or `None` if another instance is to be tried."""
        _unsent.set(False)
        try:
            response = super().send(redirected, **options)
            exchange.note_head(response.status_code)
            if not options.get("stream"):
                _ = response.content  # a failure in the body belongs to this attempt
        except FAILURES as error:
            may_be_upload = type(error) is requests.ConnectionError
            if exchange.retry_error(error, sent=not _unsent.get(), may_be_upload=may_be_upload):
                return None
            raise type(error)(exchange.explain(), request=request) from error
        except requests.exceptions.RetryError as error:  # after a status that `max_retries` names
            if exchange.retry(describe(error), safe=exchange.is_repeatable):
                return None
            raise
        if exchange.retry_status(response.status_code):
            response.close()
            return None
        response.request = request  # for redirects and cookies
        response.url = str(request.url)
        if options.get("stream"):
            return _StreamedResponse(response, exchange)
        exchange.end()
        return response


__all__ = ["Adapter"]


def _read_seconds(timeout: Any) -> float | None:
    """Return the time for a response, from a number, a pair or a `Timeout` of urllib3."""
    seconds = timeout[1] if isinstance(timeout, tuple) else timeout
    return seconds if isinstance(seconds, int | float) else None

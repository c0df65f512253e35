"""An adapter with which requests calls services: `session.mount("http://", Adapter(balancers))`."""

from __future__ import annotations

from typing import Any, Final
from urllib.parse import urlsplit

import requests
from requests.adapters import HTTPAdapter
from urllib3.exceptions import ConnectTimeoutError, MaxRetryError

from catalog.balancer.balancer import Pick
from catalog.balancer.discovery import Balancers
from catalog.balancer.http_rules import UNAVAILABLE, is_idempotent, pick_for
from catalog.balancer.pool import Endpoint, NoInstance

FAILURES: Final = (
    requests.ConnectionError,
    requests.Timeout,
    requests.exceptions.ChunkedEncodingError,
)


class _ToInstance(requests.PreparedRequest):
    """A request whose URL names an instance. `Host` and the name for TLS stay the service's."""

    def __init__(self, request: requests.PreparedRequest, instance: Endpoint) -> None:
        super().__init__()
        url = urlsplit(str(request.url))
        self.service_host = url.hostname
        self.method, self.body = request.method, request.body
        self.url = url._replace(netloc=instance.address).geturl()
        self.headers = request.headers.copy()
        self.headers.setdefault("Host", url.netloc.rpartition("@")[2])


class Adapter(HTTPAdapter):
    """Sends requests for `http://NAME/` to an instance of that service, and others as usual.

    Errors are those of requests; `ConnectionError` if there is no instance. The `timeout` of a
    request applies to each attempt. Without one, a frozen instance blocks a request for ever.

    Args:
        balancers: the source of the instances.
        settings: for `HTTPAdapter`, such as `pool_maxsize`.

    """

    def __init__(self, balancers: Balancers, **settings: Any) -> None:
        super().__init__(**{"pool_connections": 256, **settings})  # one pool for each instance
        self._balancers = balancers

    def send(  # type: ignore[override] # sessions pass the other arguments by name
        self, request: requests.PreparedRequest, **options: Any
    ) -> requests.Response:
        """See `HTTPAdapter.send`."""
        try:
            balancer = self._balancers.for_host(urlsplit(str(request.url)).hostname or "")
            if balancer is None:
                return super().send(request, **options)
            pick = pick_for(balancer, request.headers)
            while True:
                with pick as instance:
                    response = self._attempt(pick, request, instance, {**options, "proxies": {}})
                if response is not None:
                    return response
        except NoInstance as error:
            raise requests.ConnectionError(str(error), request=request) from error

    def build_connection_pool_key_attributes(
        self, request: requests.PreparedRequest, verify: Any, cert: Any = None
    ) -> tuple[Any, Any]:
        """See `HTTPAdapter`; the certificate of an instance must have the name of its service."""
        host, pool = super().build_connection_pool_key_attributes(request, verify, cert)
        if isinstance(request, _ToInstance) and host["scheme"] == "https":
            return host, {**pool, "server_hostname": request.service_host}
        return host, pool

    def _attempt(
        self,
        pick: Pick,
        request: requests.PreparedRequest,
        instance: Endpoint,
        options: dict[str, Any],
    ) -> requests.Response | None:
        """Return the response, or `None` if another instance is to be tried."""
        in_memory = isinstance(request.body, bytes | str | None)
        repeatable = in_memory and is_idempotent(str(request.method), request.headers)
        try:
            response = super().send(_ToInstance(request, instance), **options)
            if not options.get("stream"):
                _ = response.content  # a failure in the body belongs to this attempt
        except FAILURES as error:
            if pick.retry(error, safe=repeatable or _was_not_sent(error)):
                return None
            raise type(error)(pick.explain(), request=request) from error
        except Exception:
            pick.abandon()
            raise
        status = response.status_code
        if status in UNAVAILABLE and pick.retry(f"status {status}", safe=repeatable):
            response.close()
            return None
        response.request, response.url = request, str(request.url)  # for redirects and cookies
        return response


def _was_not_sent(error: Exception) -> bool:
    """Return true if there was no connection; a refused one is a `ConnectTimeoutError` too."""
    cause = error.args[0] if error.args else None
    return isinstance(cause, MaxRetryError) and isinstance(cause.reason, ConnectTimeoutError)


__all__ = ["Adapter"]

"""Checks applied to each request before routing: `Host`, `Origin` and rate limits.

Any web page can make its visitor's browser send requests to `127.0.0.1:8500`. The browser then
names the page in `Origin`. A page can also point its own domain name at the agent's address (DNS
rebinding); then `Host` has that name. Both kinds of request are refused.
"""

from __future__ import annotations

import logging
import socket
from collections.abc import Awaitable
from fnmatch import fnmatchcase
from http import HTTPStatus
from math import inf
from typing import Final

import trio

from catalog.lowlevel import CALLER_ADDRESS, is_loopback
from catalog_agent.http.errors import HttpError
from catalog_agent.http.rate_limits import (
    HEARTBEATS,
    LockReserves,
    RateExceeded,
    RateLimit,
    Reserve,
)
from catalog_agent.http.responses import (
    ASGIApp,
    Message,
    Receive,
    Response,
    Scope,
    Send,
    error_response,
)
from catalog_agent.http.settings import HttpSettings
from quorumkit import plain_host

log = logging.getLogger("catalog")

READS: Final = {"GET", "HEAD", "OPTIONS"}
PRIVATE_NAMES: Final = ("*.localhost", "localhost.localdomain", "*.consul", "*.internal")
"""Names that cannot be registered in the public DNS."""
LOG_SECONDS: Final = 10.0
"""The shortest time between two warnings about refused requests."""


class Guard:
    """ASGI middleware that rejects cross-site requests and enforces rate limits."""

    def __init__(self, app: ASGIApp, settings: HttpSettings) -> None:
        self._app = app
        self._checks_all_addresses = bool(settings.allowed_hosts)
        names = (*PRIVATE_NAMES, socket.gethostname(), *settings.allowed_hosts)
        self._hosts = [name.lower() for name in names]
        self._origins = {origin.lower() for origin in settings.allowed_origins}
        self._reads = RateLimit(
            "read_rate", total=settings.read_rate, per_client=settings.read_rate_per_client
        )
        self._writes = RateLimit(
            "write_rate", total=settings.write_rate, per_client=settings.write_rate_per_client
        )
        rates = settings.read_rate, settings.read_rate_per_client
        self._has_limits = min(*rates, settings.write_rate, settings.write_rate_per_client) < inf
        self._reserves = LockReserves()
        self._logged_at = -inf

    def __call__(self, scope: Scope, receive: Receive, send: Send) -> Awaitable[None]:
        """Refuse a request, or pass it to the app."""
        if scope["type"] == "http":
            try:
                self._check(scope)
                if self._has_limits:
                    send = self._observing_send(scope, self._admit(scope), send)
            except HttpError as error:
                return self._refusal(error)(scope, receive, send)
        return self._app(scope, receive, send)

    def _check(self, scope: Scope) -> None:
        headers = dict(scope["headers"])
        host = headers.get(b"host", b"").decode("latin-1").lower()
        if not self._is_allowed_host(host) and self._checks_host(scope):
            raise HttpError(
                403,
                f"Host {host[:255]!r} is not a name of this agent: use the agent's IP address, or "
                f"add the name to allowed_hosts in [http_settings]",
            )
        origin = headers.get(b"origin", b"").decode("latin-1").lower()
        if origin and origin not in self._origins and origin.partition("://")[2] != host:
            raise HttpError(
                403,
                f"Origin {origin[:255]!r} may not use this agent: if you trust that site, add it "
                f"to allowed_origins in [http_settings]",
            )
        # Browsers send no `Origin` for images and scripts. Links to the agent's page are allowed.
        foreign = headers.get(b"sec-fetch-site") in (b"cross-site", b"same-site")
        if foreign and not origin and headers.get(b"sec-fetch-dest") != b"document":
            raise HttpError(403, "Pages of other sites may not embed responses of this agent")

    def _admit(self, scope: Scope) -> Reserve | None:
        """Count a request; return the reserve that lets it pass a limit, if it needs one."""
        client = CALLER_ADDRESS.get()
        now = trio.current_time()
        method = scope["method"]
        path = scope["path"]
        limit = self._reads if method in READS else self._writes
        try:
            limit.admit(client, now=now, urgent=path.startswith(HEARTBEATS))
        except RateExceeded:
            reserve = self._reserves.find(client, method, path, scope["query_string"])
            if reserve is None or not reserve.admits(now):
                raise
            return reserve
        return None

    def _observing_send(self, scope: Scope, reserve: Reserve | None, send: Send) -> Send:
        """Return a function that sends the response, and shows it to the reserves for locks."""
        client = CALLER_ADDRESS.get()
        status = 0

        async def noting(message: Message) -> None:
            nonlocal status
            status = message.get("status", status)
            body = message.get("body")
            if body is not None:
                if reserve is not None:
                    reserve.note_response(status, body)
                if (scope["method"], status) == ("PUT", HTTPStatus.OK) and body[:5] != b"false":
                    self._reserves.note_success(client, scope["path"], scope["query_string"])
            await send(message)

        return noting

    def _is_allowed_host(self, host: str) -> bool:
        """Return true for an IP address, a name without a domain, and an allowed name."""
        name = host.partition(":")[0].removesuffix(".")  # of an IPv6 address: a part without dots
        if "." not in name or name.replace(".", "").isdecimal():
            return True
        return any(fnmatchcase(name, pattern) for pattern in self._hosts)

    def _checks_host(self, scope: Scope) -> bool:
        """Return whether `Host` matters. With HTTPS, browsers compare it with the certificate."""
        if scope["server"] is None:  # a Unix socket
            return False
        local = is_loopback(plain_host(scope["server"][0]))
        return self._checks_all_addresses or (local and scope["scheme"] == "http")

    def _refusal(self, error: HttpError) -> Response:
        if trio.current_time() >= self._logged_at + LOG_SECONDS:
            self._logged_at = trio.current_time()
            log.warning("http: a request from %s was refused: %s", CALLER_ADDRESS.get(), error)
        response = error_response(error)
        if isinstance(error, RateExceeded):
            response.headers[b"retry-after"] = b"%d" % error.retry_after
        return response

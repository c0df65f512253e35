"""Rules shared by the HTTP client adapters."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from types import TracebackType
from typing import Final, Generic, TypeVar
from urllib.parse import urlsplit
from urllib.request import getproxies

from catalog_balancer.balancer import Balancer, Pick, describe
from catalog_balancer.outliers import Failure

T = TypeVar("T")

IDEMPOTENT: Final = frozenset({"GET", "HEAD", "OPTIONS", "TRACE", "PUT", "DELETE"})
"""RFC 9110, section 9.2.2."""
UNAVAILABLE: Final = frozenset({502, 503, 504})
"""The statuses after which another instance may give a better answer."""


class Exchange(Pick):
    """One HTTP request with its attempts. The last attempt lasts until its body is complete."""

    def __init__(
        self,
        balancer: Balancer,
        method: str,
        headers: Mapping[str, str | bytes],
        *,
        in_memory: bool,
        timeout: float | None,
    ) -> None:
        """Begin a request; `in_memory` is true if its body can be sent again.

        `timeout` is the time for which the caller would wait for a response, if it has a limit.
        """
        self._status = 0
        """The status of the response that the caller gets; 0 until there is one."""
        name = balancer.config.key_header
        super().__init__(balancer, (headers.get(name) or None) if name else None, timeout)
        self._in_memory = in_memory
        self.is_repeatable = in_memory and (method in IDEMPOTENT or "Idempotency-Key" in headers)

    @property
    def is_waiting(self) -> bool:
        """True while the service has no usable instance, and the request may still wait for one."""
        return not self._usable_count and time.monotonic() < self._deadline

    @property
    def may_repeat_at_same(self) -> bool:
        """True if the only instance may get the request once more after a broken connection."""
        has_attempt = len(self._earlier_attempts) < self._balancer.config.attempts_max
        return self.is_repeatable and has_attempt and self._usable_count == 1

    def retry_error(self, error: Exception, *, sent: bool, may_be_upload: bool = False) -> bool:
        """Record that the instance gave no response; return whether to try another one.

        `may_be_upload` is true if the library raises the same error when the caller's own stream
        fails. With such a body it counts like status 500, which never ejects an instance
        immediately.
        """
        is_unclear = may_be_upload and sent and not self._in_memory
        failure = describe(error) if is_unclear else error
        return self.retry(failure, safe=self.is_repeatable or not sent)

    def note_head(self, status: int) -> None:
        """Record the head of a response, before any of its body is read. It may decide a probe."""
        self._answered("" if status < 500 else f"status {status}")

    def retry_status(self, status: int) -> bool:
        """Return whether to try another instance. If not, call `end` when the body is complete."""
        if status in UNAVAILABLE and self.is_repeatable:
            return self.retry(f"status {status}", safe=True)
        self._status = status
        return False

    def end(self, error: BaseException | None = None) -> None:
        """Judge the instance by the status, or by an error in the body. Only one call counts."""
        if error is not None:
            self._finish(describe(error))
        elif self._status < 400:
            self._finish("")
        else:
            kind = Failure.CLIENT_ERROR if self._status < 500 else Failure.SERVER_ERROR
            self._finish(f"status {self._status}", kind)

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if isinstance(error, Exception):
            self.abandon()  # the adapter has recorded it already if the instance is to blame
        if error is not None or not self._status:
            super().__exit__(kind, error, traceback)

    def __del__(self) -> None:
        if self._status:  # the caller has dropped the response without closing it
            self.end()


class Connections(Generic[T]):
    """An adapter's connections by instance. They are closed when the instance has left and is idle.

    Each name has its own connections, because a TLS connection is verified for only one name.
    """

    def __init__(self, make: Callable[[], T], close: Callable[[T], None]) -> None:
        """Take the functions that make and close a pool. Any thread may call `close`."""
        self._make = make
        self._close = close
        self._pools: dict[tuple[Balancer, str], dict[str, T]] = {}

    def of(self, balancer: Balancer, address: str, host: str) -> T:
        """Return the pool for an instance with an attempt in flight, and the host of a URL."""
        by_host = self._pools.get((balancer, address))
        if by_host is None:
            balancer.add_connected(self)
            by_host = self._pools.setdefault((balancer, address), {})
        return by_host[host] if host in by_host else by_host.setdefault(host, self._make())

    def disconnect(self, balancer: Balancer, address: str) -> None:
        """See `Connected.disconnect`."""
        for pool in self._pools.pop((balancer, address), {}).values():
            self._close(pool)

    def take_all(self) -> list[T]:
        """Forget all pools, and return them for the caller to close."""
        pools, self._pools = self._pools, {}
        return [pool for by_host in list(pools.values()) for pool in list(by_host.values())]


def is_environment_proxy(proxy: str) -> bool:
    """Return whether the environment names this proxy, which is then meant for outside hosts."""

    def place(url: str) -> str:
        return urlsplit(url if "://" in url else f"//{url}").netloc.rpartition("@")[2].lower()

    named = {place(url) for scheme, url in getproxies().items() if scheme != "no"}
    return not named.isdisjoint({place(proxy), f"{place(proxy)}:80", f"{place(proxy)}:443"})

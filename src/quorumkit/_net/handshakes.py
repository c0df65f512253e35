"""Limits the number of unauthenticated connections without locking out legitimate peers."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import trio

HANDSHAKES_MAX = 256
"""The maximum number of unfinished handshakes at one port."""


class Handshakes:
    """The unfinished handshakes at one port.

    If a full port refused new connections, an unauthenticated peer could block it just by keeping
    connections open. So the oldest handshake of the host that has the most is evicted.
    """

    def __init__(self, count_max: int | None = None) -> None:
        self._count_max = count_max or HANDSHAKES_MAX
        self._by_host: dict[str, list[trio.CancelScope]] = {}

    def __len__(self) -> int:
        return sum(map(len, self._by_host.values()))

    @contextmanager
    def limited(self, host: str, seconds: float) -> Iterator[None]:
        """Run a handshake. Raise `trio.TooSlowError` if it times out or is evicted."""
        with trio.fail_after(seconds) as scope:
            self._by_host.setdefault(host, []).append(scope)
            if len(self) > self._count_max:
                self._evict_oldest()
            try:
                yield
            finally:
                self._forget(host, scope)

    def _evict_oldest(self) -> None:
        busiest = max(self._by_host, key=lambda host: len(self._by_host[host]))
        oldest = self._by_host[busiest][0]
        oldest.cancel()
        self._forget(busiest, oldest)

    def _forget(self, host: str, scope: trio.CancelScope) -> None:
        if scope in self._by_host.get(host, ()):
            self._by_host[host].remove(scope)
            if not self._by_host[host]:
                del self._by_host[host]

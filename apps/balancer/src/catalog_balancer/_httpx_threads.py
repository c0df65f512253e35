"""Keeps threads from closing each other's httpx connections.

httpcore 1.0.9 takes a connection that is idle and readable for one that the server has closed. It
tests the two conditions without a lock, so another thread can send a request in between. The
response then makes the socket readable, the pool closes it, and that request fails with "Bad file
descriptor". We would eject a healthy instance for it, and could not repeat a POST.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from math import inf
from typing import Any


class ExclusiveTransports:
    """The connections to one instance, each in a transport that serves one request at a time.

    It takes no lock, because the garbage collector may close a response at any point. A transport
    belongs to the thread that pops it from the deque.
    """

    def __init__(self, make: Callable[[], Any], limits: Any) -> None:
        """Take a function that makes an `HTTPTransport`, and the `Limits` for the idle ones."""
        self._make = make
        count = limits.max_keepalive_connections
        seconds = limits.keepalive_expiry
        self._idle_max = inf if count is None else count
        self._idle_seconds = inf if seconds is None else seconds
        self._open: set[Any] = set()
        self._idle: deque[tuple[float, Any]] = deque()
        """Pairs of an expiry time and a transport, with the most recently used one last."""

    def handle_request(self, request: Any) -> Any:
        """Send a request. Its transport becomes idle when the response's stream is closed."""
        with ExitStack() as cleanup:
            transport = self._acquire()
            cleanup.callback(self._release, transport)
            response = transport.handle_request(request)
            if not response.is_closed:  # a mocked one is, and nobody would close its stream
                cleanup.callback(response.stream.close)
                response.stream = _Stream(response.stream, cleanup.pop_all())
            return response

    def close(self) -> None:
        """Close all connections, including those in use."""
        for transport in self._open.copy():
            transport.close()

    def _acquire(self) -> Any:
        self._close_excess_idle()
        with suppress(IndexError):
            return self._idle.pop()[1]
        transport = self._make()
        self._open.add(transport)
        return transport

    def _release(self, transport: Any) -> None:
        self._idle.append((time.monotonic() + self._idle_seconds, transport))
        self._close_excess_idle()

    def _close_excess_idle(self) -> None:
        now = time.monotonic()
        with suppress(IndexError):  # none is idle any more
            while len(self._idle) > self._idle_max or self._idle[0][0] < now:
                _, spare = self._idle.popleft()
                self._open.remove(spare)
                spare.close()


class _Stream:
    """A response body that runs `cleanup` once: when reading stops, or when it is closed."""

    def __init__(self, stream: Any, cleanup: ExitStack) -> None:
        self._stream = stream
        self._cleanup = cleanup

    def __iter__(self) -> Iterator[bytes]:
        with self._cleanup:
            yield from self._stream

    def close(self) -> None:
        self._cleanup.close()

"""One HTTP/1.1 connection, whose task passes requests to an ASGI app in sequence.

Bytes are read only when they are needed, so a client cannot exhaust memory. A client that sends
nothing, or half a request, or that stops reading its response, is disconnected.
"""

from __future__ import annotations

import logging
import socket
import time
from collections.abc import Sequence
from contextlib import suppress
from email.utils import formatdate
from functools import lru_cache
from http import HTTPStatus
from math import inf
from typing import Final
from urllib.parse import unquote

import trio

from catalog.lowlevel import take_turn
from catalog_agent.http.bodies import ARRIVED
from catalog_agent.http.parser import Incoming, Parser
from catalog_agent.http.responses import WITHOUT_BODY, ASGIApp, Message, Scope, error_response

log = logging.getLogger("catalog")

IDLE_SECONDS: Final = 75.0
"""Time within which the headers of the next request must arrive."""
SEND_SECONDS_MAX: Final = 30.0
"""Time for which a response waits for room in the socket's buffer."""
RECEIVE_BYTES: Final = 64 * 1024
HEAD_RECEIVE_BYTES: Final = 4 * 1024
"""Bytes that are read beyond a body. Parsed requests take far more memory than their bytes."""
SEND_BYTES: Final = 512 * 1024
"""Bytes that are sent in one turn."""
COPY_BYTES_MAX: Final = 16 * 1024
"""A body up to this size is sent together with the head. Slow readers share a larger one."""
REST_BYTES_MAX: Final = 64 * 1024
REST_SECONDS: Final = 1.0
"""Limits for the rest of a body that the app did not read. Beyond them the connection ends."""

ASGI: Final = {"version": "3.0", "spec_version": "2.3"}
STATUS_LINES: Final = {
    status.value: f"HTTP/1.1 {status} {status.phrase}".encode() for status in HTTPStatus
}


class DirectStream(trio.abc.Stream):
    """A socket that takes turns, and that switches tasks only if it has to wait."""

    def __init__(self, stream: trio.SocketStream) -> None:
        """Take over the socket of a stream."""
        self.socket = socket.socket(fileno=stream.socket.detach())
        self.socket.setblocking(False)

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        """See `trio.abc.ReceiveStream`."""
        while True:
            await trio.lowlevel.wait_readable(self.socket)
            await take_turn()
            try:
                return self.socket.recv(max_bytes or RECEIVE_BYTES)
            except BlockingIOError:
                continue
            except OSError as error:
                raise trio.BrokenResourceError from error

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """See `trio.abc.SendStream`."""
        while data:
            try:
                sent = self.socket.send(data)
                data = b"" if sent == len(data) else memoryview(data)[sent:]
            except BlockingIOError:
                await self.wait_send_all_might_not_block()
            except OSError as error:
                raise trio.BrokenResourceError from error

    async def wait_send_all_might_not_block(self) -> None:
        """See `trio.abc.SendStream`; the stream breaks after `SEND_SECONDS_MAX`."""
        with trio.move_on_after(SEND_SECONDS_MAX) as waiting:
            await trio.lowlevel.wait_writable(self.socket)
        if waiting.cancelled_caught:
            log.info("http: a client does not read its response; its connection is closed")
            raise trio.BrokenResourceError
        await take_turn()

    async def aclose(self) -> None:
        """Close after the client has: unread bytes cause a reset, which can destroy a response."""
        with trio.move_on_after(REST_SECONDS), suppress(trio.BrokenResourceError, OSError):
            self.socket.shutdown(socket.SHUT_WR)
            while await self.receive_some():
                pass
        self.close()

    def close(self) -> None:
        """Close immediately."""
        if self.socket.fileno() >= 0:
            trio.lowlevel.notify_closing(self.socket)
            self.socket.close()


class Connection:
    """Serves a stream. `scope` has the ASGI keys `scheme`, `client` and `server`."""

    def __init__(self, app: ASGIApp, stream: trio.abc.Stream, scope: Scope) -> None:
        self._app = app
        self._stream = stream
        self._scope = {**scope, "type": "http", "asgi": ASGI, "root_path": ""}
        self._parser = Parser()
        self._cancel_scope = trio.CancelScope()
        self._idle_since = inf
        """The time since which the headers of a request are awaited."""
        self._begin_request(Incoming())

    def _begin_request(self, request: Incoming) -> None:
        self._request = request
        self._body_read = False
        self._head = b""
        """The status line and the headers, until they are sent with the body's first part."""
        self._started = self._chunked = self._finished = False

    async def run(self) -> None:
        """Respond to requests until the connection has to end."""
        parser = self._parser
        async with trio.open_nursery() as nursery:
            self._cancel_scope = nursery.cancel_scope
            nursery.start_soon(self._end_when_idle)
            while await self._next_request():
                try:
                    await self._app(self._scope_of(self._request), self._receive, self._send)
                except Exception:
                    log.exception("http: a request failed because of a bug")
                if not (self._finished and self._request.keep_alive):
                    break
            if parser.error is not None and not self._started:
                self._begin_request(Incoming(complete=True))
                await error_response(parser.error)(self._scope, self._receive, self._send)
            self._cancel_scope.cancel()

    async def _end_when_idle(self) -> None:
        """Enforce `IDLE_SECONDS`. A deadline for each request would take a tenth of its time."""
        while trio.current_time() < self._idle_since + IDLE_SECONDS:
            since = min(self._idle_since, trio.current_time())
            await trio.sleep_until(since + IDLE_SECONDS)
        self._cancel_scope.cancel()

    async def _next_request(self) -> bool:
        """Wait for the headers of a request; return false if none will come."""
        requests = self._parser.requests
        if requests:
            await take_turn()
        else:
            self._started = False
            self._idle_since = trio.current_time()
            while not requests:
                if not await self._read():
                    return False
            self._idle_since = inf
        self._begin_request(requests.popleft())
        return True

    def _scope_of(self, request: Incoming) -> Scope:
        path, _, query = request.target.partition(b"?")
        return {
            **self._scope,
            "http_version": request.version,
            "method": request.method,
            "path": unquote(path.decode()),
            "raw_path": path,
            "query_string": query,
            "headers": request.headers,
            ARRIVED: request.complete,
        }

    async def _read(self) -> bool:
        """Parse more bytes; return false if there will be none."""
        if self._parser.error is not None:
            return False
        try:
            size = min(self._parser.missing_bytes + HEAD_RECEIVE_BYTES, RECEIVE_BYTES)
            data = await self._stream.receive_some(size)
        except trio.BrokenResourceError:
            return False
        self._parser.feed(bytes(data))
        return bool(data)

    async def _receive(self) -> Message:
        """Return the next part of the body. After the last one, wait until the client is gone."""
        request = self._request
        parser = self._parser
        if self._body_read:
            while not parser.requests and parser.error is None:
                if not await self._read():
                    return {"type": "http.disconnect"}
            await trio.sleep_forever()  # the client has sent more, which waits for this response
        if request.expects_continue and not self._started:
            request.expects_continue = False
            await self._write(STATUS_LINES[100] + b"\r\n\r\n")
        while not request.body and not request.complete:
            if not await self._read():
                self._finished = True
                request.keep_alive = False
                return {"type": "http.disconnect"}
        body = b"".join(request.body)
        self._body_read = request.complete
        request.body.clear()
        return {"type": "http.request", "body": body, "more_body": not request.complete}

    async def _send(self, message: Message) -> None:
        """Send a part of the response."""
        if self._finished:
            return
        if message["type"] == "http.response.start":
            await self._start_response(message["status"], message.get("headers", ()))
            return
        head, self._head = self._head, b""
        body = message.get("body", b"")
        more = message.get("more_body", False)
        if self._request.method == "HEAD":
            body = b""
        elif self._chunked:
            body = b"%x\r\n%b\r\n" % (len(body), body) if body else b""
            body += b"" if more else b"0\r\n\r\n"
        if len(body) <= COPY_BYTES_MAX:
            await self._write(head + body)
        else:
            await self._write(head)
            for start in range(0, len(body), SEND_BYTES):
                await take_turn()
                await self._write(memoryview(body)[start : start + SEND_BYTES])
        self._finished = not more
        if more:
            await trio.lowlevel.checkpoint()

    async def _skip_body(self) -> None:
        """Drop the rest of a short body, so that the connection can be used again."""
        request = self._request
        size = 0
        with trio.move_on_after(REST_SECONDS):
            while not request.complete and size <= REST_BYTES_MAX and await self._read():
                size += sum(map(len, request.body))
                request.body.clear()

    async def _start_response(self, status: int, headers: Sequence[tuple[bytes, bytes]]) -> None:
        """Make the head of the response. That of a stream is sent at once: its body may be late."""
        request = self._request
        streamed = b"content-length" not in dict(headers) and status not in WITHOUT_BODY
        # A stream or a blocking query has a second task that reads, to notice a disconnect.
        if not (
            request.complete or streamed or request.expects_continue or request.method == "GET"
        ):
            await self._skip_body()
        line = STATUS_LINES.get(status) or b"HTTP/1.1 %d " % status
        lines = [line, *map(b": ".join, headers), _date(int(time.time()))]
        if streamed and request.version == "1.1":
            self._chunked = True
            lines.append(b"transfer-encoding: chunked")
        if not (request.keep_alive and request.complete):
            request.keep_alive = False
            lines.append(b"connection: close")
        head = b"\r\n".join(lines)
        if not head.count(b"\n") == head.count(b"\r") == len(lines) - 1:
            raise ValueError("a header of the response contains a line break")
        self._started = True
        if streamed:
            await self._write(head + b"\r\n\r\n")
        else:
            self._head = head + b"\r\n\r\n"

    async def _write(self, data: bytes | memoryview) -> None:
        try:
            await self._stream.send_all(data)
        except trio.BrokenResourceError:
            self._cancel_scope.cancel()
            await trio.lowlevel.checkpoint()


@lru_cache(maxsize=1)
def _date(second: int) -> bytes:
    return b"date: " + formatdate(second, usegmt=True).encode()

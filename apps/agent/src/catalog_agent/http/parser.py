"""Parses a connection's bytes into requests, using httptools (llhttp)."""

from __future__ import annotations

from collections import deque
from typing import Final

import httptools
from attrs import define, field

from catalog_agent.http.errors import HttpError

HEADER_BYTES_MAX: Final = 32 * 1024
"""Size of a request line with its headers: room for a long filter."""
HEADERS_MAX: Final = 200
"""The number of headers in a request."""


@define
class Incoming:
    """A request, as far as it has arrived."""

    method: str = ""
    """Empty until all headers have arrived."""
    target: bytes = b""
    version: str = ""
    headers: list[tuple[bytes, bytes]] = field(factory=list)
    body: list[bytes] = field(factory=list)
    """The parts that nobody has read yet."""
    complete: bool = False
    keep_alive: bool = False
    expects_continue: bool = False
    """True while the client waits for status 100 before it sends the body."""


class Parser:
    """Collects requests. httptools calls the methods `on_...`."""

    def __init__(self) -> None:
        self.requests: deque[Incoming] = deque()
        """The requests whose headers have arrived."""
        self.error: HttpError | None = None
        """The reason why no more requests follow these."""
        self.missing_bytes = 0
        """The rest of the current body, if its length was announced."""
        self._parser = httptools.HttpRequestParser(self)
        self._request = Incoming()
        self._head_bytes = 0
        self._buffered_bytes = 0
        """Bytes since the last progress; httptools holds an unfinished header without a limit."""

    def feed(self, data: bytes) -> None:
        """Parse the next bytes of the connection."""
        self._buffered_bytes += len(data)
        while data:
            try:
                self._parser.feed_data(data)
                break
            except httptools.HttpParserUpgrade as upgrade:
                data = self._without_upgrade() + data[upgrade.args[0] :]
            except httptools.HttpParserError as error:
                self.error = self.error or _invalid(str(error))
                return
        if self._buffered_bytes > HEADER_BYTES_MAX:
            self.error = _too_large()

    def _without_upgrade(self) -> bytes:
        """Return the last request's head for a new parser, as this one has skipped the body."""
        request = self.requests.pop()
        self._parser = httptools.HttpRequestParser(self)
        line = b"%b %b HTTP/%b" % (
            request.method.encode(),
            request.target,
            request.version.encode(),
        )
        headers = [b"%b: %b" % header for header in request.headers if header[0] != b"upgrade"]
        return b"\r\n".join((line, *headers, b"\r\n"))

    def on_message_begin(self) -> None:
        """Start a request."""
        self._request = Incoming()
        self._head_bytes = 0

    def on_url(self, part: bytes) -> None:
        """Receive a chunk of the request target."""
        self._request.target += part

    def on_header(self, name: bytes, value: bytes) -> None:
        """Take a header, but no trailer."""
        if not self._request.method:
            self._request.headers.append((name.lower(), value.rstrip()))
            self._head_bytes += len(name) + len(value) + len(b": \r\n")
            if len(self._request.headers) > HEADERS_MAX:
                self.error = HttpError(431, f"The request has more than {HEADERS_MAX} headers")
                raise self.error

    def on_headers_complete(self) -> None:
        """Accept the request, or stop the parser."""
        request = self._request
        parser = self._parser
        request.method = parser.get_method().decode()
        request.version = parser.get_http_version()
        request.keep_alive = request.version == "1.1" and parser.should_keep_alive()
        self.error = self._check(request)
        if self.error is not None:
            raise self.error
        self.requests.append(request)
        self._buffered_bytes = 0

    def _check(self, request: Incoming) -> HttpError | None:
        """Return what is wrong with a request that llhttp accepts (RFC 9112, sections 3 and 6)."""
        if self._head_bytes + len(request.target) > HEADER_BYTES_MAX:
            return _too_large()
        if request.version not in ("1.0", "1.1") or request.method == "CONNECT":
            return _invalid("this server speaks HTTP/1.0 and HTTP/1.1, and is no proxy")
        if not request.target.isascii():
            return _invalid("the URL must be percent-encoded")
        hosts = 0
        for name, value in request.headers:
            if name == b"host":
                hosts += 1
            elif name == b"content-length":
                self.missing_bytes = int(value)
            elif name == b"expect":
                request.expects_continue = (
                    value.lower() == b"100-continue" and request.version == "1.1"
                )
            elif name == b"transfer-encoding" and value.lower() != b"chunked":
                return _invalid("the only supported Transfer-Encoding is chunked")
        if hosts > 1 or (not hosts and request.version == "1.1"):
            return _invalid("it needs exactly one Host header")
        if not request.target.startswith((b"/", b"*")):
            url = httptools.parse_url(request.target)
            request.target = (url.path or b"/") + b"?" + (url.query or b"")
        return None

    def on_body(self, part: bytes) -> None:
        """Receive a chunk of the body."""
        self._request.body.append(part)
        self.missing_bytes = max(0, self.missing_bytes - len(part))
        self._buffered_bytes = 0

    def on_message_complete(self) -> None:
        """Mark the request as complete."""
        self._request.complete = True
        self._buffered_bytes = 0


def _invalid(why: str) -> HttpError:
    return HttpError(400, f"Invalid HTTP request: {why}")


def _too_large() -> HttpError:
    text = f"The URL and the headers are larger than {HEADER_BYTES_MAX} bytes"
    return HttpError(431, text)

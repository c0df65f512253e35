"""Serves one server's health checks and metrics over HTTP, without a web framework.

Each connection carries one request, of which only the request line is parsed. All endpoints are
read-only.
"""

from __future__ import annotations

import json
from contextlib import suppress
from http import HTTPStatus
from typing import Final, NamedTuple

import attrs
import trio

from quorum._server.server import Server
from quorum.health import check
from quorumkit._net.handshakes import Handshakes
from quorumkit._net.listeners import open_tcp_listeners, peer_host

REQUEST_BYTES_MAX: Final = 16 << 10
REQUEST_SECONDS: Final = 5.0
CONNECTIONS_MAX: Final = 64
"""Further connections are closed at once, so that they cannot use up the server's files."""


async def serve_monitoring(
    server: Server,
    bind: tuple[str, int],
    *,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Serve `/health/live`, `/health/ready` and `/metrics` on this host and port, until cancelled.

    Start it with `nursery.start`, which raises `OSError` if the port is in use.
    """
    listeners = await open_tcp_listeners(bind)
    task_status.started()
    await trio.serve_listeners(Monitoring(server).answer, listeners)


class _Response(NamedTuple):
    status: HTTPStatus
    body: bytes
    content_type: str = "text/plain; charset=utf-8"


class Monitoring:
    """Serves `/health/live`, `/health/ready` and `/metrics`."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._connections = Handshakes(CONNECTIONS_MAX)

    async def answer(self, stream: trio.SocketStream) -> None:
        """Answer the request on a new connection."""
        with (
            suppress(trio.TooSlowError, trio.BrokenResourceError),
            self._connections.limited(peer_host(stream), REQUEST_SECONDS),
        ):
            request = b""
            while b"\r\n\r\n" not in request:
                received = await stream.receive_some(REQUEST_BYTES_MAX)
                request += received
                if not received or len(request) > REQUEST_BYTES_MAX:
                    return
            await stream.send_all(self._respond(request))

    def _respond(self, request: bytes) -> bytes:
        method, _, rest = request.partition(b" ")
        status, body, content_type = self._page(rest.partition(b" ")[0].partition(b"?")[0])
        head = (
            f"HTTP/1.1 {status.value} {status.phrase}\r\nContent-Type: {content_type}\r\n"
            f"Content-Length: {len(body)}\r\nConnection: close\r\n\r\n"
        )
        return head.encode() + (b"" if method == b"HEAD" else body)

    def _page(self, path: bytes) -> _Response:
        match path:
            case b"/health/live":
                return _Response(HTTPStatus.OK, b"ok\n")
            case b"/health/ready":
                readiness = check(self._server.statistics())
                status = HTTPStatus.OK if readiness.ready else HTTPStatus.SERVICE_UNAVAILABLE
                body = json.dumps(attrs.asdict(readiness), separators=(",", ":")).encode()
                return _Response(status, body, "application/json")
            case b"/metrics":
                return self._metrics()
            case _:
                return _Response(HTTPStatus.NOT_FOUND, b"try /health/ready or /metrics\n")

    def _metrics(self) -> _Response:
        try:
            from prometheus_client import REGISTRY, generate_latest  # noqa: PLC0415 - an extra

            from quorum.metrics import exported  # noqa: PLC0415 - as above
        except ImportError:
            advice = b"metrics need an extra on this server: pip install 'quorumkit[metrics]'\n"
            return _Response(HTTPStatus.NOT_IMPLEMENTED, advice)
        with exported(self._server, REGISTRY):
            return _Response(HTTPStatus.OK, generate_latest(), "text/plain; version=0.0.4")

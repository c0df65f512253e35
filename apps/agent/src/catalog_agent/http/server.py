"""The HTTP server: ports, TLS, and limits on the number of connections.

Connections over the limit receive status 429.

Shutdown is immediate and closes all connections, even those with blocking queries.
"""

from __future__ import annotations

import logging
import ssl
from collections import Counter
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import Final

import trio

from catalog import StartError
from catalog.lowlevel import CALLER_ADDRESS, parse_address
from catalog_agent.addresses import UNIX
from catalog_agent.http.connection import Connection, DirectStream
from catalog_agent.http.guard import Guard
from catalog_agent.http.responses import ASGIApp
from catalog_agent.http.settings import HttpSettings
from catalog_agent.http.unix_socket import open_unix_listener
from quorumkit import Address, Certificates, format_address, open_tcp_listeners, plain_host

log = logging.getLogger("catalog")

HANDSHAKE_SECONDS_MAX: Final = 10.0
HTTPS: Final = "https://"
LOCAL: Final = "unix"
"""Stands for all clients that use a Unix socket."""
REFUSAL_SECONDS: Final = 1.0
REFUSAL_TEXT: Final = (
    b"Your IP is issuing too many concurrent connections, please rate limit your calls\n"
)
REFUSAL: Final = (
    b"HTTP/1.1 429 Too Many Requests\r\ncontent-type: text/plain\r\nconnection: close\r\n"
    b"content-length: %d\r\n\r\n" % len(REFUSAL_TEXT)
) + REFUSAL_TEXT


class HttpServer:
    """Serves connections, and counts them by client."""

    def __init__(self, app: ASGIApp, settings: HttpSettings) -> None:
        self._settings = settings
        self._app = Guard(app, settings)
        self._clients: Counter[str] = Counter()
        self._connections = 0

    async def serve(self, stream: trio.SocketStream, *, tls: Certificates | None) -> None:
        """Serve one connection; with certificates it uses HTTPS."""
        try:
            peer = stream.socket.getpeername()
        except OSError:
            return  # the client has disconnected already
        client = plain_host(peer[0]) if isinstance(peer, tuple) else LOCAL
        limits = self._settings
        if self._connections >= limits.connections_max or (
            client != LOCAL and self._clients[client] >= limits.connections_per_client_max
        ):
            if tls is None:  # a handshake only to refuse would cost too much
                await _refuse(stream)
            return
        CALLER_ADDRESS.set(client)
        self._clients[client] += 1
        self._connections += 1
        scope = {
            "scheme": "http" if tls is None else "https",
            "client": None if client == LOCAL else peer[:2],
            "server": None if client == LOCAL else stream.socket.getsockname()[:2],
        }
        direct = DirectStream(stream)
        try:
            ready = direct if tls is None else await _accept_tls(direct, tls)
            await Connection(self._app, ready, scope).run()
            await direct.aclose()
        except (trio.BrokenResourceError, trio.TooSlowError) as error:
            # Load balancers open and close connections all the time, to check the port.
            closed = isinstance(error.__cause__, ssl.SSLEOFError | ConnectionError)
            level = logging.DEBUG if closed else logging.INFO
            why = error.__cause__ or "too slow"
            log.log(level, "https: the handshake with %s failed: %s", client, why)
        except Exception:  # one connection must not end the others
            log.exception("http: a connection failed because of a bug")
        finally:
            self._connections -= 1
            self._clients[client] -= 1
            if not self._clients[client]:
                del self._clients[client]
            direct.close()


async def _accept_tls(stream: trio.abc.Stream, tls: Certificates) -> trio.abc.Stream:
    secure = trio.SSLStream(stream, tls.server_context(), server_side=True, https_compatible=True)
    with trio.fail_after(HANDSHAKE_SECONDS_MAX):
        await secure.do_handshake()
    return secure


async def _refuse(stream: trio.SocketStream) -> None:
    with trio.move_on_after(REFUSAL_SECONDS):
        try:
            await stream.send_all(REFUSAL)
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            return
    await trio.aclose_forcefully(stream)


async def serve_http(
    app: ASGIApp,
    bind: str,
    *more: str,
    settings: HttpSettings | None = None,
    task_status: trio.TaskStatus[Address] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Serve an app until cancelled.

    Args:
        app: see `build_app`.
        bind: `host:port`, `https://host:port`, or `unix:///path/to/socket`.
        more: additional addresses. The limits apply to all addresses together.
        settings: limits, certificates, and the permissions of a socket.
        task_status: is started with the first address: host and port, or a socket's path and 0.

    Raises:
        StartError: an address cannot be listened on, or the certificates cannot be used.

    """
    settings = settings or HttpSettings()
    server = HttpServer(app, settings)
    async with AsyncExitStack() as stack:
        ports = [
            (_certificates(address, settings), await _listen(address, settings, stack))
            for address in (bind, *more)
        ]
        async with trio.open_nursery() as nursery:
            for tls, listeners in ports:
                nursery.start_soon(trio.serve_listeners, partial(server.serve, tls=tls), listeners)
                host, port = _address_of(listeners)
                where = format_address((host, port)) if port else UNIX + host
                log.info("%s listens on %s", "http" if tls is None else "https", where)
            task_status.started(_address_of(ports[0][1]))


def _certificates(bind: str, settings: HttpSettings) -> Certificates | None:
    """Return the certificates for an address; `None`: it does not use TLS."""
    if not bind.startswith(HTTPS):
        return None
    if settings.tls_cert is None or settings.tls_key is None:
        raise StartError("https needs tls_cert and tls_key in [http_settings]")
    files = (settings.tls_cert, settings.tls_key, settings.tls_client_ca)
    warn = partial(log.warning, "https keeps its old certificate; the new files are invalid: %s")
    try:
        return Certificates(*files, oldest=ssl.TLSVersion.TLSv1_2, on_error=warn)
    except (OSError, ValueError) as error:
        names = ", ".join(str(file) for file in files if file)
        raise StartError(f"https cannot use the files {names}: {error}") from error


async def _listen(
    bind: str, settings: HttpSettings, stack: AsyncExitStack
) -> list[trio.SocketListener]:
    try:
        if bind.startswith(UNIX):
            path = Path(bind.removeprefix(UNIX))
            return [stack.enter_context(open_unix_listener(path, settings))]
        listeners = await open_tcp_listeners(parse_address(bind.removeprefix(HTTPS), what="http"))
    except (OSError, LookupError) as error:
        raise StartError(f"http cannot listen on {bind}: {error}") from error
    return [await stack.enter_async_context(listener) for listener in listeners]


def _address_of(listeners: list[trio.SocketListener]) -> Address:
    name = listeners[0].socket.getsockname()
    return (name[0], name[1]) if isinstance(name, tuple) else (str(name), 0)

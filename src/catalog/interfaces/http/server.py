"""The HTTP server: Hypercorn's connections on trio, with limits on their number and their time.

One connection too many gets status 429. A client that sends nothing, or half a request, or that
stops reading its response, is disconnected.

Stopping is immediate: all connections are closed, also those of blocking queries.
"""

from __future__ import annotations

import logging
import ssl
from collections import Counter
from contextlib import AsyncExitStack
from functools import partial
from math import inf
from pathlib import Path
from typing import Final

import trio
from hypercorn.app_wrappers import ASGIWrapper
from hypercorn.config import Config
from hypercorn.events import Closed, Event, RawData, Updated
from hypercorn.trio.tcp_server import TCPServer
from hypercorn.trio.worker_context import WorkerContext
from hypercorn.typing import ConnectionState
from starlette.applications import Starlette

from catalog import CALLER_ADDRESS
from catalog.config import UNIX
from catalog.config.addresses import parse_address
from catalog.errors import StartError
from catalog.interfaces.http.guard import Guard
from catalog.interfaces.http.settings import HttpSettings
from catalog.interfaces.http.unix_socket import open_unix_listener
from quorumkit.addresses import Address, format_address
from quorumkit.certificates import Certificates
from quorumkit.listeners import open_tcp_listeners, plain_host

log = logging.getLogger("catalog")

HEADER_BYTES_MAX: Final = 32 * 1024
"""Size of a request line with its headers: room for a long filter."""
IDLE_SECONDS: Final = 75.0
"""Time after which a connection without a request is closed."""
SEND_BYTES: Final = 64 * 1024
SEND_SECONDS_MAX: Final = 30.0
"""Time that a client may take to read `SEND_BYTES` of a response."""
HANDSHAKE_SECONDS_MAX: Final = 10.0
HTTPS: Final = "https://"
LOCAL: Final = "unix"
"""Stands for all clients that use a Unix socket."""
SIZED: Final = b"\r\ncontent-length: "
REFUSAL_SECONDS: Final = 1.0
REFUSAL_TEXT: Final = (
    b"Your IP is issuing too many concurrent connections, please rate limit your calls\n"
)
REFUSAL: Final = (
    b"HTTP/1.1 429 Too Many Requests\r\ncontent-type: text/plain\r\nconnection: close\r\n"
    b"content-length: %d\r\n\r\n" % len(REFUSAL_TEXT)
) + REFUSAL_TEXT


class Connection(TCPServer):
    """One connection, with less work for each request than Hypercorn's own class.

    Headers and body of a response are sent together. The idle time is a deadline that moves, and
    not a new task for every request. A connection that the client closed ends at once.
    """

    _head = b""
    """The headers of a response with a known length: its body follows immediately."""
    _idle: trio.CancelScope

    async def protocol_send(self, event: Event) -> None:
        """See `TCPServer`."""
        match event:
            case RawData(data):
                if not self._head and data.startswith(b"HTTP/1.1 ") and SIZED in data:
                    self._head = data
                    return
                whole, self._head = self._head + data, b""
                if whole:
                    await self._send(whole)
            case Updated(idle):
                self._idle.deadline = trio.current_time() + IDLE_SECONDS if idle else inf
            case _:
                await super().protocol_send(event)

    async def _send(self, data: bytes) -> None:
        """Send data, and close the connection if the client does not read it."""
        async with self.send_lock:
            try:
                for start in range(0, len(data), SEND_BYTES):
                    with trio.fail_after(SEND_SECONDS_MAX):
                        await self.stream.send_all(data[start : start + SEND_BYTES])
            except trio.TooSlowError:
                log.info("http: a client does not read its response; its connection is closed")
                await trio.aclose_forcefully(self.stream)
            except (trio.BrokenResourceError, trio.ClosedResourceError):
                pass
            else:
                return
        await self.protocol.handle(Closed())

    async def _idle_timeout(self) -> None:
        with trio.CancelScope(deadline=trio.current_time() + IDLE_SECONDS) as self._idle:
            await trio.sleep_forever()
        with trio.CancelScope(shield=True):
            await self._initiate_server_close()

    async def _read_data(self) -> None:
        await super()._read_data()
        await self.idle_task.stop()


class HttpServer:
    """Serves connections, and counts them by client."""

    def __init__(self, app: Starlette, settings: HttpSettings) -> None:
        self._settings = settings
        self._app = ASGIWrapper(Guard(app, settings))  # type: ignore[arg-type]
        self._config = Config()
        self._config.errorlog = log
        self._config.h11_max_incomplete_size = HEADER_BYTES_MAX
        self._config.include_server_header = False
        self._context = WorkerContext(None)
        self._clients: Counter[str] = Counter()
        self._streams: set[trio.SocketStream] = set()

    async def serve(self, stream: trio.SocketStream, *, tls: Certificates | None) -> None:
        """Serve one connection; with certificates it uses HTTPS."""
        try:
            peer = stream.socket.getpeername()
        except OSError:
            return  # the client has disconnected already
        client = plain_host(peer[0]) if isinstance(peer, tuple) else LOCAL
        limits = self._settings
        if len(self._streams) >= limits.connections_max or (
            client != LOCAL and self._clients[client] >= limits.connections_per_client_max
        ):
            if tls is None:  # a handshake only to refuse would cost too much
                await _refuse(stream)
            return
        CALLER_ADDRESS.set(client)
        self._clients[client] += 1
        self._streams.add(stream)
        try:
            ready = stream if tls is None else await _secured(stream, tls)
            state = ConnectionState({})
            await Connection(self._app, self._config, self._context, state, ready).run()  # type: ignore[arg-type]
        except (trio.BrokenResourceError, trio.TooSlowError) as error:
            # Load balancers open and close connections all the time, to check the port.
            closed = isinstance(error.__cause__, ssl.SSLEOFError | ConnectionError)
            level, why = logging.DEBUG if closed else logging.INFO, error.__cause__ or "too slow"
            log.log(level, "https: the handshake with %s failed: %s", client, why)
        except Exception:  # one connection must not end the others
            log.exception("http: a connection failed because of a bug")
        finally:
            self._streams.discard(stream)
            self._clients[client] -= 1
            if not self._clients[client]:
                del self._clients[client]
            await trio.aclose_forcefully(stream)

    def close(self) -> None:
        """Close all connections, whatever they are doing."""
        for stream in tuple(self._streams):
            stream.socket.close()


async def _secured(stream: trio.SocketStream, tls: Certificates) -> trio.abc.Stream:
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
    app: Starlette,
    bind: str,
    *more: str,
    settings: HttpSettings | None = None,
    task_status: trio.TaskStatus[Address] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Serve an app until cancelled.

    Args:
        app: see `build_app`.
        bind: `host:port`, `https://host:port`, or `unix:///path/to/socket`.
        more: further addresses. The limits apply to all addresses together.
        settings: limits, certificates, and the permissions of a socket.
        task_status: is started with the first address: host and port, or a socket's path and 0.

    Raises:
        StartError: an address cannot be listened on, or the certificates cannot be used.

    """
    settings = settings or HttpSettings()
    server = HttpServer(app, settings)
    async with AsyncExitStack() as stack:
        ports = [
            (_certificates(one, settings), await _listen(one, settings, stack))
            for one in (bind, *more)
        ]
        async with trio.open_nursery() as nursery:
            for tls, listeners in ports:
                nursery.start_soon(trio.serve_listeners, partial(server.serve, tls=tls), listeners)
                host, port = _address_of(listeners)
                where = format_address((host, port)) if port else UNIX + host
                log.info("%s listens on %s", "http" if tls is None else "https", where)
            task_status.started(_address_of(ports[0][1]))
            try:
                await trio.sleep_forever()
            finally:
                server.close()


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
    return [await stack.enter_async_context(one) for one in listeners]


def _address_of(listeners: list[trio.SocketListener]) -> Address:
    name = listeners[0].socket.getsockname()
    return (name[0], name[1]) if isinstance(name, tuple) else (str(name), 0)

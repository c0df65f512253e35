"""Registers an ASGI application while it runs: `app = Registered(app, Service("web", port=80))`.

ASGI tells an application about the shutdown only after the server has closed its port. Consumers
must stop calling before that, so this module takes over SIGTERM from the server. It deregisters the
service, closes each connection after its next response, stops accepting connections, and then
passes the signal on. The server then closes connections that look idle, so no client must be about
to reuse one.
"""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import threading
from collections.abc import Awaitable, Callable, MutableMapping
from contextlib import ExitStack, suppress
from functools import partial
from itertools import count
from logging import WARNING
from types import FrameType
from typing import Any, Final, TypeAlias

import sniffio
import trio
from attrs import evolve

import catalog
from catalog_balancer.connection import AgentAccess, Background, EventLoop
from catalog_balancer.log import log_event
from quorum import Tls
from quorumkit import is_this_machine, parse_address

Message: TypeAlias = MutableMapping[str, Any]
Receive: TypeAlias = Callable[[], Awaitable[Message]]
Send: TypeAlias = Callable[[Message], Awaitable[None]]
Application: TypeAlias = Callable[[Message, Receive, Send], Awaitable[None]]

TTL_SECONDS: Final = 10.0
REMOVE_SECONDS: Final = 60.0
"""An instance without heartbeats becomes critical after the first time, and is removed after the
second one."""
SETTLE_SECONDS: Final = 0.5
"""The time in which the connections that were accepted last deliver their requests."""
OVERLAP_SECONDS: Final = 5.0
"""The time for which the registration with an old token stays beside that with the new one."""
PORT_POLL_SECONDS: Final = 0.05
PORT_POLLS_SILENT: Final = 100
"""After this many attempts a closed port is logged: its number is probably wrong."""


class Registered:
    """Wraps an ASGI application and keeps it registered from startup to shutdown.

    The instance is registered as soon as its port accepts connections, even if the agent starts
    later. A server's workers share the registration until the last one exits. The server must
    support the lifespan protocol, but `app` need not.

    Args:
        app: the application.
        service: its name and port. The default ID is `NAME-PORT`, or `NAME-ADDRESS-PORT` if it has
            an address. A TTL check is added if it has none. All TTL checks receive heartbeats as
            long as the application's event loop runs.
        agent: `host:port` of this machine's agent, or if the service has an `address`, of the
            servers. The connection arguments have the same defaults as in `Balancers`.
        secret: the cluster's secret; by default `$QUORUM_SECRET` or the contents of
            `$QUORUM_SECRET_FILE`.
        tls: the certificates for TLS to the agent.
        token: an access token.
        drain: how many seconds to keep accepting requests after SIGTERM and deregistration, so that
            consumers have time to notice. SIGINT cuts this short.

    Raises:
        ValueError: the service has no port, or `drain` is negative.

    """

    def __init__(
        self,
        app: Any,
        service: catalog.Service,
        *,
        agent: str | None = None,
        secret: str | None = None,
        tls: Tls | None = None,
        token: str | None = None,
        drain: float = 1.0,
    ) -> None:
        if not service.port:
            raise ValueError(f"service {service.name!r} needs the port at which the server listens")
        if not drain >= 0:
            raise ValueError(f"drain must be 0 or more seconds, not {drain}")
        if service.id == service.name:
            parts = (service.name, service.address, str(service.port))
            service = evolve(service, id="-".join(filter(None, parts)))
        if not any(isinstance(check, catalog.TtlCheck) for check in service.checks):
            check = catalog.TtlCheck(
                TTL_SECONDS, status=catalog.Status.PASSING, deregister_critical_after=REMOVE_SECONDS
            )
            service = evolve(service, checks=[*service.checks, check])
        self.app: Application = app
        self.service = service
        self._access = AgentAccess(agent, tls, token, secret)
        if not service.address:  # it gets the first agent's, so the others are of no use
            self._access.address = self._access.address.partition(",")[0]
        self._drain = drain
        self._expects_lifespan = True
        self._registration: _Registration | None = None

    async def __call__(self, scope: Message, receive: Receive, send: Send) -> None:
        """See the ASGI specification."""
        if self._expects_lifespan and scope["type"] != "lifespan":
            text = (
                "service %(service)r is not registered, because the server does not use the "
                "lifespan protocol of ASGI: switch that on, and wrap the outermost application"
            )
            log_event(WARNING, "no_lifespan", text, service=self.service.name)
        self._expects_lifespan = False
        if scope["type"] == "lifespan":
            await self._run_lifespan(scope, receive, send)
        elif scope["type"] == "http" and scope.get("http_version") == "1.1":
            await self.app(scope, receive, partial(self._send_response, send))
        else:
            await self.app(scope, receive, send)

    async def _send_response(self, send: Send, message: Message) -> None:
        """After SIGTERM, tell each client not to use its connection again."""
        is_leaving = self._registration is not None and self._registration.is_leaving
        if is_leaving and message["type"] == "http.response.start":
            kept = [
                header
                for header in message.get("headers", ())
                if header[0].lower() != b"connection"
            ]
            message = {**message, "headers": [*kept, (b"connection", b"close")]}
        await send(message)

    async def _run_lifespan(self, scope: Message, receive: Receive, send: Send) -> None:
        registration: _Registration | None = None
        received = answered = is_ending = False

        async def receive_noting() -> Message:
            nonlocal received, is_ending
            received = True
            message = await receive()
            is_ending = message["type"] == "lifespan.shutdown"
            if is_ending and registration is not None:
                registration.stop()
            return message

        async def send_noting(message: Message) -> None:
            nonlocal registration, answered, is_ending
            if not message["type"].startswith("lifespan."):
                raise RuntimeError("the application does not support the lifespan protocol")
            answered, is_ending = True, message["type"] != "lifespan.startup.complete"
            if not is_ending:
                registration = _Registration(self.service, self._access, self._drain)
                self._registration = registration
            await send(message)

        try:
            try:
                await self.app(scope, receive_noting, send_noting)
            except Exception:  # by the specification, an early error means "not supported"
                if answered:
                    raise
                if received:  # the server would have logged it
                    text = "the application runs without its startup"
                    log_event(WARNING, "startup_skipped", text, exc_info=True)
            if not answered:
                if not received:
                    await receive()
                await send_noting({"type": "lifespan.startup.complete"})
            if not is_ending:  # the server also runs an application that has nothing to shut down
                await receive_noting()
                await send({"type": "lifespan.shutdown.complete"})
        finally:
            if registration is not None:
                registration.stop()


class _Registration:
    """One process's hold on the registration."""

    def __init__(self, service: catalog.Service, access: AgentAccess, drain: float) -> None:
        self._service, self._access, self._drain = service, access, drain
        self.is_leaving = False
        """True after the first SIGTERM."""
        self._has_left = False
        self._loop, self._listeners = EventLoop(), _Listeners(service.port)
        self._serve_scope = trio.CancelScope()
        self._background = Background(f"catalog registration of {service.name}", self._run)
        self._process, self._wakeups = os.getpid(), _SignalWakeupFilter()
        self._server_handler = signal.getsignal(signal.SIGTERM)
        in_main_thread = threading.current_thread() is threading.main_thread()
        if in_main_thread and self._server_handler is not None:
            signal.signal(signal.SIGTERM, self._on_sigterm)
            self._wakeups.divert()
            if self._server_handler is signal.SIG_DFL:
                text = (
                    "requests to service %(service)r may fail when it stops, because the server "
                    "does not handle SIGTERM in this process: run Hypercorn with asyncio and "
                    "`--workers 0`"
                )
                log_event(WARNING, "no_sigterm", text, service=service.name)

    def stop(self) -> None:
        """Deregister, if that has not happened yet."""
        self._background.stop()
        self._listeners.stop_watching()
        self._give_back_sigterm()
        self._wakeups.close()

    def _on_sigterm(self, _number: int, _frame: FrameType | None) -> None:
        """Begin to leave. A worker may get the signal with its group, and from its master too."""
        if self._has_left or os.getpid() != self._process:  # a `fork` inherits the handler
            self._give_back_sigterm()
            signal.raise_signal(signal.SIGTERM)
        elif not self.is_leaving:
            self.is_leaving = True
            self._background.call_soon(self._serve_scope.cancel)

    def _give_back_sigterm(self) -> None:
        if signal.getsignal(signal.SIGTERM) == self._on_sigterm:
            signal.signal(signal.SIGTERM, self._server_handler)
        if os.getpid() == self._process:  # or the signal of a child would stop its parent
            self._wakeups.give_back()

    async def _run(self) -> None:
        with self._serve_scope:
            await self._access.keep_connected(
                self._keep_registered, lambda _: None, overlap=OVERLAP_SECONDS
            )
        await trio.sleep(self._drain)
        self._loop.call_soon(self._listeners.close)
        await trio.sleep(SETTLE_SECONDS)
        self._has_left = True
        os.kill(os.getpid(), signal.SIGTERM)

    async def _keep_registered(self, client: catalog.Catalog) -> None:
        service = self._service
        await _wait_listening(service.address or await self._agent_host(client), service.port)
        await self._wait_for_application()
        ttls = [check.ttl for check in service.checks if isinstance(check, catalog.TtlCheck)]
        async with client.registered(service):
            while True:  # after `NotRegistered` the caller starts again
                with suppress(catalog.Unavailable, catalog.Indeterminate):  # the agent restarts
                    await client.heartbeat(service.id)
                await trio.sleep(min(ttls) / 3)
                await self._wait_for_application()

    async def _agent_host(self, client: catalog.Catalog) -> str:
        """Return the host of a service without an address, but never that of a remote server."""
        info = await client.info()
        host, port = parse_address(info["address"])
        given_host, given_port = parse_address(self._access.address)
        is_local = is_this_machine(host) or (given_port == port and is_this_machine(given_host))
        if info["agent"] == "server" and not is_local:
            text = (
                "service %(service)r is not registered, because it has no address, and would be "
                "listed at that of the server on %(host)s: give it an `address`, or connect to an "
                "agent on this machine"
            )
            log_event(WARNING, "no_address", text, service=self._service.name, host=host)
            await trio.sleep_forever()
        return host

    async def _wait_for_application(self) -> None:
        """Wait until the application's event loop has run a callback; a frozen one never does."""
        answered, own_loop = trio.Event(), EventLoop()
        self._loop.call_soon(partial(own_loop.call_soon, answered.set))
        await answered.wait()


class _SignalWakeupFilter:
    """Keeps SIGTERM from a server that uses `add_signal_handler` of asyncio, as Hypercorn does.

    Such a loop needs no handler: it reads the number of each signal from the descriptor of
    `signal.set_wakeup_fd`. So this class sets another one, and passes on all other numbers.
    """

    def __init__(self) -> None:
        self._original = self._own = -1
        self._resources = ExitStack()

    def divert(self) -> None:
        """Begin to filter; call it in the main thread."""
        if os.name != "posix" or sniffio.current_async_library() != "asyncio":
            return
        reader, writer = map(self._resources.enter_context, socket.socketpair())
        reader.setblocking(False)
        writer.setblocking(False)
        loop = asyncio.get_running_loop()
        loop.add_reader(reader, self._forward_signals, reader)
        self._resources.callback(loop.remove_reader, reader)
        self._own = writer.fileno()
        self._original = signal.set_wakeup_fd(self._own)

    def _forward_signals(self, reader: socket.socket) -> None:
        with suppress(BlockingIOError):
            numbers = reader.recv(4096).replace(bytes([signal.SIGTERM]), b"")
            if numbers and self._original != -1:
                os.write(self._original, numbers)

    def give_back(self) -> None:
        """Let the loop see all signals again; a signal handler may call it."""
        own, self._own = self._own, -1
        if own != -1 and (present := signal.set_wakeup_fd(self._original)) != own:
            signal.set_wakeup_fd(present)  # the program has set another one meanwhile

    def close(self) -> None:
        self._resources.close()


class _Listeners:
    """The asyncio servers that listen at a port in this process; all of them if none does.

    The latter is the case behind a proxy, and in a container whose port is mapped to another one.

    Workers share their listening socket, so one that leaves gets new connections until it closes
    its copy. ASGI has no way to do that. But servers open their port only after the startup, so
    this class sees it by wrapping `create_server` of the running loop.
    """

    def __init__(self, port: int) -> None:
        self._port = port
        self._at_port: list[asyncio.Server] = []
        self._others: list[asyncio.Server] = []
        self._patch = ExitStack()
        if sniffio.current_async_library() == "asyncio":
            loop = asyncio.get_running_loop()
            with suppress(AttributeError):  # a loop that is written in C may refuse it
                self._watch(loop)

    def _watch(self, loop: Any) -> None:
        original = loop.create_server

        async def create_server(*arguments: Any, **options: Any) -> Any:
            server = await original(*arguments, **options)
            is_at_port = any(sock.getsockname()[1:2] == (self._port,) for sock in server.sockets)
            self._others = [
                other for other in self._others if other.sockets
            ]  # those are not closed
            (self._at_port if is_at_port else self._others).append(server)
            return server

        loop.create_server = create_server
        self._patch.callback(setattr, loop, "create_server", original)

    def stop_watching(self) -> None:
        self._patch.close()

    def close(self) -> None:
        """Stop accepting connections; call it in the loop."""
        for server in self._at_port or self._others:
            loop = server.get_loop()
            # asyncio drops a connection that is accepted in the step in which its server closes.
            if isinstance(loop, asyncio.SelectorEventLoop):
                for sock in server.sockets or ():
                    loop.remove_reader(sock.fileno())
            loop.call_soon(server.close)


async def _wait_listening(host: str, port: int) -> None:
    """Wait until the port accepts connections. Servers open it only after the startup."""
    for polls in count(1):
        if polls == PORT_POLLS_SILENT:
            text = (
                "not registered yet: nothing listens at %(host)s, port %(port)s. Let the server "
                "listen there, or give the service the address and the port at which consumers "
                "reach it"
            )
            log_event(WARNING, "not_listening", text, host=host, port=port)
        with suppress(OSError), trio.move_on_after(1.0):
            await (await trio.open_tcp_stream(host, port)).aclose()
            return
        await trio.sleep(PORT_POLL_SECONDS)

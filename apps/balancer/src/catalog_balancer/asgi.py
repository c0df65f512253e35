"""Registers an ASGI application while it can serve.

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
from catalog_balancer.health import HealthCheck
from catalog_balancer.log import log_event
from quorum import Tls
from quorumkit import background_tasks, first_error, is_this_machine, parse_address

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
PORT_CHECK_SECONDS: Final = 1.0
"""The time between two checks that a registered instance's port is still open."""
CONNECT_SECONDS: Final = 1.0
"""The timeout for a connection to the instance's own port."""


class Registered:
    """ASGI middleware that keeps an application registered while its server accepts connections.

        app.add_middleware(Registered, service=Service("web", port=8000))  # FastAPI, Starlette
        app = Registered(app, Service("web", port=8000))  # any other application

    The instance is registered as soon as its port accepts connections, even if the agent starts
    later. A server's workers share the registration until the last one exits or closes its port.
    The server must support the lifespan protocol, but `app` need not. Invalid connection settings,
    such as a missing token file, fail the server's startup.

    Args:
        app: the application.
        service: its name and port. The default ID is `NAME-PORT`, or `NAME-ADDRESS-PORT` if it has
            an address. A TTL check is added if it has none. All TTL checks receive heartbeats as
            long as the application's event loop runs.
        healthy: a function without arguments, which is called before each heartbeat. A false
            result, an exception, or no result within a third of the TTL makes the instance
            critical, with the reason as the check's output. An async function runs in the
            application's event loop, and any other in a thread. If workers disagree, the latest
            heartbeat decides, so the status alternates.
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
        healthy: Callable[[], object] | None = None,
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
        if healthy is not None:
            service = _starting_as_critical(service)
        self.app: Application = app
        self.service = service
        self._read_access = partial(AgentAccess, agent, tls, token, secret)
        self._healthy = healthy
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
        if self._registration is not None:
            self._registration.keep_sigterm()
        if scope["type"] == "lifespan":
            await self._start(scope, receive, send)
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

    async def _start(self, scope: Message, receive: Receive, send: Send) -> None:
        """Run the lifespan, or fail the startup if the connection's settings are invalid.

        `__init__` cannot report that. Starlette calls it in the lifespan, and a server takes an
        exception there for a lack of support, and continues.
        """
        try:
            access = self._read_access()
        except catalog.ConfigError as error:
            await receive()
            text = f"service {self.service.name!r} cannot be registered: {error}"
            await send({"type": "lifespan.startup.failed", "message": text})
            return
        if not self.service.address:  # it gets the first agent's, so the others are of no use
            access.address = access.address.partition(",")[0]
        await self._run_lifespan(access, scope, receive, send)

    async def _run_lifespan(
        self, access: AgentAccess, scope: Message, receive: Receive, send: Send
    ) -> None:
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
            answered = True
            is_ending = message["type"] != "lifespan.startup.complete"
            if not is_ending:
                registration = _Registration(self.service, access, self._healthy, self._drain)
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

    def __init__(
        self,
        service: catalog.Service,
        access: AgentAccess,
        healthy: Callable[[], object] | None,
        drain: float,
    ) -> None:
        self._service = service
        self._access = access
        self._drain = drain
        self.is_leaving = False
        """True after the first SIGTERM."""
        self._has_left = False
        self._expects_sigterm = False
        """True while SIGTERM would start the drain, as far as is known."""
        self._loop = EventLoop()
        self._listeners = _Listeners(service.port)
        self._health = None if healthy is None else HealthCheck(service.name, healthy, self._loop)
        self._serve_scope = trio.CancelScope()
        self._process = os.getpid()
        self._wakeups = _SignalWakeupFilter()
        self._server_handler = signal.getsignal(signal.SIGTERM)
        self._background = Background(f"catalog registration of {service.name}", self._run)
        self._take_sigterm()

    def stop(self) -> None:
        """Deregister, if that has not happened yet."""
        self._background.stop()
        self._listeners.stop_watching()
        self._give_back_sigterm()
        self._wakeups.close()

    def keep_sigterm(self) -> None:
        """Renew the diversion of SIGTERM, or warn that it is lost. Call it in the server's loop."""
        if not self._expects_sigterm:
            return
        owner = getattr(signal.getsignal(signal.SIGTERM), "__self__", None)
        if owner is self:
            self._wakeups.renew()
        elif not isinstance(owner, _Registration):  # which would pass the signal on
            self._warn_of_no_drain(
                "the program has replaced the handler of SIGTERM: set yours during the startup"
            )

    def _take_sigterm(self) -> None:
        if threading.current_thread() is not threading.main_thread():
            self._warn_of_no_drain(
                "only the main thread can handle SIGTERM: run the server in the main thread"
            )
            return
        if self._server_handler is not None:  # a handler in C could not be restored
            signal.signal(signal.SIGTERM, self._on_sigterm)
            self._wakeups.divert()
            self._expects_sigterm = True
        if not callable(self._server_handler):
            self._warn_of_no_drain(
                "the server does not handle SIGTERM in this process: use uvicorn, gunicorn or "
                "granian, or run Hypercorn with asyncio and `--workers 0`"
            )

    def _warn_of_no_drain(self, reason: str) -> None:
        self._expects_sigterm = False
        text = "requests to service %(service)r may fail when it stops, because %(reason)s"
        log_event(WARNING, "no_sigterm", text, service=self._service.name, reason=reason)

    def _on_sigterm(self, _number: int, _frame: FrameType | None) -> None:
        """Begin to leave. A worker may get the signal with its group, and from its master too."""
        if self._has_left or os.getpid() != self._process:  # a `fork` inherits the handler
            self._give_back_sigterm()
            signal.raise_signal(signal.SIGTERM)
        elif not self.is_leaving:
            self.is_leaving = True
            self._background.call_soon(self._serve_scope.cancel)

    def _give_back_sigterm(self) -> None:
        self._expects_sigterm = False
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
        host = self._service.address or await self._agent_host(client)
        while not self._listeners.are_closed:
            await _wait_listening(host, self._service.port)
            async with background_tasks() as nursery:
                nursery.start_soon(self._send_heartbeats, client)
                await self._wait_closed(host)

    async def _send_heartbeats(self, client: catalog.Catalog) -> None:
        service = self._service
        ttls = [check.ttl for check in service.checks if isinstance(check, catalog.TtlCheck)]
        interval = min(ttls) / 3
        problem = await self._ask_application(interval)
        async with client.registered(service):
            while True:  # after `NotRegistered`, `keep_connected` starts again
                status = catalog.Status.CRITICAL if problem else catalog.Status.PASSING
                with suppress(catalog.Unavailable, catalog.Indeterminate):  # the agent restarts
                    await client.heartbeat(service.id, status, problem)
                await trio.sleep(interval)
                problem = await self._ask_application(interval)
                has_recovered = status is catalog.Status.CRITICAL and not problem
                if has_recovered:
                    await self._register_again(client, interval)

    async def _register_again(self, client: catalog.Catalog, timeout: float) -> None:
        """Restore this worker's hold, in case the agent has removed the critical instance.

        Only one worker learns of a removal, because it registers the instance again at once. The
        instance would then leave the list together with that worker.
        """
        with trio.move_on_after(timeout), suppress(catalog.Unavailable, catalog.Indeterminate):
            await client.register(self._service)

    async def _wait_closed(self, host: str) -> None:
        """Wait until the server closes its port. Open streams can delay its shutdown for hours."""
        while not self._listeners.are_closed:
            await trio.sleep(PORT_CHECK_SECONDS)
            if not self._listeners.servers and await _is_refused(host, self._service.port):
                return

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

    async def _ask_application(self, timeout: float) -> str:
        """Return why the application is unhealthy, or an empty string.

        First wait until its event loop has run a callback, which a frozen one never does.
        """
        answered = trio.Event()
        own_loop = EventLoop()
        self._loop.call_soon(self.keep_sigterm)  # for an instance that gets no requests
        self._loop.call_soon(partial(own_loop.call_soon, answered.set))
        await answered.wait()
        return "" if self._health is None else await self._health.problem(timeout)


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
        self.renew()

    def renew(self) -> None:
        """A loop sets its descriptor again in `add_signal_handler`, and uvloop in each run."""
        in_main_thread = threading.current_thread() is threading.main_thread()
        if in_main_thread and self._own != -1:
            present = signal.set_wakeup_fd(self._own)
            if present != self._own:
                self._original = present

    def _forward_signals(self, reader: socket.socket) -> None:
        with suppress(BlockingIOError):
            numbers = reader.recv(4096).replace(bytes([signal.SIGTERM]), b"")
            if numbers and self._original != -1:
                os.write(self._original, numbers)

    def give_back(self) -> None:
        """Let the loop see all signals again; a signal handler may call it."""
        if self._own != -1:
            self.renew()
            self._own = -1
            signal.set_wakeup_fd(self._original)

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

    @property
    def servers(self) -> list[asyncio.Server]:
        """Empty if the server does not listen through asyncio, as with granian or trio."""
        return self._at_port or self._others

    @property
    def are_closed(self) -> bool:
        """True once all of them have stopped accepting connections. Any thread may read it."""
        servers = self.servers
        return bool(servers) and not any(server.is_serving() for server in servers)

    def stop_watching(self) -> None:
        self._patch.close()

    def close(self) -> None:
        """Stop accepting connections; call it in the loop."""
        for server in self.servers:
            loop = server.get_loop()
            # asyncio drops a connection that is accepted in the step in which its server closes.
            if isinstance(loop, asyncio.SelectorEventLoop):
                for sock in server.sockets or ():
                    loop.remove_reader(sock.fileno())
            loop.call_soon(server.close)


def _starting_as_critical(service: catalog.Service) -> catalog.Service:
    """Return the service with TTL checks that are critical until their first heartbeat."""
    checks = [
        evolve(check, status=catalog.Status.CRITICAL)
        if isinstance(check, catalog.TtlCheck)
        else check
        for check in service.checks
    ]
    return evolve(service, checks=checks)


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
        with suppress(OSError), trio.move_on_after(CONNECT_SECONDS):
            await (await trio.open_tcp_stream(host, port)).aclose()
            return
        await trio.sleep(PORT_POLL_SECONDS)


async def _is_refused(host: str, port: int) -> bool:
    """Return whether the port is closed. A timeout or another error may only be due to overload."""
    try:
        with trio.move_on_after(CONNECT_SECONDS):
            await (await trio.open_tcp_stream(host, port)).aclose()
    except OSError as error:  # its cause has the error of each address of the host
        return isinstance(first_error(error.__cause__ or error), ConnectionRefusedError)
    return False

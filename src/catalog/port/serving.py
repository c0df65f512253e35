"""The answering end of requests between agents.

Invalid input only harms its own connection: it is closed, and the log says why. Each request
that has to wait gets a task of its own, and its answer leaves when it is ready, so that it
delays no other request. The number of connections is limited, in all and from one host, and so is
the number of requests on each. Requests that may wait have a limit of their own: each costs a
little memory and no work, and a client agent forwards those of all its users by one connection.
Requests for another data centre, which may be out of reach, count as such.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from functools import lru_cache, partial
from logging import DEBUG, ERROR, INFO, WARNING
from typing import Any, Protocol

import trio
from attrs import evolve

from catalog.config.tls import (
    AGENT_ROLES,
    AnyTrust,
    Stream,
    check_names,
    check_role,
)
from catalog.errors import Overloaded, ProtocolError
from catalog.log import log_event
from catalog.port.channel import FAULTS, FrameStream
from catalog.rpc.codec import Packed, loads
from catalog.port.errors import fault_of
from catalog.port.frames import (
    CALL_BYTES_MAX,
    MAGIC,
    STILL_RECEIVING,
    VERSIONS,
    Cancel,
    Failure,
    Frame,
    Hello,
    Partial,
    Ping,
    RequestFrame,
    Result,
)
from catalog.port.identity import ClusterIdentity
from catalog.rpc.request import CALLER_ADDRESS, Request, Streaming
from catalog.unchecked import evolve_unchecked
from catalog.rpc.workers import Workers
from quorumkit.certificates import begins_with_tls, start_tls
from quorumkit.errors import first_error
from quorumkit.handshakes import Handshakes
from quorumkit.listeners import peer_host
from quorumkit.outage import Outage
from quorumkit.secret import HOW_TO_GIVE
from quorumkit.system import keep_alive

CONNECTIONS_MAX = 2048
PER_HOST_MAX = 100
"""Connections from one host, as in Consul."""
CALLS_MAX = 512
"""Active requests on one connection that do not wait; further ones fail with `Overloaded`."""
WAITING_MAX = 16_384
"""Active requests on one connection that may wait for a change."""
WAITING_TOTAL_MAX = 131_072
"""The same for all connections together: about 1.3 GB, at 10 kB each."""
GREETING_SECONDS_MAX = 5.0
IDLE_SECONDS_MAX = 300.0
"""A connection that is idle for this time is closed."""
CACHED_REQUESTS_MAX = 2048
CACHED_BYTES_MAX = 128
"""Heartbeats and lookups repeat, so requests up to this size are decoded and validated once."""
TLS_REQUIRED = (
    f"the agent requires TLS: give its secret ({HOW_TO_GIVE}). If it has certificate files, "
    "give the command --config, or --tls-ca, --tls-cert and --tls-key; "
    "give connect(), Balancers or Registered trust=Trust(ca, cert, key)"
)
HELLO_BYTES_MAX = 1024
"""Size of the handshake of a caller that should use TLS and does not."""


class Dispatch(Protocol):
    """A function that answers the requests of others."""

    async def __call__(self, request: Request[Any], /, *, no_forward: bool) -> Any:
        """Return the result; with `no_forward` fail instead of forwarding the request."""


class _GaveUp(ConnectionError):
    """The caller has closed the connection early, which says nothing about its settings."""

    def __init__(self) -> None:
        super().__init__("it ended before its handshake")


class Serving:
    """Serves connections from agents and clients."""

    def __init__(
        self,
        *,
        cluster: str,
        name: str,
        datacenter: str = "",
        identity: ClusterIdentity | None = None,
        trust: AnyTrust | None = None,
        claims: Callable[[Hello], Sequence[str]] | None = None,
        per_host_max: int = PER_HOST_MAX,
    ) -> None:
        self._hello = Hello(VERSIONS, cluster, name)
        self._identity = identity or ClusterIdentity()
        self._datacenter = datacenter
        self._trust = trust
        self._claims = claims
        """Returns the names that a caller's certificate must have; raises `ProtocolError` if this
        caller is not accepted at all. `None`: callers need a role in this data centre."""
        self._per_host_max = per_host_max
        self._handshakes, self._refusals = Handshakes(), Outage()
        self._hosts: Counter[str] = Counter()
        self._waiting = trio.CapacityLimiter(WAITING_TOTAL_MAX)

    @property
    def connections(self) -> int:
        """The number of open connections."""
        return self._hosts.total()

    @property
    def waiting(self) -> int:
        """The number of active requests that may wait for a change."""
        return self._waiting.borrowed_tokens

    async def run(
        self,
        listener: trio.abc.Listener[trio.SocketStream],
        answer: Dispatch,
        kinds: Iterable[type[Request[Any]]],
    ) -> None:
        """Accept connections, and answer their requests of these types, until cancelled."""
        await trio.serve_listeners(partial(self.serve, answer, Decoder(kinds)), [listener])

    async def serve(self, answer: Dispatch, decoder: Decoder, stream: trio.SocketStream) -> None:
        """Serve one connection until it ends."""
        host = peer_host(stream)
        CALLER_ADDRESS.set(host)
        try:
            keep_alive(stream)
            with self._handshakes.limited(host, GREETING_SECONDS_MAX):
                channel, secure, caller = await self._greet(stream)
            if refusal := self._refusal(host):
                text = "%(node)s: %(reason)s; one more was refused"
                log_event(WARNING, "caller_refused", text, node=self._hello.name, reason=refusal)
                return
            checked = partial(_answer_by_role, answer, secure)
            await self._serve_calls(host, channel, caller, checked, decoder)
        except* FAULTS as group:
            self._log_closed(host, first_error(group))

    async def _serve_calls(
        self, host: str, channel: FrameStream, caller: Hello, answer: Dispatch, decoder: Decoder
    ) -> None:
        if caller.name:
            self._identity.follow(caller.cluster_id)
        greeting = Greeting(channel, self._hello, self._identity)
        greeting.send()
        self._hosts[host] += 1
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(channel.write)
                if not caller.name:  # an agent also asks strangers, and must not take their ID
                    nursery.start_soon(greeting.send_when_known)
                Calls(
                    channel,
                    greeting,
                    decoder,
                    answer,
                    nursery,
                    waiting=self._waiting,
                    datacenter=self._datacenter,
                ).start()
        finally:
            self._hosts[host] -= 1
            self._hosts += Counter()  # removes hosts without connections

    def _log_closed(self, host: str, error: Exception) -> None:
        """Warn of each reason only now and then, because a refused caller keeps coming back."""
        why, level = str(error) or "too slow", DEBUG
        is_notable = isinstance(error, ProtocolError | _GaveUp)
        if is_notable and self._refusals.failed(why, trio.current_time()):
            level = INFO if isinstance(error, _GaveUp) else WARNING
        text = "%(node)s: a connection from %(host)s was closed: %(reason)s"
        log_event(level, "caller_closed", text, node=self._hello.name, host=host, reason=why)

    def _refusal(self, host: str) -> str:
        """Return the reason to refuse another connection from a host; empty: accept it."""
        if self.connections >= CONNECTIONS_MAX:
            return f"{CONNECTIONS_MAX} connections"
        if self._hosts[host] >= self._per_host_max:
            return f"{self._per_host_max} connections from {host} (`connections_per_host_max`)"
        return ""

    async def _greet(self, raw: trio.SocketStream) -> tuple[FrameStream, Stream, Hello]:
        magic = bytearray()
        while len(magic) < len(MAGIC):
            chunk = await raw.receive_some(len(MAGIC) - len(magic))
            if not chunk:
                raise _GaveUp
            magic += chunk
        stream = await self._secured(raw)
        channel = FrameStream(stream, frame_bytes_max=CALL_BYTES_MAX)
        frames = await channel.receive()
        match frames:
            case [Hello() as hello] if magic == MAGIC:
                pass
            case []:
                raise _GaveUp
            case _:
                raise ProtocolError("its handshake is invalid")
        try:
            self._check(hello, stream)
        except ProtocolError as error:
            channel.put(Failure(0, "bad-request", str(error)))
            await channel.flush()
            raise
        return channel, stream, hello

    def _check(self, hello: Hello, stream: Stream) -> None:
        """Raise `ProtocolError` unless the caller is accepted."""
        self._hello.agree(hello)
        if hello.cluster not in ("", self._hello.cluster):
            raise ProtocolError(
                f"agent {self._hello.name!r} belongs to cluster {self._hello.cluster!r}; "
                f"the caller asks for cluster {hello.cluster[:64]!r}"
            )
        if self._claims is not None:
            check_names(stream, self._claims(hello))
        elif hello.name:
            check_role(stream, AGENT_ROLES, self._datacenter)
            check_names(stream, [hello.name])
        else:
            check_role(stream, ("user", *AGENT_ROLES), self._datacenter)

    async def _secured(self, raw: trio.SocketStream) -> Stream:
        by_tls = await begins_with_tls(raw)
        if self._trust is None:
            if by_tls:
                raise ProtocolError(
                    "the caller uses TLS, this agent does not: give it the secret, or certificates"
                )
            return raw
        if not by_tls:
            channel = FrameStream(raw, frame_bytes_max=HELLO_BYTES_MAX)
            if not await channel.receive():  # closing with unread data would reset the connection
                raise _GaveUp
            channel.put(Failure(0, "bad-request", TLS_REQUIRED))
            await channel.flush()
            raise ProtocolError(
                "the caller does not use TLS, this agent does: give it the secret, or certificates"
            )
        return await start_tls(raw, self._trust.certificates, ProtocolError, server_side=True)


def _answer_by_role(
    answer: Dispatch, stream: Stream, request: Request[Any], *, no_forward: bool
) -> Any:
    """Check `Request.FROM_SERVERS`, and answer."""
    if request.FROM_SERVERS:
        check_role(stream, ("server",))
    return answer(request, no_forward=no_forward)


class Greeting:
    """Keeps a caller informed of this agent's cluster; the caller decides whether it may use it."""

    def __init__(self, channel: FrameStream, hello: Hello, identity: ClusterIdentity) -> None:
        self._channel = channel
        self._hello = hello
        self._identity = identity
        self._told: str | None = None

    def send(self) -> None:
        """Send a `Hello`, unless the caller has the present one."""
        if self._told != self._identity.id:
            self._told = self._identity.id
            self._channel.put(evolve(self._hello, cluster_id=self._told))

    async def send_when_known(self) -> None:
        """Tell a client of the first cluster at once: its services are registered there, too."""
        await self._identity.wait_known()
        self.send()


class Calls:
    """The calls of one connection."""

    def __init__(
        self,
        channel: FrameStream,
        greeting: Greeting,
        decoder: Decoder,
        answer: Dispatch,
        nursery: trio.Nursery,
        *,
        waiting: trio.CapacityLimiter,
        datacenter: str,
    ) -> None:
        self._channel = channel
        self._greeting = greeting
        self._decoder = decoder
        self._answer_request = answer
        self._nursery = nursery
        self._under_way: dict[int, trio.CancelScope] = {}
        self._waiting: set[int] = set()
        """The numbers of active calls that may wait for a change."""
        self._waiting_in_all = waiting
        self._datacenter = datacenter

    def start(self) -> None:
        """Accept calls; cancel the nursery when the caller disconnects, or is idle for too long."""
        self._nursery.start_soon(self._end_if_idle)
        self._channel.on_progress = partial(self._channel.put, STILL_RECEIVING)
        Workers(self._nursery, self._receive, self._take).start()

    async def _receive(self) -> list[Frame]:
        if self._channel.full:
            await self._channel.room()
        frames = await self._channel.receive()
        if not frames:
            self._nursery.cancel_scope.cancel()
        return frames

    async def _end_if_idle(self) -> None:
        while True:
            await trio.sleep(IDLE_SECONDS_MAX / 2)
            idle = trio.current_time() - self._channel.heard
            if idle >= IDLE_SECONDS_MAX and not self._under_way:
                self._nursery.cancel_scope.cancel()

    async def _take(self, frame: Frame, scope: trio.CancelScope) -> None:
        match frame:
            case RequestFrame():
                await self._answer(frame, scope)
            case Ping(number):
                self._channel.put(Result(number, b""))
            case Cancel(number):
                if number in self._under_way:
                    self._under_way[number].cancel()
            case _:
                raise ProtocolError(f"a caller does not send {type(frame).__name__} frames")

    async def _answer(self, call: RequestFrame, scope: trio.CancelScope) -> None:
        if call.id in self._under_way:
            raise ProtocolError(f"two calls have the number {call.id}")
        try:
            request = self._decoder.request_of(call)
            leaves = request.datacenter not in ("", self._datacenter)
            self._admit(call.id, scope, waits=leaves or request.wait_seconds > 0)
            self._under_way[call.id] = scope
            if call.accepts_partial and isinstance(request, Streaming):
                request = evolve_unchecked(
                    request, push=partial(self._send, Partial, call.id, request)
                )
            result = await self._answer_request(request, no_forward=call.no_forward)
            await self._send(Result, call.id, request, result)
        except Exception as error:  # noqa: BLE001 - the caller gets any error
            self._channel.put(_failure(call, error))
        finally:
            self._under_way.pop(call.id, None)
            if call.id in self._waiting:
                self._waiting.remove(call.id)
                self._waiting_in_all.release_on_behalf_of(scope)

    async def _send(
        self, kind: type[Result | Partial], number: int, request: Request[Any], result: Any
    ) -> None:
        if self._channel.full:
            await self._channel.room()  # limits the encoded answers that wait
        body = result.data if isinstance(result, Packed) else request.encode_result(result)
        self._greeting.send()
        self._channel.put(kind(number, body))

    def _admit(self, number: int, scope: trio.CancelScope, *, waits: bool) -> None:
        """Raise `Overloaded` if there are too many active requests."""
        if not waits:
            if len(self._under_way) - len(self._waiting) >= CALLS_MAX:
                raise Overloaded(f"{CALLS_MAX} requests are under way on this connection; back off")
            return
        if len(self._waiting) >= WAITING_MAX:
            raise Overloaded(f"{WAITING_MAX} requests wait for news on this connection; back off")
        try:
            self._waiting_in_all.acquire_on_behalf_of_nowait(scope)
        except trio.WouldBlock:
            most = self._waiting_in_all.total_tokens
            raise Overloaded(f"{most} requests wait for news at this agent; ask another") from None
        self._waiting.add(number)


def _failure(call: RequestFrame, error: Exception) -> Failure:
    try:
        return Failure(call.id, *fault_of(error))
    except LookupError:
        text = "a request of kind %(kind)s failed"
        log_event(ERROR, "request_failed", text, kind=call.method, exc_info=error)
        return Failure(call.id, "failed", f"the agent failed to answer: {error!r:.200}")


class Decoder:
    """Decodes and validates the requests of the types that this agent knows."""

    def __init__(self, kinds: Iterable[type[Request[Any]]]) -> None:
        self._kinds = {kind.__name__: kind for kind in kinds}
        self._decode_once = lru_cache(CACHED_REQUESTS_MAX)(self._decode)

    def request_of(self, call: RequestFrame) -> Request[Any]:
        """Return the request of a call; raise `ProtocolError` if it is unknown or invalid."""
        decode = self._decode_once if len(call.body) <= CACHED_BYTES_MAX else self._decode
        return decode(call.method, call.body)

    def _decode(self, method: str, body: bytes) -> Request[Any]:
        kind = self._kinds.get(method)
        if kind is None:
            raise ProtocolError(
                f"the agent or a server does not know the request {method[:40]!r}: open the agent "
                f"and all servers with the feature that declares it, or upgrade them"
            )
        request: Request[Any] = loads(body, kind, validate=True)
        return request

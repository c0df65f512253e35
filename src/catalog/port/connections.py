"""The caller's end of requests to other agents: one connection to each, many requests at once.

A connection is opened when it is first needed, and kept for later requests. There are three kinds
of errors: nothing was sent (`Unreachable`), the request was sent and no answer came
(`ConnectionLost`), or the other agent answered with an error, which is raised here as it was there.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from functools import cached_property
from itertools import count
from logging import INFO
from math import inf
from typing import Any, TypeVar, assert_never

import trio
from attrs import define, evolve, field

from catalog.config.tls import (
    AGENT_ROLES,
    AnyTrust,
    Stream,
    check_names,
    check_role,
)
from catalog.errors import ProtocolError
from catalog.log import log_event
from catalog.port.channel import FAULTS, FrameStream
from catalog.rpc.codec import REQUEST, Packed, dumps, unpacked
from catalog.port.errors import ConnectionLost, Unreachable, raised
from catalog.port.frames import (
    ANSWER_BYTES_MAX,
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
from catalog.port.identity import ClusterIdentity, OtherCluster
from catalog.rpc.request import PUSHES_MAX, Answerer, Request, Streaming
from quorumkit.addresses import Address, format_address
from quorumkit.certificates import SECRET_HINT, start_tls
from quorumkit.dialler import DialError, Dialler, on_trio
from quorumkit.dialler.policy import ATTEMPT_DELAY
from quorumkit.errors import first_error, reason_of
from quorumkit.nursery import background_tasks
from quorumkit.system import close_in_children, keep_alive
from quorumkit.wakeup import Wakeup

T = TypeVar("T")

DIAL_SECONDS_MAX = 3.0
"""Limit for connecting, including the handshake, but not the lookup of a name."""
DIALLERS_MAX = 1024
"""Addresses for which the last good answer of the name service is kept."""
IDLE_SECONDS_MAX = 60.0
"""A connection that was idle for longer is replaced before the next request. This is well below the
time after which the other end closes it (`catalog.port.serving`)."""
PING_SECONDS = 2.0
"""Time between two pings while an answer is pending and the agent sends nothing. After two of them
other agents are preferred (`Connections.in_doubt`), after four the connection ends."""
LATE_SECONDS = 0.5
"""After this time an attempt to connect counts as failed for other callers."""
DOUBT_SECONDS = 30.0
"""The time for which other agents are preferred to one that could not be reached."""
Claims = Callable[[Address, Hello], Sequence[str]]
"""Returns the names that the certificate of an agent at an address must bear; raises
`ProtocolError` if another agent than the expected one answers there."""


class Connections(ABC):
    """Sends requests to other agents."""

    @cached_property
    def identity(self) -> ClusterIdentity:
        """The cluster of the sender. No request goes to an agent of another one."""
        return ClusterIdentity()

    @abstractmethod
    async def fetch(
        self, address: Address, request: Request[Any], *, no_forward: bool = False, timeout: float
    ) -> Packed:
        """Send a request; return the result as it came, so that it can be passed on undecoded.

        Args:
            address: the address of the agent.
            request: the request to send.
            no_forward: the agent must answer by itself, or raise `NotLeading`.
            timeout: seconds to wait for the answer.

        Raises:
            Unreachable: nothing was sent.
            ConnectionLost: the request was sent, and no answer came.
            CatalogError: the error with which the agent answered.

        """

    async def call(
        self, address: Address, request: Request[T], *, no_forward: bool = False, timeout: float
    ) -> T:
        """Send a request and return the result; see `fetch`."""
        answer: T = unpacked(
            await self.fetch(address, request, no_forward=no_forward, timeout=timeout)
        )
        return answer

    async def reach(self, addresses: Sequence[Address]) -> Address:
        """Return the first of these agents that is connected; raise `Unreachable` if none can be.

        The first one has a head start. The others are dialled meanwhile, one after the other.
        """
        return addresses[0]

    def is_transferring(self, address: Address) -> bool:  # noqa: ARG002 - subclasses know more
        """Return true while a large request or answer makes progress, and delays the others."""
        return False

    def silence(self, address: Address) -> float:  # noqa: ARG002 - subclasses know more
        """Return for how many seconds an agent that owes an answer has sent nothing at all."""
        return 0.0

    def is_connected(self, address: Address) -> bool:  # noqa: ARG002 - subclasses know more
        """Return true if `fetch` would send to this address without waiting for a connection."""
        return True

    def in_doubt(self, address: Address) -> bool:  # noqa: ARG002 - subclasses know more
        """Return true if the agent at this address failed to respond lately: ask others first."""
        return False


@define(eq=False)
class PendingCall:
    """A request that waits for its answer."""

    deadline: float
    partials_left: int
    """The number of partial results that the agent may still send."""
    partials: list[bytes] = field(factory=list)
    ended: bool = False
    frame: Result | Failure | None = None
    """`None` although the call has ended: the connection ended, or the deadline has passed."""
    wakeup: Wakeup = field(factory=Wakeup)

    def end(self, frame: Result | Failure | None = None) -> None:
        """Wake the caller for the last time."""
        if not self.ended:
            self.ended, self.frame = True, frame
            self.wakeup.wake()


class Connection:
    """One connection to an agent."""

    def __init__(
        self, channel: FrameStream, address: str, identity: ClusterIdentity, cluster_id: str
    ) -> None:
        self._identity = identity
        self._cluster_id = cluster_id
        """The cluster of the agent."""
        self._channel = channel
        self._address = address
        self._numbers = count(1)
        self._pending: dict[int, PendingCall] = {}
        self._used = self._began = trio.current_time()
        """When the last request ended, and when the first of the pending ones began."""
        self.transferring_until = -inf
        """The time until which a slow transfer counts as under way, unless it makes progress."""
        channel.on_progress = self._note_progress
        self._retired = False
        self._scope = trio.CancelScope()
        self._timer = trio.CancelScope()
        """Wakes `_watch`. One timer for all requests is cheaper than one for each."""
        self.ended = trio.Event()
        """Set when the connection has ended."""

    @property
    def usable(self) -> bool:
        """True if the next request can be sent by this connection."""
        fresh = trio.current_time() - self._used < IDLE_SECONDS_MAX
        is_ours = self._identity.accepts(self._cluster_id)
        return is_ours and not self._retired and (fresh or bool(self._pending))

    def retire(self) -> None:
        """Accept no more requests, and close once the pending ones are answered."""
        self._retired = True
        if not self._pending:
            self._scope.cancel()

    @property
    def silence(self) -> float:
        """Seconds without any data from the agent while a request is pending."""
        if not self._pending:
            return 0.0
        return trio.current_time() - max(self._channel.heard, self._began)

    async def call(
        self, request: Request[Any], body: bytes, *, no_forward: bool, timeout: float
    ) -> Packed:
        """Send a request, whose encoding is `body`; see `Connections.fetch`."""
        push = request.push if isinstance(request, Streaming) else None
        number = next(self._numbers)
        now = trio.current_time()
        if not self._pending:
            self._began = now
        pending = self._pending[number] = PendingCall(now + timeout, PUSHES_MAX if push else 0)
        if timeout < PING_SECONDS:
            self._timer.deadline = min(self._timer.deadline, pending.deadline)
        sent = False
        try:
            if self._channel.full:
                with trio.move_on_at(pending.deadline):
                    await self._channel.room()
            if not (self._channel.full or self.ended.is_set() or pending.ended):
                self._channel.put(
                    RequestFrame(number, type(request).__name__, no_forward, body, bool(push))
                )
                sent = True
                while pending.partials or not pending.ended:
                    if push and pending.partials:
                        await push(Packed(pending.partials.pop(0), request.result_type))
                    else:
                        await pending.wakeup.wait()
        finally:
            del self._pending[number]
            self._used = trio.current_time()
            if sent and pending.frame is None and not self.ended.is_set():
                self._channel.put(Cancel(number))
            if self._retired:
                self.retire()
        if not sent:
            raise Unreachable(f"the agent at {self._address} takes no requests")
        match pending.frame:
            case Result():
                if not self._identity.id and request.ANSWERER is not Answerer.AGENT:
                    self._identity.learn(self._cluster_id)  # used before gossip has told of it
                return Packed(pending.frame.body, request.result_type)
            case Failure(_, code, text):
                raise raised(code, text)
            case None:
                self.retire()  # the agent may hang: the next request tries a new connection
                raise ConnectionLost(
                    f"contact with the agent at {self._address} was lost before it answered"
                )
            case _:
                assert_never(pending.frame)

    async def run(self) -> None:
        """Carry requests and answers until the connection ends."""
        try:
            async with trio.open_nursery() as nursery:
                self._scope = nursery.cancel_scope
                nursery.start_soon(self._channel.write)
                nursery.start_soon(self._watch)
                while frames := await self._channel.receive():
                    for frame in frames:
                        self._take(frame)
                nursery.cancel_scope.cancel()
        except* FAULTS as group:
            text = "connection to the agent at %(address)s: %(error)s"
            log_event(
                INFO, "connection_lost", text, address=self._address, error=str(first_error(group))
            )
        finally:
            self._retired = True
            self.ended.set()
            for pending in self._pending.values():
                pending.end()
            with trio.CancelScope(shield=True):
                await self._channel.close()

    async def _watch(self) -> None:
        """End overdue requests; raise an error if an agent that owes an answer does not run."""
        while True:
            now = trio.current_time()
            wake = now + PING_SECONDS
            for pending in self._pending.values():
                deadline = max(pending.deadline, self.transferring_until)
                if deadline <= now:
                    pending.end()
                elif deadline < wake:
                    wake = deadline
            with trio.move_on_at(wake) as self._timer:
                await trio.sleep_forever()
            if trio.current_time() - wake >= PING_SECONDS:
                # This process was paused, and has sent no ping that the agent could have answered.
                self._began = trio.current_time()
            if self.silence >= 4 * PING_SECONDS:
                raise trio.TooSlowError("the agent does not respond")
            if self.silence >= PING_SECONDS / 4:  # the last ping was answered just after its turn
                self._channel.put(Ping(0))

    def _note_progress(self) -> None:
        """Let no request time out during a slow transfer: a repetition would be just as slow."""
        self.transferring_until = trio.current_time() + 2 * PING_SECONDS

    def _take(self, frame: Frame) -> None:
        if isinstance(frame, Hello):
            self._cluster_id = frame.cluster_id
            self._identity.learn(frame.cluster_id)
            return
        if self._cluster_id and self._cluster_id != self._identity.id:
            self._identity.check(self._cluster_id)  # either may have moved on since the request
            self._identity.follow(self._cluster_id)  # gossip may not have told of a recovery yet
        if not isinstance(frame, (Result, Partial, Failure)):
            raise ProtocolError(f"the agent sent a {type(frame).__name__} instead of an answer")
        if not frame.id and frame == STILL_RECEIVING:
            self._note_progress()
        pending = self._pending.get(frame.id)  # absent: the caller gave up
        if pending is None or pending.ended:
            return
        if not isinstance(frame, Partial):
            pending.end(frame)
        elif pending.partials_left:
            pending.partials_left -= 1
            pending.partials.append(frame.body)
            pending.wakeup.wake()
        else:
            raise ProtocolError("the agent sent more partial results than the call accepts")


class SocketConnections(Connections):
    """TCP connections to any number of agents; made by `open_connections`."""

    def __init__(
        self,
        nursery: trio.Nursery,
        hello: Hello,
        *,
        trust: AnyTrust | None,
        claims: Claims,
        source: str | None,
    ) -> None:
        self._nursery = nursery
        self._hello = hello
        self._trust = trust
        self._claims = claims
        self._source = source
        self._open: dict[Address, Connection] = {}
        self._diallers: dict[Address, Dialler] = {}
        self._dialling: dict[Address, trio.Lock] = {}
        self._failed: dict[Address, tuple[float, str]] = {}
        """When and why the last attempt to connect to an address failed. While one is under way:
        when it will have taken too long."""

    def in_doubt(self, address: Address) -> bool:
        """See `Connections.in_doubt`."""
        if self.silence(address) >= 2 * PING_SECONDS:
            return True
        failed, _ = self._failed.get(address, (-inf, ""))
        return 0 <= trio.current_time() - failed < DOUBT_SECONDS

    async def fetch(
        self, address: Address, request: Request[Any], *, no_forward: bool = False, timeout: float
    ) -> Packed:
        """See `Connections.fetch`."""
        body = dumps(request, REQUEST, bytes_max=CALL_BYTES_MAX - 1024)
        connection = await self._connect(address)
        return await connection.call(request, body, no_forward=no_forward, timeout=timeout)

    def is_connected(self, address: Address) -> bool:
        """See `Connections.is_connected`."""
        connection = self._open.get(address)
        return connection is not None and connection.usable

    def silence(self, address: Address) -> float:
        """See `Connections.silence`."""
        connection = self._open.get(address)
        return 0.0 if connection is None else connection.silence

    async def wait_end(self, address: Address) -> None:
        """Wait until the connection to this address has ended; return at once if there is none."""
        if (connection := self._open.get(address)) is not None:
            await connection.ended.wait()

    def is_transferring(self, address: Address) -> bool:
        """See `Connections.is_transferring`."""
        connection = self._open.get(address)
        return connection is not None and trio.current_time() < connection.transferring_until

    async def reach(self, addresses: Sequence[Address]) -> Address:
        """See `Connections.reach`. Connections that come too late stay open for later requests."""
        if self._nursery.cancel_scope.cancel_called:
            raise Unreachable("this node or client is closed")
        connection = self._open.get(addresses[0])
        if len(addresses) == 1 or (connection is not None and connection.usable):
            await self._connect(addresses[0])
            return addresses[0]
        report, reports = trio.open_memory_channel[Address | Unreachable](len(addresses))

        async def connect(address: Address) -> None:
            try:
                await self._connect(address)
            except Unreachable as error:
                report.send_nowait(error)
            else:
                report.send_nowait(address)

        untried, errors = list(addresses), list[Unreachable]()
        while len(errors) < len(addresses):
            if untried:
                self._nursery.start_soon(connect, untried.pop(0))
            with trio.move_on_after(ATTEMPT_DELAY if untried else inf):
                result = await reports.receive()
                if not isinstance(result, Unreachable):
                    return result
                errors.append(result)
        causes = [error.__cause__ for error in errors]  # an `OSError` says that a retry may help
        cause = next((one for one in causes if isinstance(one, OSError)), causes[0])
        raise Unreachable("; ".join(map(reason_of, errors))) from cause

    async def _connect(self, address: Address) -> Connection:
        connection = self._open.get(address)
        if connection is not None and connection.usable:
            return connection
        began = trio.current_time()
        lock = self._dialling.setdefault(address, trio.Lock())
        async with lock:
            connection = self._open.get(address)
            if connection is None or not connection.usable:
                failed, why = self._failed.get(address, (-inf, ""))
                if failed > began:
                    raise Unreachable(why)  # while we waited for this attempt
                self._retire_unusable()
                late = trio.current_time() + LATE_SECONDS
                self._failed[address] = late, f"{format_address(address)} does not answer"
                try:
                    connection = await self._dial(address)
                except BaseException as error:
                    if isinstance(error, Unreachable):
                        self._failed[address] = trio.current_time(), reason_of(error)
                    elif trio.current_time() < late:
                        del self._failed[address]  # the caller gave up early
                    raise
                del self._failed[address]
                self._open[address] = connection
                self._nursery.start_soon(connection.run)
        return connection

    async def _dial(self, address: Address) -> Connection:
        try:
            channel, hello = await on_trio.dial(
                self._dialler(address), self._greet, self._nursery, source=self._source
            )
        except DialError as error:
            cause = error.errors[-1] if error.errors else error
            raise Unreachable(f"no agent was reached at {error}") from cause
        if not self._hello.name:  # an agent learns its cluster by gossip, and also asks strangers
            self.identity.learn(hello.cluster_id)
        return Connection(channel, format_address(address), self.identity, hello.cluster_id)

    def _dialler(self, address: Address) -> Dialler:
        if address not in self._diallers:
            if len(self._diallers) >= DIALLERS_MAX:
                del self._diallers[next(iter(self._diallers))]
            self._diallers[address] = Dialler([address], seconds=DIAL_SECONDS_MAX, faults=FAULTS)
        return self._diallers[address]

    async def _greet(self, raw: trio.SocketStream, address: Address) -> tuple[FrameStream, Hello]:
        keep_alive(raw)
        close_in_children(raw)  # its end tells the agent that an owner has died
        await raw.send_all(MAGIC)
        stream: Stream = raw
        if self._trust is not None:
            stream = await start_tls(raw, self._trust.certificates, ProtocolError)
        channel = FrameStream(stream, frame_bytes_max=ANSWER_BYTES_MAX)
        channel.put(evolve(self._hello, cluster_id=self.identity.id))
        await channel.flush()
        hello = _check_hello(await channel.receive(), self._hello)
        check_names(stream, self._claims(address, hello))
        check_role(stream, AGENT_ROLES)
        self.identity.check(hello.cluster_id)
        return channel, hello

    def _retire_unusable(self) -> None:
        for address in [address for address, one in self._open.items() if not one.usable]:
            self._open.pop(address).retire()
            if address in self._dialling and not self._dialling[address].locked():
                del self._dialling[address]


@asynccontextmanager
async def open_connections(
    *,
    cluster: str,
    name: str,
    trust: AnyTrust | None = None,
    claims: Claims = lambda _address, _hello: (),
    source: str | None = None,
) -> AsyncIterator[SocketConnections]:
    """Open connections to other agents when they are needed; close them when the block ends.

    Args:
        cluster: agents of other clusters are refused; empty: none are.
        name: the name of this agent; empty: a client that is not an agent.
        trust: the certificates for TLS; `None`: no TLS.
        claims: the names that the other end's certificate must bear; by default none.
        source: the local address from which connections are made; `None`: any.

    """
    hello = Hello(VERSIONS, cluster, name)
    async with background_tasks() as nursery:
        yield SocketConnections(nursery, hello, trust=trust, claims=claims, source=source)


def _check_hello(frames: list[Frame], ours: Hello) -> Hello:
    match frames:
        case [Hello(_, cluster, _) as hello] | [Hello(), Hello(_, cluster, _) as hello]:
            ours.agree(hello)
            if ours.cluster not in ("", cluster):
                raise OtherCluster(
                    f"it belongs to cluster {cluster!r}, we belong to {ours.cluster!r}"
                )
            return hello
        case [Failure(_, _, text)]:
            raise ProtocolError(text)
        case []:
            raise ProtocolError(
                "it closed the connection without an answer; its log has the reason. "
                f"If this lasts, {SECRET_HINT}"
            )
        case _:
            raise ProtocolError("it is not an agent: its handshake is invalid")

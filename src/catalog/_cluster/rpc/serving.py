"""The RPC server.

Invalid input affects only its own connection, which is closed with a logged reason. Each call runs
in its own task and responds as soon as it finishes, so a slow call does not block others.
Subscribers share their tasks (`shared_calls`), and get their results in batches.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import partial
from logging import DEBUG, ERROR, INFO, WARNING
from typing import Any, Final, TypeAlias

import trio

from catalog._cluster.config.tls import check_role
from catalog._cluster.fairness import Turns, current_turns, take_turn
from catalog._cluster.log import log_event
from catalog._cluster.rpc import codec
from catalog._cluster.rpc.channel import (
    CALL,
    CANCEL,
    CHUNK_BYTES,
    DELTA,
    PING,
    RESULT,
    TRANSPORT_ERRORS,
    Frame,
    FrameStream,
)
from catalog._cluster.rpc.errors import failure_of
from catalog._cluster.rpc.handshake import RPC_PURPOSE, Handshake, HandshakeAborted, Hello, refuse
from catalog._cluster.rpc.offers import CALLER_ADDRESS, AgentCall, Offers
from catalog._cluster.rpc.shared_calls import Outcome, Result, SharedCall, SharedCalls
from catalog.errors import Overloaded, ProtocolError, QuorumError
from quorumkit._errors import first_error
from quorumkit._net.handshakes import Handshakes
from quorumkit._net.listeners import peer_host
from quorumkit._net.shared_listener import clients_max
from quorumkit._system import keep_alive
from quorumkit._tasks.outage import Outage

CONNECTIONS_MAX: Final = 2048
"""The connections of agents for each purpose. Programs have the listener's `clients_max` for all
purposes together, and their own count per host, so they cannot lock agents out."""
PER_HOST_MAX: Final = 100
"""The maximum number of RPC connections from one host, as in Consul."""
CALLS_MAX: Final = 16_384
"""The maximum number of concurrent calls on one connection. Most of them are blocking queries."""
CALL_BYTES: Final = 10_000
"""The memory of a call, besides its arguments."""
MEMORY_BYTES_MAX: Final = 1 << 30
"""The memory limit for the calls of all connections together."""
RESPONSES_PER_TURN: Final = 32
"""The maximum number of shared results that a connection sends in one turn, and in one write."""
HANDSHAKE_SECONDS_MAX: Final = 5.0
IDLE_SECONDS_MAX: Final = 300.0
"""A connection that is idle for this time is closed."""
PROGRESS_SECONDS: Final = 1.0
"""The pause between two signs of life while a large call arrives. Its pings wait behind it."""

Answer: TypeAlias = Callable[[AgentCall], Awaitable[Any]]
Accept: TypeAlias = Callable[[], Awaitable[trio.abc.Stream]]
StreamHandler: TypeAlias = Callable[[Hello, Accept], Awaitable[None]]
"""Gets the caller's `Hello`. It raises a `QuorumError` to refuse, or accepts the stream."""


class Serving:
    """Serves the connections of agents and clients."""

    def __init__(
        self,
        handshake: Handshake,
        per_host_max: int = PER_HOST_MAX,
        deltas: codec.DeltaCodec | None = None,
    ) -> None:
        self.handshake: Handshake = handshake
        self.deltas: codec.DeltaCodec | None = deltas
        self.purposes: dict[str, StreamHandler] = {}
        """The handlers of the streams that are not for calls."""
        self.shared_calls: SharedCalls | None = None
        """Without it, each call has its own run."""
        self.memory = 0
        """The bytes that all calls under way take."""
        self.local_turns: Turns = Turns()
        """The queue of the calls that only this agent can answer. A service would expire if its
        heartbeats waited behind thousands of subscribers."""
        self._per_host_max = per_host_max
        self._handshakes = Handshakes()
        self._refusals = Outage()
        self._by_purpose = Counter[tuple[str, bool]]()
        """The number of open connections, by purpose and by whether they serve a program."""
        self._by_host = Counter[tuple[str, bool]]()
        """The number of open RPC connections, by host and by whether they serve a program."""

    @property
    def connections(self) -> int:
        """The number of open connections."""
        return self._by_purpose.total()

    async def serve(self, answer: Answer, offers: Offers, raw: trio.abc.Stream) -> None:
        """Serve one connection until it closes; log a refusal or a transport error.

        The connection's calls of `offers` are passed to `answer`. A stream for another protocol
        goes to its handler in `purposes`.
        """
        host = peer_host(raw, "")  # empty if the address is unknown
        CALLER_ADDRESS.set(host)
        try:
            async with raw:
                if isinstance(raw, trio.SocketStream):
                    keep_alive(raw)
                with self._handshakes.limited(host, HANDSHAKE_SECONDS_MAX):
                    stream, hello = await self.handshake.server_handshake(raw)
                calls = _Calls(self, answer, offers, hello)
                await self._dispatch_stream(stream, hello, host, calls.run)
        except* (*TRANSPORT_ERRORS, QuorumError) as group:
            self._log_closed(host, first_error(group))

    async def _dispatch_stream(
        self, stream: trio.abc.Stream, hello: Hello, host: str, rpc_handler: StreamHandler
    ) -> None:
        """Hand a stream to the handler for its purpose.

        A `QuorumError` is re-raised. If the stream has not been accepted yet, the caller first
        receives that error as the reason for the refusal.
        """
        is_accepted = False

        async def accept() -> trio.abc.Stream:
            nonlocal is_accepted
            is_accepted = True
            await stream.send_all(self.handshake.hello().to_bytes())
            return stream

        try:
            handler = rpc_handler if hello.purpose == RPC_PURPOSE else self._handler(hello.purpose)
            with self._count_for_purpose(hello), self._count_for_host(hello, host):
                await handler(hello, accept)
        except QuorumError as error:
            if not is_accepted:
                await refuse(stream, error)
            raise

    def _handler(self, purpose: str) -> StreamHandler:
        """Return the handler for a purpose other than RPCs, or raise `ProtocolError`."""
        handler = self.purposes.get(purpose)
        if handler is None:
            raise ProtocolError(f"this agent does not serve {purpose[:64]!r} streams")
        return handler

    @contextmanager
    def _count_for_purpose(self, hello: Hello) -> Iterator[None]:
        """Count a connection during the block; raise `ProtocolError` at its purpose's limit."""
        if hello.for_program:
            purpose = "any"  # programs share one limit for all purposes
            limit = clients_max()
        else:
            purpose = hello.purpose
            limit = CONNECTIONS_MAX
        key = (purpose, hello.for_program)
        if self._by_purpose[key] >= limit:
            raise ProtocolError(f"this agent has {limit} connections already")
        with _counted(self._by_purpose, key):
            yield

    def _count_for_host(self, hello: Hello, host: str) -> AbstractContextManager[None]:
        """Count an RPC connection during the block; raise `ProtocolError` at its host's limit.

        Other streams, and connections from an unknown host, are not counted.
        """
        if hello.purpose != RPC_PURPOSE or not host:
            return nullcontext()
        key = (host, hello.for_program)
        if self._by_host[key] >= self._per_host_max:
            raise ProtocolError(
                f"this agent already has {self._per_host_max} connections from {host} "
                f"(`connections_per_host_max`)"
            )
        return _counted(self._by_host, key)

    def _log_closed(self, host: str, error: Exception) -> None:
        """Log why a connection was closed.

        A refused caller keeps reconnecting, so most repetitions of a reason get level DEBUG.
        """
        reason = str(error) or "too slow"  # a timeout has no message
        is_refused_or_aborted = isinstance(error, ProtocolError | HandshakeAborted)
        is_notable = is_refused_or_aborted and self._refusals.failed(reason, trio.current_time())
        if not is_notable:
            level = DEBUG
        elif isinstance(error, HandshakeAborted):
            level = INFO
        else:
            level = WARNING
        text = "%(node)s: a connection from %(host)s was closed: %(reason)s"
        log_event(level, "caller_closed", text, node=self.handshake.name, host=host, reason=reason)


class _Calls:
    """The calls of one connection."""

    def __init__(self, serving: Serving, answer: Answer, offers: Offers, caller: Hello) -> None:
        self._serving = serving
        self._answer = answer
        self._offers = offers
        self._caller = caller
        self._in_flight: dict[int, trio.CancelScope | SharedCall] = {}
        self._finished: deque[tuple[SharedCall, Outcome]] = deque()
        """The shared calls whose responses have yet to be sent."""
        self._has_sender = False
        """True once `_send_shared_results` has been started, which most connections never need."""
        self._idle_sender = trio.lowlevel.ParkingLot()
        self._encode_delta = serving.deltas.new_encoder() if serving.deltas else None
        self._sent_cluster_id = serving.handshake.identity.id
        self._next_progress_at = trio.current_time()

    async def run(self, _hello: Hello, accept: Accept) -> None:
        """Serve calls until the caller disconnects or has been idle for too long."""
        stream = await accept()
        channel = FrameStream(stream, codec.CALL_BYTES_MAX + codec.FRAMING_BYTES)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(channel.write)
            nursery.start_soon(self._close_if_idle, channel, nursery.cancel_scope)
            # An agent also calls peers of other clusters, and must not adopt their ID.
            if not self._caller.is_from_agent:
                nursery.start_soon(self._send_first_cluster_id, channel)
            try:
                await self._receive(nursery, channel)
            finally:
                for number in list(self._in_flight):
                    self._end(number)
            nursery.cancel_scope.cancel()

    async def _receive(self, nursery: trio.Nursery, channel: FrameStream) -> None:
        """Handle the caller's frames until it disconnects."""
        report_progress = partial(self._report_progress, channel)
        while frame := await channel.receive(on_part=report_progress):
            await channel.wait_writable()
            if frame.kind == PING:
                channel.put(Frame(PING))
            elif frame.kind == CANCEL:
                self._end(frame.number)
            elif frame.kind == CALL and frame.number not in self._in_flight:
                self._start(nursery, channel, frame)
            else:
                raise ProtocolError(f"its frame {frame.number} is not a new call")

    def _start(self, nursery: trio.Nursery, channel: FrameStream, frame: Frame) -> None:
        """Start a call in a shared run or in its own task, unless this agent is overloaded."""
        if refusal := self._why_overloaded():
            channel.put(failure_of(frame.number, Overloaded(refusal)))
            return
        size = _memory_of(frame)
        self._serving.memory += size
        shared_calls = self._serving.shared_calls
        is_alone = not self._in_flight
        if shared_calls is not None and shared_calls.accepts(frame.label, is_alone=is_alone):
            self._ensure_sender(nursery, channel)
            call = SharedCall(frame.number, size, self._on_finished)
            self._in_flight[frame.number] = call
            shared_calls.join(call, frame, partial(self._execute, channel, frame))
        else:
            scope = trio.CancelScope()
            self._in_flight[frame.number] = scope
            nursery.start_soon(self._respond, channel, frame, scope)

    def _ensure_sender(self, nursery: trio.Nursery, channel: FrameStream) -> None:
        """Start the task that sends the responses of shared calls, unless it is running."""
        if not self._has_sender:
            self._has_sender = True
            nursery.start_soon(self._send_shared_results, channel)

    def _why_overloaded(self) -> str | None:
        """Return why no further call can be accepted now, or `None` if there is room."""
        if len(self._in_flight) >= CALLS_MAX:
            return f"{CALLS_MAX} requests are under way on this connection; back off"
        if self._serving.memory >= MEMORY_BYTES_MAX:
            return "too many requests are under way at this agent; ask another agent"
        return None

    def _end(self, number: int) -> None:
        """Cancel a call, if it is still in flight.

        A shared call is also released here. A call with its own task is released by `_respond`.
        """
        call = self._in_flight.get(number)
        if call is None:
            return
        call.cancel()
        if isinstance(call, SharedCall):
            self._serving.memory -= call.size
            del self._in_flight[number]

    async def _respond(self, channel: FrameStream, frame: Frame, scope: trio.CancelScope) -> None:
        """Run a call that is not shared, and send its response."""
        try:
            with scope:
                await self._turns_for(frame).take()
                outcome = await self._execute(channel, frame)
                await channel.wait_writable()
                self._send_cluster_id(channel)
                channel.put(self._response(frame.number, outcome))
        finally:
            self._serving.memory -= _memory_of(frame)
            del self._in_flight[frame.number]

    async def _execute(self, channel: FrameStream, frame: Frame) -> Outcome:
        """Decode and run a call; return its result, or the frame of its failure."""
        try:
            call = codec.decode_call(frame.label, frame.body, self._offers.by_name)
            if call.offer.servers_only:
                check_role(channel.stream, ("server",))
            value = await self._answer(call)
            return Result(call, value, deltas={})
        except Exception as error:  # noqa: BLE001 - the caller gets any error
            return _failure_frame(frame.number, frame.label, error)

    def _response(self, number: int, outcome: Outcome) -> Frame:
        """Encode an outcome. The frame must be sent, because later deltas build on it."""
        if isinstance(outcome, Frame):  # a failure, which may have another caller's number
            return outcome._replace(number=number)
        try:
            return self._result_frame(number, outcome)
        except Exception as error:  # noqa: BLE001 - the caller gets any error
            return _failure_frame(number, outcome.call.offer.name, error)

    def _result_frame(self, number: int, result: Result) -> Frame:
        """Encode a result as a delta if its method supports that, and otherwise in full."""
        call, value, deltas = result
        if self._encode_delta is not None:
            delta = self._encode_delta(call, value, deltas)
            if delta:
                return Frame(DELTA, number, body=delta)
        return Frame(RESULT, number, body=codec.encode_result(call.offer, value))

    def _on_finished(self, call: SharedCall, outcome: Outcome) -> None:
        """Queue the outcome of a shared call for `_send_shared_results`."""
        self._finished.append((call, outcome))
        self._idle_sender.unpark()

    async def _send_shared_results(self, channel: FrameStream) -> None:
        """Send the responses of shared calls, one batch in each turn."""
        while True:
            if not self._finished:
                await self._idle_sender.park()
            await take_turn()
            await channel.wait_writable()
            frames = self._next_batch()
            self._send_cluster_id(channel)
            channel.put(*frames)

    def _next_batch(self) -> list[Frame]:
        """End as many finished calls as fit into one write, and return their responses."""
        frames: list[Frame] = []
        size = 0
        while self._finished and len(frames) < RESPONSES_PER_TURN and size < CHUNK_BYTES:
            call, outcome = self._finished.popleft()
            was_cancelled = self._in_flight.get(call.number) is not call
            if was_cancelled:
                continue
            self._end(call.number)
            response = self._response(call.number, outcome)
            frames.append(response)
            size += len(response.body)
        return frames

    def _turns_for(self, frame: Frame) -> Turns:
        """Return the queue in which a call waits; see `Serving.local_turns`."""
        offer = self._offers.by_name.get(frame.label)
        is_local = offer is not None and not offer.any_datacenter
        return self._serving.local_turns if is_local else current_turns()

    def _send_cluster_id(self, channel: FrameStream) -> None:
        """Tell the caller of a new cluster ID, so that it can decide whether to use this agent."""
        handshake = self._serving.handshake
        if self._sent_cluster_id != handshake.identity.id:
            self._sent_cluster_id = handshake.identity.id
            channel.put(handshake.hello())

    async def _send_first_cluster_id(self, channel: FrameStream) -> None:
        """Send a client the cluster ID as soon as this agent knows it.

        The client may have registered services here, and must not move on to another cluster.
        """
        await self._serving.handshake.identity.wait_known()
        self._send_cluster_id(channel)

    def _report_progress(self, channel: FrameStream) -> None:
        """Show that this agent is alive while a large call arrives; see `PROGRESS_SECONDS`."""
        now = trio.current_time()
        if now >= self._next_progress_at:
            self._next_progress_at = now + PROGRESS_SECONDS
            channel.put(Frame(PING))

    async def _close_if_idle(self, channel: FrameStream, scope: trio.CancelScope) -> None:
        """Cancel `scope` once no call is in flight, and the caller has long been silent."""
        while True:
            silent_seconds = trio.current_time() - channel.last_contact
            if not self._in_flight and silent_seconds >= IDLE_SECONDS_MAX:
                scope.cancel()
                return
            await trio.sleep(IDLE_SECONDS_MAX / 2)


def _memory_of(call: Frame) -> int:
    """Return the bytes that a call in flight counts towards `MEMORY_BYTES_MAX`."""
    return CALL_BYTES + len(call.body)


@contextmanager
def _counted(counter: Counter[tuple[str, bool]], key: tuple[str, bool]) -> Iterator[None]:
    """Increment a count during the block. A count of zero is deleted, to bound the memory."""
    counter[key] += 1
    try:
        yield
    finally:
        counter[key] -= 1
        if not counter[key]:
            del counter[key]


def _failure_frame(number: int, method: str, error: Exception) -> Frame:
    """Return the frame for a failed call. An error without a code is a bug, and is logged."""
    try:
        return failure_of(number, error)
    except LookupError:
        text = "a call of %(method)s failed"
        log_event(ERROR, "request_failed", text, method=method, exc_info=error)
        return failure_of(number, QuorumError(f"the agent failed to answer: {error!r:.200}"))

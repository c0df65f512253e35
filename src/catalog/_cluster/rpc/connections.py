"""The RPC client: one connection per agent, multiplexing concurrent calls.

There are three kinds of errors: nothing was sent (`Unreachable`), the call was sent and no response
arrived (`ConnectionLost`), or the agent responded with an error, which is re-raised here. A call
has no timeout, because a method may block, but the connection is dropped if the agent stops
answering pings.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import count
from logging import INFO
from math import inf
from random import Random
from typing import Any, Final, ParamSpec, TypeVar

import trio
from attrs import Factory, define

from catalog._cluster.fairness import take_turn
from catalog._cluster.log import log_event
from catalog._cluster.rpc import codec
from catalog._cluster.rpc.channel import (
    CALL,
    CANCEL,
    DELTA,
    FAILURE,
    HELLO,
    PING,
    TRANSPORT_ERRORS,
    Frame,
    FrameStream,
)
from catalog._cluster.rpc.errors import AgentSilent, ConnectionLost, Unreachable, error_of
from catalog._cluster.rpc.handshake import RPC_PURPOSE, Accepted, Declined, Handshake, Hello
from catalog._cluster.rpc.identity import ClusterIdentity
from catalog._cluster.rpc.offers import AgentCall, Method, call_of
from catalog.errors import NoServers, QuorumError
from quorumkit._bounded import BoundedDict
from quorumkit._dialer import Dialer, DialError, on_trio
from quorumkit._dialer.policy import ATTEMPT_DELAY, BACKOFF_MAX, BACKOFF_MIN
from quorumkit._errors import first_error, reason_of
from quorumkit._net.addresses import Address, format_address
from quorumkit._system import close_in_children, keep_alive
from quorumkit._tasks.backoff import pauses

P = ParamSpec("P")
T = TypeVar("T")

NO_RETRY: Final = 0.0
"""The timeout with which `Connections.send_to_any` makes only one attempt."""
DIAL_SECONDS_MAX: Final = 3.0
"""The limit for connecting, including the handshake, but not the lookup of a name."""
BALANCER_TRIES: Final = 3
"""The attempts in each dial of a balancer; see `Dialer.tries`."""
DIALERS_MAX: Final = 1024
"""The maximum number of addresses whose last successful DNS lookup is cached."""
IDLE_SECONDS_MAX: Final = 60.0
"""An idle connection is closed after this time, which is well before the other end does that."""
PING_SECONDS: Final = 2.0
"""The time between two pings while an answer is pending, and the agent sends nothing."""
PINGS_MAX: Final = 3
"""A connection is closed after this many pings without any data. A paused process sends none."""
SILENCE_SECONDS_MAX: Final = (PINGS_MAX + 2) * PING_SECONDS + 1.0
"""A call to a silent agent fails within this time, which includes a second for network latency."""
PATIENCE_ROUNDS: Final = 3
"""A caller's `patience` has this many rounds. A ping follows the first silent one."""
LATE_SECONDS: Final = 0.5
"""If a caller gives up after a silence of this length, the next call gets a new connection."""
NO_SERVER: Final = (
    "no server is known to be alive, and this request needs one: check that the servers run, and "
    "that this agent has joined them. If your cluster never has servers, set `serverless`"
)


@define(eq=False)
class _PendingCall:
    ended: trio.Event = Factory(trio.Event)
    answer: object = None
    """A `Frame`, or the result that a delta was decoded to; `None` until one has arrived."""


@define(eq=False)
class _DialAttempt:
    """An attempt to connect, which all callers share."""

    has_ended: bool = False
    error: Exception | None = None


class Connection:
    """One connection to an agent, after its handshake."""

    def __init__(
        self,
        stream: trio.abc.Stream,
        address: str,
        identity: ClusterIdentity,
        cluster_id: str,
        deltas: codec.DeltaCodec | None = None,
    ) -> None:
        self.ended = trio.Event()
        self._channel = FrameStream(stream, codec.RESULT_BYTES_MAX + codec.FRAMING_BYTES)
        self._address = address
        self._identity = identity
        self._peer_cluster_id = cluster_id
        self._call_numbers = count(1)
        self._pending: dict[int, _PendingCall] = {}
        self._decode_delta = deltas.new_decoder() if deltas else None
        self._is_retired = False

    @property
    def usable(self) -> bool:
        """True if the next call can be sent by this connection."""
        return not self._is_retired and self._identity.accepts(self._peer_cluster_id)

    @property
    def last_contact(self) -> float:
        """When the agent last sent anything."""
        return self._channel.last_contact

    @property
    def has_pending_calls(self) -> bool:
        """True if a call waits for the agent's answer."""
        return bool(self._pending)

    async def call(self, name: str, body: bytes, patience: float = inf) -> object:
        """Call the method `name` with an encoded `body`, and return the result.

        The result is the encoded body of the response, unless it came as a delta. A delta has
        already been decoded. See `Connections.send` for `patience` and for the errors.
        """
        await trio.lowlevel.checkpoint_if_cancelled()
        await self._channel.wait_writable()
        if self.ended.is_set():
            raise Unreachable(f"the connection to the agent at {self._address} has closed")
        has_silence_limit = patience < inf
        number = next(self._call_numbers)
        pending = _PendingCall()
        sent_at = trio.current_time()
        self._pending[number] = pending
        self._channel.put(Frame(CALL, number, name, body))
        try:
            if has_silence_limit:  # otherwise only `_monitor_liveness` detects a silent agent
                await self._wait_while_responsive(pending, patience)
            else:
                await pending.ended.wait()
        finally:
            del self._pending[number]
            if not pending.ended.is_set():
                self._abandon(number, sent_at)
        return self._result_of(pending)

    def _abandon(self, number: int, sent_at: float) -> None:
        """Tell the agent to cancel a call that its caller has given up.

        If the agent has sent nothing since the call, the connection may be dead, and is retired.
        """
        self._channel.put(Frame(CANCEL, number))
        is_silent = self._channel.last_contact <= sent_at
        is_late = sent_at <= trio.current_time() - LATE_SECONDS
        if is_silent and is_late:
            self.retire()

    def _result_of(self, pending: _PendingCall) -> object:
        """Return the result of a call that has ended, or raise its error."""
        if pending.answer is None:
            lost = ConnectionLost(
                f"contact with the agent at {self._address} was lost before it answered"
            )
            lost.last_contact = self._channel.last_contact
            raise lost
        if not isinstance(pending.answer, Frame):  # a delta, which `_handle_frame` has decoded
            return pending.answer
        if pending.answer.kind == FAILURE:
            raise error_of(pending.answer)
        return pending.answer.body

    async def _wait_while_responsive(self, pending: _PendingCall, patience: float) -> None:
        """Wait for an answer; raise `AgentSilent` if nothing arrives for `patience` seconds.

        The wait is divided into rounds. With a single deadline, a pause of this process would look
        like silence of the agent.
        """
        silent_rounds = 0
        while silent_rounds < PATIENCE_ROUNDS:
            if silent_rounds == 1:  # a single ping, which a busy but healthy agent will answer
                self._channel.put(Frame(PING))
            last_contact = self._channel.last_contact
            with trio.move_on_after(patience / PATIENCE_ROUNDS):
                await pending.ended.wait()
            if pending.ended.is_set():
                return
            if self._channel.last_contact == last_contact:
                silent_rounds += 1
            else:
                silent_rounds = 0
        raise AgentSilent(f"the agent at {self._address} has been silent for {patience:.1f} s")

    def retire(self) -> None:
        """Take no further calls, and close once the pending ones have ended."""
        self._is_retired = True

    async def run(self) -> None:
        """Carry calls and responses until the connection closes. Log a transport error."""
        try:
            async with self._channel.stream, trio.open_nursery() as nursery:
                nursery.start_soon(self._channel.write)
                nursery.start_soon(self._monitor_liveness, nursery.cancel_scope)
                await self._receive_responses()
                nursery.cancel_scope.cancel()
        except* TRANSPORT_ERRORS as group:
            text = "connection to the agent at %(address)s: %(error)s"
            reason = str(first_error(group))
            log_event(INFO, "connection_lost", text, address=self._address, error=reason)

    async def _receive_responses(self) -> None:
        """Handle the agent's frames until the stream ends, then fail the pending calls."""
        try:
            while frame := await self._channel.receive():
                self._handle_frame(frame)
        finally:
            self._close()

    def _close(self) -> None:
        """Refuse further calls, and wake the pending ones, which then raise `ConnectionLost`."""
        self._is_retired = True
        self.ended.set()
        for pending in self._pending.values():
            pending.ended.set()

    async def _monitor_liveness(self, scope: trio.CancelScope) -> None:
        """Close the connection when it is idle or retired, or when the agent hangs."""
        channel = self._channel
        unanswered_pings = 0
        while self._is_needed():
            last_contact = channel.last_contact
            await trio.sleep(PING_SECONDS)
            is_overdue = self.has_pending_calls and channel.last_contact == last_contact
            if not is_overdue:
                unanswered_pings = 0
            elif unanswered_pings < PINGS_MAX:
                unanswered_pings += 1
                channel.put(Frame(PING))
            else:
                raise trio.TooSlowError("the agent does not respond")
        self._is_retired = True
        scope.cancel()

    def _is_needed(self) -> bool:
        """Return whether calls are pending, or further ones are likely to use this connection."""
        is_idle = trio.current_time() - self._channel.last_contact >= IDLE_SECONDS_MAX
        return self.has_pending_calls or (self.usable and not is_idle)

    def _handle_frame(self, frame: Frame) -> None:
        """Hand a response to its call, or note the agent's new cluster ID.

        Raises:
            OtherCluster: the response comes from a cluster that this end no longer uses.

        """
        if frame.kind == HELLO:
            self._peer_cluster_id = Hello.from_frame(frame).cluster_id
            self._identity.learn(self._peer_cluster_id)
            return
        cluster_ids_differ = self._peer_cluster_id and self._peer_cluster_id != self._identity.id
        if cluster_ids_differ:
            # Since the call was sent, either end may have learned of a recovery.
            self._identity.check(self._peer_cluster_id)
            self._identity.follow(self._peer_cluster_id)
        answer: object = frame
        if frame.kind == DELTA and self._decode_delta is not None:
            # Decode it even if its caller has given up, because the next delta builds on it.
            answer = self._decode_delta(frame.body)
        pending = self._pending.get(frame.number)
        if pending is not None:  # otherwise the frame is a ping, or its caller has given up
            pending.answer = answer
            pending.ended.set()


class Connections:
    """Connections to any number of agents. They are opened when needed, and end with the nursery.

    `open_stream` replaces TCP, and `source` is the local address from which TCP connects.
    """

    def __init__(
        self,
        nursery: trio.Nursery,
        handshake: Handshake,
        *,
        random: Random | None = None,
        source: str | None = None,
        open_stream: on_trio.OpenStream | None = None,
        deltas: codec.DeltaCodec | None = None,
    ) -> None:
        self.identity: ClusterIdentity = handshake.identity
        """The cluster of this end. No call goes to an agent of another one."""
        self._nursery = nursery
        self._handshake = handshake
        self._random = random or Random()
        self._source = source
        self._open_stream = open_stream
        self._deltas = deltas
        self._open_connections: dict[Address, Connection] = {}
        self._dialers = BoundedDict[Address, Dialer](DIALERS_MAX)
        self._attempts: dict[Address, _DialAttempt] = {}
        self._dial_waiters = trio.lowlevel.ParkingLot()
        """The tasks that wait for the end of any attempt."""

    @property
    def last_contact(self) -> float:
        """When the longest-silent agent with a pending call last sent data; `inf` if none."""
        busy = (peer for peer in self._open_connections.values() if peer.has_pending_calls)
        return min((peer.last_contact for peer in busy), default=inf)

    async def call(
        self, address: Address, method: Method[P, T], /, *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Call a method that the agent at an address offers, without a token."""
        result: T = await self.send(address, call_of(method, args, kwargs))
        return result

    async def send(self, address: Address, call: AgentCall, *, patience: float = inf) -> Any:
        """Send a call to one agent, and return its result or raise the method's error.

        Args:
            address: the agent, which is dialed if necessary.
            call: the method and its arguments.
            patience: the seconds for which the agent may be silent, even to pings. By default the
                call waits for as long as the connection stays open.

        Raises:
            Unreachable: the call was not sent.
            ConnectionLost: the call was sent, but no response arrived. If `patience` ran out, this
                is an `AgentSilent`.

        """
        body = codec.encode_call(call)
        await self.reach([address])
        connection = self._open_connections[address]
        result = await connection.call(call.offer.name, body, patience)
        if isinstance(result, bytes):  # still encoded; only a delta is decoded by the connection
            return codec.decode_result(call.offer, result)
        return result

    async def send_to_any(
        self,
        addresses: Callable[[], Iterable[Address]],
        call: AgentCall,
        timeout: float,
        *,
        on_send: Callable[[Address], None] = lambda _address: None,
    ) -> Any:
        """Send a call to one of several agents, and return its result.

        Args:
            addresses: returns the agents to choose from, before each attempt.
            call: the method and its arguments.
            timeout: the seconds for which to retry after the first failure.
            on_send: called with the chosen agent before each send.

        Raises:
            NoServers: no agent answered in time, or these connections are closed.
            ConnectionLost: the response was lost, and the call is not repeatable.

        """
        deadline: float | None = None
        retry_delays = pauses(BACKOFF_MIN, BACKOFF_MAX, self._random)
        while True:
            try:
                address = await self.reach(list(addresses()))
                on_send(address)
                return await self.send(address, call)
            except (Unreachable, ConnectionLost) as error:
                may_have_run = isinstance(error, ConnectionLost)
                if may_have_run and not call.offer.repeatable:
                    raise
                if deadline is None:  # the timeout starts at the first failure
                    deadline = trio.current_time() + timeout
                if trio.current_time() >= deadline or self._is_closed:
                    raise NoServers(error.reason) from error.__cause__
            retry_at = trio.current_time() + next(retry_delays)
            await trio.sleep_until(min(retry_at, deadline))
            await take_turn()  # or thousands of retries would starve the dial that they wait for

    async def reach(self, addresses: Sequence[Address], *, in_order: bool = False) -> Address:
        """Return the first of these agents that is connected, or else the first that answers.

        The agents are dialed in order, each with a head start over the next one. With `in_order`,
        an agent is dialed even if a later one is already connected. Raise `Unreachable` if none
        answers.
        """
        if not in_order:
            connected = self._first_connected(addresses)
            if connected is not None:
                return connected
        return await self._dial_staggered(addresses)

    async def _dial_staggered(self, addresses: Sequence[Address]) -> Address:
        """Dial the agents in order, `ATTEMPT_DELAY` apart, and return the first that connects.

        If all attempts so far have failed, the next starts at once. Raise `Unreachable` at the end.
        """
        attempts: list[_DialAttempt] = []
        for position, address in enumerate(addresses, start=1):
            candidates = addresses[:position]
            if not self._is_connected(address):
                await self._wait_to_dial()
            if connected := self._first_connected(candidates):
                return connected
            attempts.append(self._start_dial(address))
            is_last = position == len(addresses)
            head_start = inf if is_last else ATTEMPT_DELAY
            with trio.move_on_after(head_start):
                if connected := await self._wait_connected(candidates, attempts):
                    return connected
        raise _unreachable(attempts)

    async def _wait_connected(
        self, addresses: Sequence[Address], attempts: list[_DialAttempt]
    ) -> Address | None:
        """Wait until one of these agents is connected; return `None` if all attempts end first."""
        while not all(attempt.has_ended for attempt in attempts):
            await self._dial_waiters.park()
            if connected := self._first_connected(addresses):
                return connected
        return None

    def expect_balancer(self, address: Address) -> None:
        """Record that a previously dialed address may be a load balancer; see `Dialer.tries`."""
        self._dialers[address].tries = BALANCER_TRIES

    def avoid(self, address: Address) -> None:
        """Make the next call to this address use a new connection.

        A DNS name or a load balancer may then lead to a different agent.
        """
        if (connection := self._open_connections.get(address)) is not None:
            connection.retire()
        if (dialer := self._dialers.get(address)) is not None:
            dialer.avoid(address, trio.current_time())

    async def wait_end(self, address: Address) -> None:
        """Wait until the connection to this address, if any, has closed."""
        if (connection := self._open_connections.get(address)) is not None:
            await connection.ended.wait()

    async def open_stream(
        self, address: Address, purpose: str, detail: str = "", *, relayed: bool = False
    ) -> trio.abc.Stream:
        """Return a stream for another protocol; raise `Unreachable`, or the agent's refusal.

        Args:
            address: the agent to dial.
            purpose: the protocol, such as `REGISTRY`.
            detail: an argument for the agent's handler of that protocol, such as a data centre.
            relayed: the stream will carry the bytes of a program.

        """
        await self._wait_to_dial()
        stream, hello = await self._dial(address, purpose, detail, relayed=relayed)
        self.identity.learn(hello.cluster_id)
        return stream

    async def _wait_to_dial(self) -> None:
        """In a client, wait for a turn before dialing.

        If thousands of clients in one process dialed at once, all their handshakes would time out.
        """
        if self._is_client:
            await take_turn()

    def _is_connected(self, address: Address) -> bool:
        connection = self._open_connections.get(address)
        return connection is not None and connection.usable

    def _first_connected(self, addresses: Sequence[Address]) -> Address | None:
        return next(filter(self._is_connected, addresses), None)

    def _start_dial(self, address: Address) -> _DialAttempt:
        """Start an attempt to connect, or return the one that is in progress."""
        self._raise_if_closed()
        if address not in self._attempts:
            self._attempts[address] = _DialAttempt()
            self._nursery.start_soon(self._run_connection, address)
        return self._attempts[address]

    async def _run_connection(self, address: Address) -> None:
        """Dial an agent, report the outcome to all waiters, and run the connection."""
        attempt = self._attempts[address]
        try:
            stream, hello = await self._dial(address, RPC_PURPOSE, detail="")
        except QuorumError as error:
            attempt.error = error
            return
        finally:
            attempt.has_ended = True
            del self._attempts[address]
            self._dial_waiters.unpark_all()
        # An agent also calls peers of other clusters, and must not adopt their ID.
        if self._is_client:
            self.identity.learn(hello.cluster_id)
        connection = Connection(
            stream, format_address(address), self.identity, hello.cluster_id, self._deltas
        )
        self._open_connections[address] = connection
        await connection.run()
        was_replaced = self._open_connections.get(address) is not connection
        if not was_replaced:
            del self._open_connections[address]

    async def _dial(
        self, address: Address, purpose: str, detail: str, *, relayed: bool = False
    ) -> tuple[trio.abc.Stream, Hello]:
        """Connect and shake hands; return the stream and the agent's `Hello`.

        The arguments and errors are the same as for `open_stream`.
        """
        self._raise_if_closed()
        dialer = self._dialer_for(address)
        shake_hands = partial(self._client_handshake, purpose, detail, relayed=relayed)
        try:
            outcome = await on_trio.dial(
                dialer,
                shake_hands,
                self._nursery,
                source=self._source,
                open_stream=self._open_stream,
            )
        except DialError as error:
            cause = error.errors[-1] if error.errors else error
            raise Unreachable(f"no agent was reached at {error}") from cause
        if isinstance(outcome, Declined):
            await trio.aclose_forcefully(outcome.stream)
            raise outcome.error
        return outcome.stream, outcome.hello

    def _dialer_for(self, address: Address) -> Dialer:
        """Return the dialer of an address, and create it if necessary."""
        if address not in self._dialers:
            dialer = Dialer([address], seconds=DIAL_SECONDS_MAX, faults=TRANSPORT_ERRORS)
            self._dialers.put(address, dialer)
        return self._dialers[address]

    async def _client_handshake(
        self, purpose: str, detail: str, raw: trio.abc.Stream, address: Address, *, relayed: bool
    ) -> Accepted | Declined:
        """Set the options of a new socket, then run `Handshake.client_handshake` on it."""
        if isinstance(raw, trio.SocketStream):
            keep_alive(raw)
            # The agent detects the death of this process when the socket closes, so a forked child
            # must not keep it open.
            close_in_children(raw)
        return await self._handshake.client_handshake(
            purpose, detail, raw, address, relayed=relayed
        )

    @property
    def _is_client(self) -> bool:
        """True for a program, as opposed to an agent."""
        return not self._handshake.name

    @property
    def _is_closed(self) -> bool:
        return self._nursery.cancel_scope.cancel_called

    def _raise_if_closed(self) -> None:
        if self._is_closed:
            raise Unreachable("this agent or client is closed")


def _unreachable(attempts: list[_DialAttempt]) -> Unreachable:
    """Return the error for attempts that have all failed."""
    errors = [attempt.error for attempt in attempts if attempt.error is not None]
    default_reason = "the agent has closed the connection" if attempts else NO_SERVER
    reasons = "; ".join(map(reason_of, errors))
    unreachable = Unreachable(reasons or default_reason)
    unreachable.__cause__ = _most_useful_cause(errors)
    return unreachable


def _most_useful_cause(errors: list[Exception]) -> BaseException | None:
    """Return the cause of one of the errors. Prefer an `OSError`, which says a retry may help."""
    for error in errors:
        if isinstance(error.__cause__, OSError):
            return error.__cause__
    return errors[0].__cause__ if errors else None

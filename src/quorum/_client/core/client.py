"""The client state machine, which retries each request until it gets a response or times out.

A driver reports events through the public methods, then calls `step` until there are no more
effects. It must also call `step` at `output.deadline`.

The state is in two parts. `ClientCore` decides what a reply or a timeout means for each of them.
Calls go only from left to right:

    ClientCore  ->  ConnectionPool  ->  RequestQueues  ->  Output
"""

from __future__ import annotations

from collections.abc import Sequence
from math import inf
from random import Random
from typing import Any, Final

from quorum._calls import protocol
from quorum._calls.throttle import SUSPENDED_SECONDS, Throttle
from quorum._client.core.choice import CONNECTION_ERRORS, Dial, LockedOut
from quorum._client.core.cluster import KnownCluster
from quorum._client.core.connection import CHECK_SECONDS, ClientConnection
from quorum._client.core.output import ClientEffect, Output
from quorum._client.core.pool import ConnectionPool
from quorum._client.core.queues import RequestQueues, retry_refused_error
from quorum._client.core.requests import WATCH, WRITE, ClientRequest, RemoteCall
from quorum.errors import (
    ChangeRefused,
    Denied,
    Indeterminate,
    MachineTooOld,
    Overloaded,
    SessionExpired,
    Unavailable,
)
from quorum.net._tls import BaseTls
from quorumkit._dialer.policy import DialError
from quorumkit._error_codes import code_of, with_code
from quorumkit._errors import reason_of
from quorumkit._net.addresses import Address

CONNECTION_STALE_SECONDS: Final = 25.0
"""After this long without keepalives the server may have hung up, so the client connects again."""

_REFUSALS: Final = (TypeError, ValueError, ChangeRefused, Denied)


class ClientCore:
    """The requests, the session and the connections of one client.

    Args:
        cluster: the known servers.
        tls: the client's certificate.
        timeout: seconds after which a call fails.
        random: chooses the first server, the pauses and the IDs of reads.
        idle_timeout: seconds without calls after which the connection is closed.

    """

    def __init__(
        self,
        cluster: KnownCluster,
        tls: BaseTls | None,
        timeout: float,
        random: Random,
        *,
        idle_timeout: float = inf,
    ) -> None:
        self._cluster = cluster
        self._tls = tls
        self._timeout = timeout
        self.output: Output = Output()
        self._queues = RequestQueues(self.output, timeout, idle_timeout, random)
        self._pool = ConnectionPool(self.output, self._queues, cluster, random)

    @property
    def is_closed(self) -> bool:
        """True once `close` was called."""
        return self._queues.is_closed

    # What the callers do.

    def submit(self, calls: Sequence[RemoteCall[Any]], now: float) -> None:
        """Begin calls that were made together."""
        self._queues.submit(calls, now)

    def cancel(self, call: RemoteCall[Any]) -> None:
        """Note that a caller has given up."""
        self._queues.cancel(call)

    def close(self) -> None:
        """Fail all pending and future calls, and disconnect. It does not wait for any server."""
        self.output.deadline = inf
        self._queues.close()
        self._pool.close()

    # What the network does.

    def new_connection(self, server: Address) -> ClientConnection:
        """Return the state for a handshake. This changes nothing, so any thread may call it."""
        return ClientConnection(server, self._cluster, self._tls)

    def connected(self, dial: Dial, connection: ClientConnection, now: float) -> None:
        """Take a connection that has passed its handshake."""
        self._pool.connected(dial, connection, now)

    def dial_failed(self, dial: Dial, error: DialError, now: float) -> None:
        """Note that no server was reached."""
        self._pool.dial_failed(dial, error, now)

    def received(self, connection: ClientConnection, data: bytes, now: float) -> None:
        """Take bytes from a server. Empty data means end of file."""
        if connection not in self._pool.connections:
            return
        if connection.is_within_frame:
            self._queues.busy_seconds += now - connection.received_at
        connection.received_at = now
        hello_reply = connection.hello_reply
        try:
            replies = connection.receive(data)
        except (OSError, *CONNECTION_ERRORS) as error:
            self.disconnected(connection, reason_of(error), now)
            return
        if hello_reply is not None and connection.hello_reply is not hello_reply:
            self._pool.handle_later_hello(connection, hello_reply, now)
        for reply in replies:
            number = reply[0]
            if (request := connection.requests.get(number)) is not None:
                self._handle_reply(request, connection, reply, now)
            elif number == connection.probe_number:
                self._pool.handle_probe_reply(connection, reply, now)
            elif connection is self._pool.current:
                self._queues.busy_seconds += protocol.busy_seconds_of(reply)

    def disconnected(self, connection: ClientConnection, reason: str, now: float) -> None:
        """Note that a connection has broken."""
        self._pool.disconnected(connection, reason, now)

    # Sending requests.

    def step(self, now: float) -> list[ClientEffect]:
        """Run any due work; return its effects and the effects of all earlier events."""
        queues = self._queues
        pool = self._pool
        output = self.output
        if not queues.is_closed:
            if now >= output.deadline:
                self._run_timers(now)
            for throttle in queues.throttles.values():
                if throttle.waiting:
                    self._fail_overdue_calls(throttle, now)
                    queues.start_waiting_calls(throttle, now)
            if queues.unsequenced_writes:
                queues.assign_sequence_numbers(now)
            if queues.ready and pool.current is not None:
                self._send_ready(pool.current, now)
            if pool.current is None or pool.needs_better_server:
                pool.dial_when_due(now)
            pool.flush()
        effects, output.effects = output.effects, []
        return effects

    def _send_ready(self, connection: ClientConnection, now: float) -> None:
        assert connection.hello_reply is not None
        cluster_id = connection.hello_reply.members.cluster_id
        if cluster_id == self._cluster.id:
            self._queues.send_ready(connection, cluster_id, now)
        else:  # the client's other core has met the recovered cluster
            self._pool.retire(connection, "its cluster was replaced by a recovery", now)

    # Replies.

    def _handle_reply(
        self, request: ClientRequest, connection: ClientConnection, reply: list[Any], now: float
    ) -> None:
        if len(reply) == 3 and reply[1] == protocol.PART:
            self._queues.take_answers(request, reply[2], now)
            return
        request.end_attempt()
        try:
            result = protocol.result_of(reply)
        except Exception as error:  # noqa: BLE001 - the server's error, for the callers
            self._handle_error_reply(request, connection, error, now)
            return
        if request is self._queues.session_request:
            self._queues.take_session(request, result)
            return
        self._pool.choice.note_success(connection.server)
        request.view.is_connected = True
        request.count_out(answered_at=now)
        if request.is_batch:
            if request.session is not None:
                request.session.note_answer(request.sent_at)
            self._queues.take_answers(request, result, now)
            if request.pending_count:
                self._queues.fail(request, Indeterminate("the reply is incomplete"))
            self._pool.maybe_dial_leader(connection, now)
        elif request.operation == WATCH and result is protocol.POLL_AGAIN:
            self._queues.poll_again(request, now)
        else:
            self._queues.complete_call(request, 0, result)

    def _handle_error_reply(
        self, request: ClientRequest, connection: ClientConnection, error: Exception, now: float
    ) -> None:
        """Decide whether another attempt can succeed, and where."""
        if isinstance(error, MachineTooOld):
            request.outdated_servers |= {*connection.addresses}
            request.too_old_code = code_of(error)
            if request.outdated_servers.issuperset(self._cluster.names):
                error = with_code(TypeError(reason_of(error)), code_of(error))
        if isinstance(error, Overloaded):  # the other servers would say the same
            self._queues.retry_after_pause(request, now)
            self._pool.choice.note_failure(connection.server, reason_of(error), now)
        elif isinstance(error, Unavailable | Indeterminate | MachineTooOld):
            if reason_of(error) == protocol.SLOW_QUERY:
                request.set_suspect()
            if request.operation == "transfer" and connection.hello_reply is not None:
                self._pool.choice.prefer_leader(connection.hello_reply)
            self._pool.retire(connection, reason_of(error), now)
            may_have_arrived = isinstance(error, Indeterminate)
            self._pool.retry_elsewhere(request, now, may_have_arrived=may_have_arrived)
        elif isinstance(error, SessionExpired) and request.session is not None:
            self._queues.retry_in_new_session(request, error)
        elif request.in_doubt and isinstance(error, _REFUSALS):
            self._queues.fail(request, retry_refused_error(error))
        else:
            self._pool.choice.note_success(connection.server)
            request.count_out(answered_at=now)
            self._queues.fail(request, error)

    # Time.

    def _run_timers(self, now: float) -> None:
        if now >= self.output.check_at:
            self._run_periodic_checks(now)
        self.output.deadline = self.output.check_at
        for request in list(self._queues.requests):
            if now >= request.deadline:
                self._time_out(request, now)
            else:
                self._queues.resume_if_due(request, now)

    def _run_periodic_checks(self, now: float) -> None:
        queues = self._queues
        pool = self._pool
        seconds_late = now - self.output.check_at
        if seconds_late >= SUSPENDED_SECONDS:
            queues.extend_deadlines(seconds_late, now)
        if seconds_late >= CONNECTION_STALE_SECONDS:
            pool.release_current()
        pool.check(now)
        queues.check(now)
        self._extend_backup_deadline(now)
        if not queues.requests and now >= queues.idle_at:
            pool.release_current()
        self.output.check_at = inf
        is_waiting = queues.requests or any(other.awaits_reply for other in pool.connections)
        if is_waiting or pool.current:
            self.output.start_checks(now)

    def _extend_backup_deadline(self, now: float) -> None:
        """Wait for a snapshot, however large the state is, as long as its server is healthy.

        An attempt counts only once it has lasted, so that servers that keep refusing time out.
        """
        connection = self._pool.current
        if connection is not None and connection.has_backup and not connection.suspect_reason:
            for request in connection.requests.values():
                if request.operation == "backup" and now - request.sent_at >= CHECK_SECONDS:
                    request.deadline = now + self._timeout

    def _fail_overdue_calls(self, throttle: Throttle[RemoteCall[Any]], now: float) -> None:
        for call in throttle.take_overdue(now):
            if refusal := throttle.refusal(now):
                self._count_refusals("do" if call.writes else "read", 1)
            error = refusal or self._timeout_error(call.operation, in_doubt=False)
            self._queues.end_call(call, error)

    def _time_out(self, request: ClientRequest, now: float) -> None:
        awaits_session = request.operation == WRITE and not request.session
        awaited = self._queues.session_request if awaits_session else request
        current = self._pool.current
        error = self._timeout_error(request.operation, in_doubt=request.may_have_happened)
        is_sent_late = request.connection and now - request.sent_at < self._timeout / 2
        if request.operation == WATCH and not request.is_long_poll:
            if request.connection is not None:  # it will retry; no other server is quicker
                request.set_suspect()
        elif request.throttle and is_sent_late and (refusal := request.throttle.refusal(now)):
            if not request.may_have_happened:  # only a read can be refused after it was sent
                error = refusal
                self._count_refusals("read", request.pending_count)
        elif awaited is not None and current is not None and awaited.connection is current:
            self._pool.retire(current, "it has not answered in time", now)
        self._queues.fail(request, with_code(error, request.too_old_code))

    def _timeout_error(self, operation: str, *, in_doubt: bool) -> Exception:
        reason = self._pool.choice.problems or "no server has answered"
        kind = Indeterminate if in_doubt else Unavailable
        if operation == WATCH and self._pool.choice.has_auth_failed:
            kind = LockedOut
        return kind(f"no success within {self._timeout:g} s. The last error: {reason}")

    def _count_refusals(self, kind: str, count: int) -> None:
        if self._pool.current is not None:
            self._pool.current.refused_calls[kind] += count

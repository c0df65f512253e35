"""The requests of a client, from their start to their end, whichever server gets them.

A write, a read or the start of a watch first passes its `Throttle`. It then becomes part of a
request, which is always in one of these places:

    unsequenced_writes   a write that waits for the session, or for a slot in its window
    ready                waiting for a writable connection
    connection.requests  sent; from now on a write may have happened
    (only in requests)   paused, because the cluster is overloaded
"""

from __future__ import annotations

from collections import deque
from collections.abc import Hashable, Sequence
from copy import copy
from math import inf
from random import Random
from typing import Any, Final

from quorum._calls import protocol
from quorum._calls.retry import backoff_delays, indeterminate
from quorum._calls.session import SessionWindow
from quorum._calls.throttle import QUERY_WINDOW_MIN, UNLIMITED, Throttle
from quorum._client.core.cluster import ClusterView
from quorum._client.core.connection import ClientConnection
from quorum._client.core.output import Output
from quorum._client.core.requests import (
    LONG_POLL,
    OPEN_SESSION,
    READ,
    RENEWAL,
    UNTIMED_WRITE,
    WATCH,
    WRITE,
    ClientRequest,
    RemoteCall,
    in_batches,
)
from quorum._core.messages import ClusterId
from quorum.errors import ClusterRecovered, ConfigError, Denied, Stopped

OUTPUT_BYTES_MAX: Final = 256 << 10
"""One step stops sending after this many bytes.

The other requests stay in the queue. If they are cancelled or time out there, their callers know
that they were never sent.
"""

TIMER_SECONDS_MIN: Final = 0.01
"""The minimum interval between two scans for timed-out requests."""


class RequestQueues:
    """The calls, the requests and the session of one core; see `ClientCore` for the arguments."""

    def __init__(self, output: Output, timeout: float, idle_timeout: float, random: Random) -> None:
        self._output = output
        self._timeout = timeout
        self._random = random
        self._idle_timeout = idle_timeout
        self.idle_at: float = -inf
        """From this time on, a client without requests needs no connection."""
        self.is_closed: bool = False
        self.requests: dict[ClientRequest, None] = {}
        """All requests that have not ended, oldest first."""
        self.unsequenced_writes: deque[ClientRequest] = deque()
        self.ready: deque[ClientRequest] = deque()
        self.busy_seconds: float = 0.0
        """The busy clock of all throttles: the work that servers report, and the time for which
        their replies have occupied the link."""
        self.throttles: dict[Hashable, Throttle[RemoteCall[Any]]] = {
            WRITE: self._new_throttle(timeout),
            UNTIMED_WRITE: self._new_throttle(inf),
            RENEWAL: self._new_throttle(timeout, UNLIMITED),
            WATCH: self._new_throttle(timeout, QUERY_WINDOW_MIN),
        }
        self.session: SessionWindow | None = None
        self.session_request: ClientRequest | None = None
        """The request that opens the next session."""
        self._needs_authorizing_write = False
        """True if the servers open a session only for a write that their class allows."""
        self._authorizing_write: RemoteCall[Any] | None = None
        """The write that `session_request` presents to the servers for authorization."""

    # What the callers do.

    def submit(self, calls: Sequence[RemoteCall[Any]], now: float) -> None:
        """Begin calls that were made together. They share requests as far as possible."""
        for batch in [list(calls)] if len(calls) == 1 else in_batches(calls):
            throttle = self._throttle_of(batch[0])
            if throttle is None or self.is_closed:
                self._start_request(batch, now + self._timeout, now)
            elif throttle.admits(len(batch)) and len(batch) <= throttle.batch_calls_max:
                self._start_request(batch, now + throttle.timeout, now).count_in(throttle, now)
            else:
                for call in batch:
                    throttle.add(call, now)

    def cancel(self, call: RemoteCall[Any]) -> None:
        """Leave a call out of all further attempts, because its caller has given up."""
        request = call.request
        call.request = None
        call.is_done = True
        if request is not None and call in request.calls:
            self._remove_call(request, request.calls.index(call))
        for throttle in self.throttles.values():
            throttle.withdraw(call)

    def close(self) -> None:
        """Fail all pending and future calls."""
        self.is_closed = True
        for request in list(self.requests):
            self.fail(request, closed(in_doubt=request.may_have_happened))
        for throttle in self.throttles.values():
            while throttle.waiting:
                self.end_call(throttle.waiting.popitem()[0], closed(in_doubt=False))

    # Sending requests.

    def _throttle_of(self, call: RemoteCall[Any]) -> Throttle[RemoteCall[Any]] | None:
        throttle = self.throttles.get(kind := call.kind)
        if throttle is None and call.operation == READ:
            throttle = self.throttles[kind] = self._new_throttle(self._timeout, QUERY_WINDOW_MIN)
        return throttle

    def _new_throttle(self, timeout: float, window_min: int = 1) -> Throttle[RemoteCall[Any]]:
        return Throttle(timeout, lambda: self.busy_seconds, window_min)

    def start_waiting_calls(self, throttle: Throttle[RemoteCall[Any]], now: float) -> None:
        """Begin the waiting calls for which the congestion window has room."""
        while calls := throttle.take_batch():
            deadline = min(calls.values()) + throttle.timeout
            for batch in in_batches(list(calls)):
                self._start_request(batch, deadline, now).count_in(throttle, now)
        self._output.wake_at(max(now + TIMER_SECONDS_MIN, throttle.deadline))

    def _start_request(
        self, calls: list[RemoteCall[Any]], deadline: float, now: float
    ) -> ClientRequest:
        request = ClientRequest(calls, deadline)
        self.requests[request] = None
        self.idle_at = now + self._idle_timeout
        if self.is_closed:
            self.fail(request, closed(in_doubt=False))
            return request
        if request.operation == WATCH:
            request.is_long_poll = calls[0].kind == LONG_POLL
        (self.unsequenced_writes if request.operation == WRITE else self.ready).append(request)
        self._output.wake_at(deadline)
        self._output.start_checks(now)
        return request

    def assign_sequence_numbers(self, now: float) -> None:
        """Give writes their sequence numbers, in the order in which they were made."""
        session = self.session
        if session is None or session.is_stale(now):
            if self.session_request not in self.requests:
                self._open_session(now)
            return
        while self.unsequenced_writes and session.free_slots > 0:
            if (request := self.unsequenced_writes.popleft()).pending_count:
                request.session = session
                request.sequence = session.allocate_sequence()
                self.ready.append(request)

    def _open_session(self, now: float) -> None:
        writes = (call for request in self.unsequenced_writes for call in request.calls if call)
        self._authorizing_write = next(writes, None) if self._needs_authorizing_write else None
        authorization = (self._authorizing_write.data,) if self._authorizing_write else ()
        if authorization or not self._needs_authorizing_write:
            call = RemoteCall(OPEN_SESSION, authorization, list, ClusterView())
            self.session_request = self._start_request([call], inf, now)

    def send_ready(self, connection: ClientConnection, cluster_id: ClusterId, now: float) -> None:
        """Send as many of the ready requests as a connection to this cluster takes."""
        while self.ready and not connection.is_full:
            request = self.ready.popleft()
            if not request.pending_count:
                continue
            if request is self.session_request or request.view.admits(cluster_id):
                self._send(request, connection, now)
            else:
                for call in filter(None, request.calls):
                    call.recovered_cluster_id = cluster_id
                self.fail(request, _recovered_error(in_doubt=request.in_doubt))
            if self.ready and connection.output_bytes >= OUTPUT_BYTES_MAX:
                return

    def _send(self, request: ClientRequest, connection: ClientConnection, now: float) -> None:
        try:
            request.number = connection.send(*request.fields())
        except ValueError as error:
            self.fail(request, error)
            return
        request.connection = connection
        request.sent_at = now
        connection.requests[request.number] = request
        connection.has_backup |= request.operation == "backup"
        if request.is_long_poll:
            request.deadline = now + protocol.LONG_POLL_SECONDS + self._timeout

    # Replies.

    def take_answers(self, request: ClientRequest, answers: object, now: float) -> None:
        """Complete the calls of a batch that a reply, or a part of it, answers."""
        for position, answer in protocol.answers_of(answers, len(request.calls)):
            if (call := request.calls[position]) is None:
                continue
            if request.pending_count == 1:  # a part of the reply can end the request
                request.count_out(answered_at=now)
            if request.in_doubt and isinstance(answer, Denied | TypeError):
                self.complete_call(request, position, retry_refused_error(answer))
            elif answer is not protocol.RESEND_ALONE:
                self.complete_call(request, position, answer)
            elif len(request.calls) > 1:
                self._remove_call(request, position)
                alone = self._start_request([call], request.deadline, now)
                alone.count_in(self.throttles[call.kind], now)

    def take_session(self, session_request: ClientRequest, answer: object) -> None:
        """Take the servers' answer to `session_request`."""
        try:
            self.session = SessionWindow(answer, session_request.sent_at)
        except ConfigError as error:
            self.fail(session_request, error)
        else:
            self._remove_call(session_request, 0)

    # Further attempts.

    def retry(self, request: ClientRequest, now: float, *, may_have_arrived: bool) -> None:
        """End a request's attempt, and queue the next one."""
        request.end_attempt()
        request.view.is_connected = False
        request.in_doubt |= request.writes and may_have_arrived
        if request.is_long_poll:
            self._restart_watch(request, now)
        else:
            self.ready.append(request)

    def retry_after_pause(self, request: ClientRequest, now: float) -> None:
        """Pause a request that an overloaded server has refused; `resume_if_due` queues it."""
        if request.operation == WATCH:  # it misses changes until the server has room again
            request.is_long_poll = request.view.is_connected = False
        request.backoff = request.backoff or backoff_delays(self._random)
        request.retry_at = now + next(request.backoff)
        self._output.wake_at(request.retry_at)

    def retry_in_new_session(self, request: ClientRequest, error: Exception) -> None:
        """Let a write whose session has expired wait for the next one, if that is safe."""
        assert request.session is not None
        request.session.has_expired = True
        if request.in_doubt:  # a new session would not know of the earlier attempt
            self.fail(request, indeterminate("the client's session has ended", error))
        else:
            self.unsequenced_writes.appendleft(request)

    def poll_again(self, watch: ClientRequest, now: float) -> None:
        """Repeat a watch whose server has seen no change."""
        watch.set_suspect(is_suspect=False)
        watch.is_long_poll = True
        watch.deadline = now + self._timeout
        self.ready.append(watch)

    def restart_unsent_watches(self, now: float) -> None:
        """Restart the long polls that were made after the connection had ended."""
        for request in self.ready:
            if request.is_long_poll:
                self._restart_watch(request, now)

    def _restart_watch(self, request: ClientRequest, now: float) -> None:
        """Let a watch that has lost its server start again in turn, with a new timeout."""
        for call in filter(None, request.calls):
            call.view.is_connected = False
            call.request = None
            self._remove_call(request, 0)
            self.throttles[WATCH].add(call, now)
        self.throttles[WATCH].restart()

    def suspect_waiting_calls(self) -> None:
        """Set `RemoteCall.is_suspect` in the throttles, whose calls may repeat a sent query."""
        for throttle in self.throttles.values():
            for call in throttle.waiting:
                call.is_suspect = True

    # Finishing requests.

    def complete_call(self, request: ClientRequest, position: int, answer: object) -> None:
        """End one call of a request with its answer or error."""
        call = request.calls[position]
        assert call is not None
        self.end_call(call, answer)
        self._remove_call(request, position)

    def end_call(self, call: RemoteCall[Any], answer: object) -> None:
        """Give a call its answer or error, and have its caller woken."""
        if isinstance(answer, Exception):
            call.error = answer
        else:
            call.answer = answer
        call.is_done = True
        call.request = None
        if call.operation != OPEN_SESSION:
            self._output.effects.append(call)

    def _remove_call(self, request: ClientRequest, position: int) -> None:
        request.calls[position] = None
        request.pending_count -= 1
        if request.pending_count:
            return
        if request.connection is not None and request.operation == WATCH:
            request.connection.send("cancel", request.number)
        request.end_attempt()
        if request.session is not None:
            request.session.release(request.sequence)
        request.count_out()
        self.requests.pop(request, None)

    def fail(self, request: ClientRequest, error: Exception) -> None:
        """Fail all calls. Each gets a copy of the error, to keep tracebacks apart."""
        request.view.is_connected = False
        for position, call in enumerate(request.calls):
            if call is not None:
                self.complete_call(request, position, copy(error))
        if request is self.session_request and not self.is_closed:
            self._fail_unsequenced_writes(error)

    def _fail_unsequenced_writes(self, error: Exception) -> None:
        """Pass the error of `session_request` on to the writes that it concerns."""
        if (write := self._authorizing_write) is not None:  # the next write may have another token
            if (request := write.request) is not None:
                self.complete_call(request, request.calls.index(write), error)
        elif isinstance(error, Denied):
            self._needs_authorizing_write = True
        else:
            while self.unsequenced_writes:
                self.fail(self.unsequenced_writes.popleft(), error)

    # Time.

    def resume_if_due(self, request: ClientRequest, now: float) -> None:
        """Queue a request whose pause is over, and set the timer for its next event."""
        if now >= request.retry_at:
            request.retry_at = inf
            self.ready.append(request)
        self._output.wake_at(max(now + TIMER_SECONDS_MIN, min(request.deadline, request.retry_at)))

    def extend_deadlines(self, seconds: float, now: float) -> None:
        """Extend all deadlines by the time for which the driver was suspended."""
        for request in self.requests:
            postponed = min(request.deadline + seconds, now + self._timeout)
            request.deadline = max(request.deadline, postponed)
        for throttle in self.throttles.values():
            throttle.extend_deadlines(seconds, now)

    def check(self, now: float) -> None:
        """Drop the requests that no caller waits for, and note whether the client is in use."""
        self.ready = deque(request for request in self.ready if request.pending_count)
        self.unsequenced_writes = deque(
            request for request in self.unsequenced_writes if request.pending_count
        )
        if self.session_request in self.requests and not self.unsequenced_writes:
            self._remove_call(self.session_request, 0)
        if self.requests:
            self.idle_at = now + self._idle_timeout


def closed(*, in_doubt: bool) -> Stopped:
    """Return the error for a call of a client that is closed."""
    return Stopped("this client is closed", in_doubt=in_doubt)


def retry_refused_error(error: Exception) -> Exception:
    """Return the error for a refused retry of a call whose earlier attempt is in doubt."""
    return indeterminate("a repetition of the request was refused", error)


def _recovered_error(*, in_doubt: bool) -> ClusterRecovered:
    return ClusterRecovered(
        "the cluster was recovered, or restored from a backup, so acknowledged writes may be lost: "
        "read the state again, and go on",
        in_doubt=in_doubt,
    )

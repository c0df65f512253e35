"""The watches of clients. Each request is a small record, a *poll*, which waits without a task.

1. The polls that arrive together pass one read barrier, so no result is older than one that the
   client got from another server.
2. A poll waits in its shared watch (`quorum._replica.watches`), until that has a different result.
3. It joins the queue of its connection, where one task sends all queued replies in one write.

A poll runs the query itself for its first result, and after the shared run has failed. Only work
that may take long gets a task, so that it delays no other poll.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable, Hashable
from functools import partial
from math import inf
from typing import Any, Final, NamedTuple, TypeAlias
from weakref import WeakValueDictionary

import trio
from attrs import Factory, define, evolve

from quorum._calls import protocol
from quorum._objects.batch_format import BATCH_BYTES_MAX
from quorum._objects.large_results import digest_of_answer
from quorum._objects.rows import Patch, Rows
from quorum._replica.batches import Postponed
from quorum._replica.queries import Query
from quorum._replica.service.sent_rows import SentRows
from quorum._replica.service.time_slices import SLICE_SECONDS, TimeSlices
from quorum._replica.service.work_reports import WorkReports
from quorum._replica.watches import Update, Watcher, Watches
from quorum._server.server import has_state
from quorum.errors import Overloaded, ProtocolError
from quorum.net._connection import Connection

WATCH_BYTES_MAX: Final = 256 << 20
"""Memory for about 400,000 watches of a few queries, or 100,000 of different ones."""

KEPT_RESULTS_MAX = 2
"""The number of different results that stay queued for a congested client.

Identical watches hold the same object, so keeping it costs little, and saves running the query
again. Few clients can be congested at once; see `BUFFER_BYTES_MAX`.
"""

POLL_BYTES: Final = 512
QUERY_BYTES: Final = 2048
TASK_BYTES: Final = 8 << 10
"""The overhead that is charged for a poll, for a query that polls share, and for a task."""

SizedRequest: TypeAlias = tuple[list[Any], int]
"""The fields of a request, and its size in bytes."""

_SHAPES: Final = (
    (int, str, bytes, bytes, bool, bytes),
    (int, str, bytes, bytes, bool, bytes, int, str),
)
"""The types of a request's fields, without and with the options for patches; see `protocol`."""

_MUST_RUN: Final = object()
_MUST_REJOIN: Final = object()


class _Failure(NamedTuple):
    """An error, encoded once for all polls that get it."""

    fields: list[Any]


@define(eq=False, weakref_slot=False)
class _Poll(Watcher):
    """One request of a watch."""

    client: _Client
    number: int
    size: int
    """The bytes that are charged for this poll."""
    received_at: float
    query: Query
    digest: bytes
    """The digest of the client's last answer."""
    waits: bool
    is_retry: bool
    slot: Hashable = None
    """The key of the client's last result in `SentRows`, if it accepts patches."""
    outcome: Any = None
    """In the queue: an answer, a `Patch`, a `_Failure`, `POLL_AGAIN`, or what it must do next."""
    scope: trio.CancelScope | None = None
    """Cancels the poll's task, if it has one."""

    def wake(self, update: Update | None) -> None:
        self.client.enqueue(self, _MUST_RUN if update is None else update.answer)


@define(eq=False)
class _Client:
    """The polls of one connection."""

    connection: Connection
    host: str
    nursery: trio.Nursery
    polls: dict[int, _Poll] = Factory(dict)
    """The unanswered polls by their number, oldest first."""
    queue: deque[_Poll] = Factory(deque)
    """The polls that no longer wait for a change."""
    idle_sender: trio.lowlevel.ParkingLot = Factory(trio.lowlevel.ParkingLot)
    is_congested: bool = False
    kept_results: list[object] = Factory(list)
    """The results that stay in the queue while the client is congested."""

    def enqueue(self, poll: _Poll, outcome: object) -> None:
        """Have the connection's task answer a poll."""
        poll.outcome = outcome
        if self.is_congested:
            self.limit_results(poll)
        if not self.queue:
            self.idle_sender.unpark()
        self.queue.append(poll)

    def limit_results(self, poll: _Poll) -> None:
        """Keep a poll's queued result, or free it. The poll then gets a newer one in its turn.

        A task's result stays, because the next one would join the queue's end and be dropped too.
        """
        result = poll.outcome
        if poll.scope is not None or not isinstance(result, bytes | Patch):
            return
        if not any(result is kept for kept in self.kept_results):
            if len(self.kept_results) < KEPT_RESULTS_MAX:
                self.kept_results.append(result)
            else:
                poll.outcome = _MUST_REJOIN

    async def wait_for_capacity(self, size: int) -> None:
        """Wait until replies can be sent. Few results are kept for the client meanwhile."""
        if not self.connection.has_capacity(size):
            self.is_congested = True
            for poll in self.queue:
                self.limit_results(poll)
            await self.connection.wait_for_capacity(size)
            self.is_congested = False
            self.kept_results.clear()


class Polls:
    """The polls of all clients of one server.

    Args:
        watches: returns the server's shared watches.
        decode_query: decodes a call, given the location of its rows.
        read_barrier: waits until the server's state is current.
        sent_rows: the bases for patches.
        reports: sends the replies.

    """

    def __init__(
        self,
        watches: Callable[[], Watches],
        decode_query: Callable[[bytes, str], Query],
        read_barrier: Callable[[], Awaitable[None]],
        sent_rows: SentRows,
        reports: WorkReports,
    ) -> None:
        self._watches = watches
        self._decode_query = decode_query
        self._read_barrier = read_barrier
        self._sent_rows = sent_rows
        self._reports = reports
        self._time_slices = TimeSlices()  # not those of reads, whose backlog would delay results
        self._clients: dict[Connection, _Client] = {}
        self._queries: WeakValueDictionary[tuple[bytes, str], Query] = WeakValueDictionary()
        """The watched queries. A call includes its token, so only equal callers share a query."""
        self._bytes_used = 0

    @property
    def are_waiting(self) -> bool:
        """True if any client has an unanswered poll."""
        return self._bytes_used > 0

    def receive(
        self, connection: Connection, nursery: trio.Nursery, requests: list[SizedRequest]
    ) -> None:
        """Take the polls of one read. The nursery must last as long as the connection."""
        if (client := self._clients.get(connection)) is None:
            client = self._clients[connection] = _Client(connection, connection.peer_host, nursery)
            nursery.start_soon(self._send_replies, client)
        now = trio.current_time()
        accepted = []
        refusals = bytearray()
        for fields, size in requests:
            if tuple(map(type, fields)) not in _SHAPES or fields[0] in client.polls:
                raise ProtocolError("it sent an invalid watch")
            try:
                accepted.append(self._admit(client, fields, size + POLL_BYTES, now))
            except Exception as error:  # noqa: BLE001 - no request may stop the server
                refusals += protocol.pack_error(fields[0], error)
        if accepted:
            nursery.start_soon(self._begin, client, accepted)
        if refusals:
            if not connection.has_capacity(len(refusals)):
                raise ProtocolError("too many replies wait until it reads them")
            connection.send((bytes(refusals),))

    def cancel(self, connection: Connection, number: int) -> None:
        """Forget a poll that its client has abandoned."""
        if (client := self._clients.get(connection)) and (poll := client.polls.get(number)):
            self._forget(poll)

    def disconnect(self, connection: Connection) -> None:
        """Forget all polls of a closed connection."""
        if client := self._clients.pop(connection, None):
            for poll in list(client.polls.values()):
                self._forget(poll)
            client.queue.clear()

    def expire(self, *, within: float) -> None:
        """Report no change to the polls whose time is up within this many seconds."""
        received_before = trio.current_time() + within - protocol.LONG_POLL_SECONDS
        self._end_waits(protocol.POLL_AGAIN, received_before)
        self._sent_rows.trim()

    def interrupt(self, error: Exception) -> None:
        """Fail the polls that wait for a change. A query that has begun to run stays here."""
        self._end_waits(_failure(error), inf)

    def _end_waits(self, outcome: _Failure | None, received_before: float) -> None:
        for client in self._clients.values():
            for poll in client.polls.values():
                if poll.received_at > received_before:
                    break
                if poll.watch is not None:
                    poll.leave()
                    client.enqueue(poll, outcome)

    def _check_room(self, size: int) -> None:
        if self._bytes_used + size + QUERY_BYTES * len(self._queries) > WATCH_BYTES_MAX:
            raise Overloaded("this server has no room for more watches: use fewer, broader ones")

    def _charge(self, poll: _Poll, size: int) -> None:
        """Count more memory for a poll that has not been forgotten; raise if the server is full."""
        if poll.client.polls.get(poll.number) is poll:
            self._check_room(size)
            poll.size += size
            self._bytes_used += size

    def _admit(self, client: _Client, fields: list[Any], size: int, now: float) -> _Poll:
        """Make the poll for a request. Raise if the server is full, or the call is invalid."""
        self._check_room(size)
        number, _, call, digest, waits, retry_mark, *patch_options = fields
        watch_id, location = patch_options or (0, "")
        if (query := self._queries.get((call, location))) is None:
            query = self._queries[call, location] = self._decode_query(call, location)
        is_retry = retry_mark.startswith(protocol.RETRY_MARK)
        poll = client.polls[number] = _Poll(
            client, number, size, now, query, digest, waits, is_retry, known_fingerprint=digest
        )
        if query.location is not None:
            poll.slot = client.connection, watch_id, query.keys[0]
        self._bytes_used += size
        return poll

    def _forget(self, poll: _Poll) -> None:
        del poll.client.polls[poll.number]
        self._bytes_used -= poll.size
        poll.leave()
        if poll.scope is not None:
            poll.scope.cancel()

    async def _begin(self, client: _Client, polls: list[_Poll]) -> None:
        """Pass a read barrier, and then let each poll wait or run."""
        failure = None
        self._bytes_used += TASK_BYTES
        try:
            await self._read_barrier()
            await self._time_slices.wait()
        except Exception as error:  # noqa: BLE001 - the client gets any error
            failure = _failure(error)
        finally:
            self._bytes_used -= TASK_BYTES
        for poll in polls:
            if client.polls.get(poll.number) is not poll:
                continue
            if failure is None and poll.waits:
                self._join_watch(poll)
            else:
                client.enqueue(poll, failure or _MUST_RUN)

    def _join_watch(self, poll: _Poll) -> None:
        if (base := self._base_of(poll)) is not None:
            poll.known_fingerprint = base.fingerprint
        try:
            self._watches().add(id(poll.query), poll.query, poll)
        except Exception as error:  # noqa: BLE001 - the server has stopped
            poll.client.enqueue(poll, _failure(error))

    def _base_of(self, poll: _Poll) -> Rows | None:
        """Return the client's last result, unless it has been evicted."""
        return None if poll.slot is None else self._sent_rows.find(poll.slot, poll.digest)

    async def _send_replies(self, client: _Client) -> None:
        while True:
            if not client.queue:
                await client.idle_sender.park()
            await self._time_slices.wait()
            if replies := self._take_replies(client):
                await client.wait_for_capacity(len(replies))
                self._reports.send(client.connection, replies)

    def _take_replies(self, client: _Client) -> bytes:
        """Return the frames for as many queued polls as fit in one write, and one time slice."""
        clock = trio.lowlevel.current_clock().current_time
        replies = bytearray()
        ends_at = clock() + SLICE_SECONDS
        while client.queue and len(replies) < BATCH_BYTES_MAX and clock() < ends_at:
            poll = client.queue.popleft()
            if client.polls.get(poll.number) is not poll:
                continue
            try:
                reply = self._reply_or_start_task(poll)
            except Exception as error:  # noqa: BLE001 - no request may stop the server
                reply = protocol.pack_error(poll.number, error)
            if reply:
                replies += reply
                self._forget(poll)
        return bytes(replies)

    def _reply_or_start_task(self, poll: _Poll) -> bytes | None:
        """Return the reply to a queued poll; None if it will join the queue again."""
        outcome, poll.outcome = poll.outcome, None
        if type(outcome) is _Failure:
            return protocol.pack(poll.number, *outcome.fields)
        if outcome is _MUST_REJOIN:
            self._join_watch(poll)
            return None
        try:
            if outcome is _MUST_RUN:
                outcome = self._run(poll)
            if type(outcome) is Patch:
                outcome = self._answer_with_patch(poll, outcome)
        except Postponed as postponed:
            if poll.scope is None:
                self._charge(poll, TASK_BYTES)
            poll.scope = trio.CancelScope()
            poll.client.nursery.start_soon(self._finish, poll, poll.scope, postponed.finish)
            return None
        return protocol.pack(poll.number, None, outcome)

    def _run(self, poll: _Poll) -> bytes | None:
        """Run the query for one poll. Raise `Postponed` if that may take long."""
        runner = self._watches().runner
        query = poll.query
        if poll.is_retry or query.host != poll.client.host:
            query = evolve(query, is_retry=poll.is_retry, host=poll.client.host)
        if runner.machine.in_thread or not has_state(runner.server):
            raise Postponed(partial(runner.answer, query))
        result = runner.answer_or_postpone(query)
        if isinstance(result, Rows):
            raise Postponed(partial(self._encode_rows, poll, result))
        return _if_new(poll, result)

    async def _finish(
        self, poll: _Poll, scope: trio.CancelScope, finish: Callable[[], Awaitable[Any]]
    ) -> None:
        """Do the postponed work of a poll, and put it in the queue again."""
        with scope:
            try:
                await self._time_slices.wait()
                outcome = await finish()
                if isinstance(outcome, Rows):
                    outcome = await self._encode_rows(poll, outcome)
                if isinstance(outcome, bytes):
                    self._charge(poll, len(outcome))
                    outcome = _if_new(poll, outcome)
            except Exception as error:  # noqa: BLE001 - no request may stop the server
                outcome = _failure(error)
            poll.client.enqueue(poll, outcome)

    async def _encode_rows(self, poll: _Poll, rows: Rows) -> Patch | bytes | None:
        base = self._base_of(poll)
        if base is not None and rows.is_same(base):
            return protocol.POLL_AGAIN
        return await self._watches().runner.patch(poll.query, rows, base)

    def _answer_with_patch(self, poll: _Poll, patch: Patch) -> bytes | None:
        """Return the answer, and remember the result that the client then has."""
        if not patch.fits(self._base_of(poll)):
            raise Postponed(partial(self._encode_rows, poll, patch.rows))
        answer = patch.to_bytes(poll.digest)
        digest = patch.rows.digest if patch.spans is None else digest_of_answer(answer)
        self._sent_rows.keep(poll.slot, digest, patch.rows)
        return protocol.POLL_AGAIN if digest == poll.digest else answer


def _if_new(poll: _Poll, answer: bytes) -> bytes | None:
    return protocol.POLL_AGAIN if digest_of_answer(answer) == poll.digest else answer


def _failure(error: Exception) -> _Failure:
    return _Failure(protocol.fields_of(error))

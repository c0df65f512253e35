"""A *call* is what one caller waits for. A *request* carries calls, and is retried as a whole."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator, Sequence
from math import inf
from typing import TYPE_CHECKING, Any, Final, Generic, Protocol, TypeVar

from quorum._calls.protocol import RETRY_MARK
from quorum._calls.throttle import Mark, Throttle
from quorum._client.core.cluster import ClusterView
from quorum._core.messages import ClusterId
from quorum._objects.batch_format import (
    BATCH_BYTES_MAX,
    BATCH_CALLS_MAX,
    CALL_OVERHEAD_BYTES,
    OMITTED_CALL,
)
from quorum._objects.failures import as_original_type
from quorum.errors import ClusterRecovered, CommandFailed

if TYPE_CHECKING:
    from quorum._calls.session import SessionWindow
    from quorum._objects.commands import CommandMethod
    from quorumkit._net.addresses import Address

R = TypeVar("R")

# The operations that `ClientRequest.fields` translates into messages. Any other operation, such as
# "status", is sent under its own name, which `service` matches.
WRITE = "write"
READ = "read"
WATCH = "watch"
OPEN_SESSION = "open_session"

# The values of `RemoteCall.kind` besides the operations, and the kinds of reads.
UNTIMED_WRITE = "untimed"
RENEWAL = "renewal"
LONG_POLL = "poll"

_MUTATING_OPERATIONS: Final = (WRITE, "change", "transfer", "upgrade")
_EXPENSIVE_OPERATIONS: Final = (READ, WATCH, "upgrade", "backup", "backup_part")


class RemoteCall(Generic[R]):
    """One call of a client. The caller makes it, and a driver carries it out.

    Args:
        operation: what the server is to do.
        data: the encoded method call of a write or a read; otherwise a tuple of arguments.
        decode: makes the result from the server's answer.
        view: the cluster that the caller believes to be using.
        command: the method of a write.

    """

    has_no_timeout = False
    """True for a write that has no timeout."""
    is_stale = False
    """True for a read that needs no read barrier."""
    query_name = ""
    """The method of a read. Each is a kind of its own, so that a slow one delays no others."""
    is_suspect = False
    """True if its query may have stopped a server, so that the next one must run it in a thread."""
    data_with_base = b""
    """Replaces the `data` of a read at a server that can send patches."""
    is_done = False
    """True if it has an answer or an error, or was cancelled."""
    answer: Any = None
    error: Exception | None = None
    recovered_cluster_id: ClusterId = ""
    """The new cluster, if the error is `ClusterRecovered`."""
    request: ClientRequest | None = None
    waiter: Any = None
    """Whatever the driver needs in order to wake the caller."""

    def __init__(
        self,
        operation: str,
        data: Any,
        decode: Callable[[Any], R],
        view: ClusterView,
        command: CommandMethod | None = None,
    ) -> None:
        self.operation: str = operation
        self.data: Any = data
        self._decode = decode
        self.view: ClusterView = view
        self.command: CommandMethod | None = command

    @property
    def writes(self) -> bool:
        """True if the call changes something, so that its outcome can be in doubt."""
        return self.operation in _MUTATING_OPERATIONS

    @property
    def kind(self) -> Hashable:
        """Only calls of the same kind share a request, or wait for each other."""
        if self.operation == READ:
            return self.query_name, self.is_stale
        if self.has_no_timeout:
            return UNTIMED_WRITE
        if self.command is not None and self.command.is_urgent:
            return RENEWAL
        if self.operation == WATCH:
            _query, last_digest, *_ = self.data
            if last_digest and self.view.is_connected:
                return LONG_POLL
        return self.operation

    def result(self) -> R:
        """Return the result or raise the error. Only the caller may do this."""
        if self.error is None:
            return self._decode(self.answer)
        if isinstance(self.error, ClusterRecovered):
            self.view.cluster_id = self.recovered_cluster_id
        raise as_original_type(self.error) if isinstance(self.error, CommandFailed) else self.error


class RequestCarrier(Protocol):
    """The part of a `ClientConnection` that is needed to withdraw a request from it."""

    requests: dict[int, ClientRequest]

    def send(self, *fields: object) -> int:
        """Queue a message, and return its number."""
        ...


class ClientRequest:
    """One message to a server, with all its attempts."""

    connection: RequestCarrier | None = None
    """The connection on which the current attempt awaits its reply; None between attempts."""
    number = 0
    """The number of the current attempt on its connection."""
    sent_at: float = -inf
    throttle: Throttle[Any] | None = None
    _mark: Mark
    retry_at = inf
    """The time of the next attempt, after a server has said that it is overloaded."""
    backoff: Iterator[float] | None = None
    in_doubt = False
    """True if an attempt that has ended may have taken effect."""
    session: SessionWindow | None = None
    sequence = 0
    is_long_poll = False
    """True for a watch that asks the server to wait for a change."""
    outdated_servers: frozenset[Address] = frozenset()
    """The servers whose release does not know the query."""
    too_old_code = ""
    """The error code from the last of the `outdated_servers`."""

    def __init__(self, calls: list[RemoteCall[Any]], deadline: float) -> None:
        first = calls[0]
        self.operation: str = first.operation
        self.is_batch: bool = first.operation in (WRITE, READ)
        """True if the server answers each of the calls separately."""
        self.view: ClusterView = first.view
        self.writes: bool = first.writes
        self.is_stale: bool = first.is_stale
        self.calls: list[RemoteCall[Any] | None] = list(calls)
        """The calls by their position in the batch; None for a call that has ended or left."""
        self.pending_count: int = len(calls)
        self.deadline = deadline
        for call in calls:
            call.request = self

    @property
    def is_expensive(self) -> bool:
        """True if another server would begin slow work again, such as a query or a snapshot."""
        return self.operation in _EXPENSIVE_OPERATIONS

    @property
    def may_have_happened(self) -> bool:
        """True if the request changes something, and a server may have received it."""
        return self.in_doubt or (self.writes and self.connection is not None)

    def end_attempt(self) -> None:
        """Stop waiting for a reply to the current attempt, if there is one."""
        if self.connection is not None:
            self.connection.requests.pop(self.number, None)
            self.connection = None

    def count_in(self, throttle: Throttle[Any], now: float) -> None:
        """Take up room in a congestion window, through all attempts, until `count_out`."""
        self.throttle = throttle
        self._mark = throttle.begin_batch(now)
        throttle.in_flight += len(self.calls)

    def count_out(self, answered_at: float | None = None) -> None:
        """Leave the congestion window, if this request is in one."""
        throttle, self.throttle = self.throttle, None
        if throttle is not None and answered_at is not None:
            throttle.answered(len(self.calls), self._mark, answered_at)
        elif throttle is not None:
            throttle.abandoned(len(self.calls))

    def set_suspect(self, *, is_suspect: bool = True) -> None:
        """Set `RemoteCall.is_suspect` for all calls."""
        for call in filter(None, self.calls):
            call.is_suspect = is_suspect

    def _retry_mark(self) -> bytes:
        for call in self.calls:
            if call is not None and call.is_suspect:
                return RETRY_MARK
        return b""

    def fields(self) -> tuple[object, ...]:
        """Return the message of the next attempt, without the calls that were cancelled."""
        if self.is_batch:
            calls = [
                OMITTED_CALL if call is None else call.data_with_base or call.data
                for call in self.calls
            ]
            if self.session is None:
                return "look" if self.is_stale else "read", self._retry_mark(), calls
            return "propose", self.session.header(self.sequence), calls
        (call,) = filter(None, self.calls)
        if self.operation == WATCH:
            query, last_digest, *patch_options = call.data
            retry_mark = self._retry_mark()
            return "watch", query, last_digest, self.is_long_poll, retry_mark, *patch_options
        if self.operation == "change":
            return "change", *call.data, self.in_doubt
        return self.operation, *call.data


def in_batches(calls: Sequence[RemoteCall[Any]]) -> list[list[RemoteCall[Any]]]:
    """Group calls that were made together into those that can share a request."""
    groups: list[list[RemoteCall[Any]]] = []
    open_batches: dict[Hashable, tuple[list[RemoteCall[Any]], int]] = {}
    for call in calls:
        kind = call.kind, call.view
        if call.operation not in (WRITE, READ):
            groups.append([call])
            continue
        size = len(call.data_with_base or call.data) + CALL_OVERHEAD_BYTES
        batch, batch_size = open_batches.get(kind, ([], 0))
        if 0 < len(batch) < BATCH_CALLS_MAX and batch_size + size <= BATCH_BYTES_MAX:
            batch.append(call)
            open_batches[kind] = batch, batch_size + size
        else:
            groups.append([call])
            open_batches[kind] = groups[-1], size
    return groups

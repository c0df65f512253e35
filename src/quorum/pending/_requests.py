"""Tracks pending requests and delivers each result to its caller.

A proposal goes through three stages:

1. *Gathered*: the commands that callers propose between two steps of the core become one event.
2. *Asked*: the core has the event, and will admit or refuse it.
3. *Admitted*: the commands have an index and a term in the log. The entry that is later applied at
   that index decides the outcome. If that entry has the same term, it is this command (Log Matching
   Property, §5.3). If the entry has another term, the command will never be applied. The same holds
   if an entry of a later term is applied *before* that index, because terms never decrease along a
   log.

A server that lost its leader may never apply an entry that decides the outcome. Its callers then
wait for `LEADER_LOST_TIMEOUTS` election timeouts at most. No request waits longer than
`Pending.timeout`. One timer serves all requests, because a cancel scope for each request would cost
much of the throughput.

Each proposal has its own `Future`. Reads that arrive between the same two steps share a
`SharedFuture`, because one confirmation serves them all.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from itertools import count
from math import inf
from typing import Any, Generic, NoReturn, TypeVar, overload

from quorum._config import Config
from quorum._core.effects import Refuse
from quorum._core.events import (
    Event,
    MembersProposed,
    Proposed,
    ReadRequested,
    Tag,
    TransferRequested,
    UpgradeProposed,
)
from quorum._core.messages import (
    MEMBERS_BYTES_MAX,
    Entries,
    Index,
    Members,
    NodeId,
    Term,
    message_bytes,
)
from quorum.codec import COMMANDS_MAX
from quorum.errors import Overloaded
from quorum.pending._futures import (
    Future,
    MakeError,
    RequestGroup,
    SharedFuture,
    interrupted,
    overdue,
    read_timed_out,
    refused,
    skipped,
    stalled,
    superseded,
    timed_out,
)

LEADER_LOST_TIMEOUTS = 10
"""Election timeouts for which a proposal waits for its result after the leader was lost."""

SINGLE_REQUEST_BATCHES = 8
"""After this many consecutive single-request batches, the next request is expected alone too."""


F = TypeVar("F", bound=Future)
S = TypeVar("S", bound=SharedFuture)


class Pending(Generic[F, S]):
    """Tracks a server's outstanding requests.

    Args:
        config: the core's settings.
        clock: returns the core's time in seconds. Needed only for `timeout`.
        futures: subclasses of `Future` and `SharedFuture`, if callbacks are not enough.

    """

    @overload
    def __init__(
        self: Pending[Future, SharedFuture], config: Config, clock: Callable[[], float]
    ) -> None: ...

    @overload
    def __init__(
        self, config: Config, clock: Callable[[], float], *, futures: tuple[type[F], type[S]]
    ) -> None: ...

    def __init__(
        self,
        config: Config,
        clock: Callable[[], float],
        *,
        futures: tuple[type[Any], type[Any]] = (Future, SharedFuture),
    ) -> None:
        self._config = config
        self._clock = clock
        self._future: type[F] = futures[0]
        self._shared_future: type[S] = futures[1]
        self._tags = count(1)
        self._pending_count = 0
        self._pending_max = config.tuning.pending_max
        self._pending_bytes = 0
        """The size of the commands that are gathered or asked."""
        self._unsubmitted_groups: list[RequestGroup] = []
        self._new_reads: dict[tuple[bool, float], S] = {}
        """Reads that the core has not seen yet. Only these may be joined by further callers."""
        self._reads: dict[Tag, S] = {}
        self._events: list[Event] = []
        self._submitted_groups: dict[Tag, RequestGroup] = {}
        self._appended_groups: list[RequestGroup] = []
        self._closed_error: MakeError | None = None
        self._entries_max = min(config.tuning.entries_max, COMMANDS_MAX)
        self._single_request_batches = 0
        self.on_request: Callable[[], None] = lambda: None
        """Called when `gather` has a new event to return.

        The driver may step the core inside this call, so the request may be complete before its
        future is returned.
        """
        self.silent_voters: Callable[[], tuple[NodeId, ...]] = tuple
        """Returns the unresponsive voters, for use in error messages."""
        self.has_watches: bool = False
        """The value of `ReadRequested.has_watches` for the next reads."""
        self.timeout = inf
        """The request timeout, in seconds."""
        self.deadline: float = inf
        """The time, on the driver's clock, at which `expire` must be called."""

    def __len__(self) -> int:
        return self._pending_count

    def has_lone_caller(self) -> bool:
        """Return whether requests have recently been arriving one at a time, and still are."""
        return self._pending_count == 1 and self._single_request_batches >= SINGLE_REQUEST_BATCHES

    # Requests of callers.

    def propose(self, command: bytes) -> F:
        """Request replication of a command."""
        if not isinstance(command, bytes):
            raise TypeError(f"a command is bytes, not {type(command).__name__}")
        group = self._group_with_capacity(1, len(command))
        waiter = self._future()
        group.waiters.append(waiter)
        group.commands.append(command)
        if len(group.waiters) == 1:
            self.on_request()
        return waiter

    def propose_many(self, commands: Sequence[bytes]) -> F:
        """Request replication of several commands, consecutively and atomically."""
        if len(commands) > COMMANDS_MAX:
            raise ValueError(f"{len(commands)} commands in one call, the limit is {COMMANDS_MAX}")
        if set(map(type, commands)) != {bytes}:
            raise TypeError("each command must be bytes")
        waiter = self._future()
        waiter.result_count = len(commands)
        group = self._group_with_capacity(len(commands), sum(map(len, commands)))
        group.waiters.append(waiter)
        group.commands.extend(commands)
        group.has_lists = True
        self.on_request()
        return waiter

    def read(self, *, lease: bool = False, max_age: float = 0.0) -> S:
        """Request a read barrier. Identical requests in one turn share a round (thesis 6.4)."""
        if self._pending_count >= self._pending_max:
            self._reject()
        self._pending_count += 1
        waiter = self._new_reads.get((lease, max_age))
        if waiter is None:
            tag = next(self._tags)
            waiter = self._new_reads[lease, max_age] = self._reads[tag] = self._shared_future()
            waiter.expires = self._next_expiry()
            self._events.append(ReadRequested(tag, lease, max_age, self.has_watches))
            self.on_request()
        else:
            waiter.callers += 1
        return waiter

    def change(self, members: Members, expected: Index | None, *, leaves: bool = False) -> F:
        """Request a membership change. Set `leaves` if the change removes this server."""
        size = len(members.to_bytes())
        limit = MEMBERS_BYTES_MAX // 2
        if size > limit:  # the joint configuration contains the old members as well
            raise ValueError(
                f"the members and their addresses take {size} bytes, the limit is {limit}"
            )
        waiter = self._new_waiter()
        tag = self._register_group(RequestGroup([waiter], change=True, leaves=leaves))
        self._events.append(MembersProposed(tag, members, expected))
        self.on_request()
        return waiter

    def upgrade(
        self, version: int, dry_run_index: Index | None = None, *, is_bootstrap: bool = False
    ) -> F:
        """Request that the cluster switch to this state machine version."""
        waiter = self._new_waiter()
        tag = self._register_group(RequestGroup([waiter]))
        self._events.append(UpgradeProposed(tag, version, dry_run_index, is_bootstrap))
        self.on_request()
        return waiter

    def transfer(self, to: NodeId) -> F:
        """Request a leadership transfer."""
        waiter = self._new_waiter()
        self._events.append(TransferRequested(self._register_group(RequestGroup([waiter])), to))
        self.on_request()
        return waiter

    def gather(self) -> list[Event]:
        """Return the requests since the last call, as events for the core."""
        events, self._events = self._events, []
        for group in self._unsubmitted_groups:
            events.append(Proposed(self._register_group(group), tuple(group.commands)))
        self._unsubmitted_groups.clear()
        self._new_reads.clear()
        if events:
            self._single_request_batches = (
                self._single_request_batches + 1 if self._pending_count == 1 else 0
            )
        return events

    # Answers of the core.

    def admit(self, tag: Tag, first: Index, term: Term) -> None:
        """Record the log index and term assigned to a request."""
        group = self._pop_group(tag)
        group.first = first
        group.stop = first + group.entries
        group.term = term
        group.commands.clear()
        self._appended_groups.append(group)

    def answer(self, tag: Tag, index: Index) -> None:
        """Complete a request and wake its callers."""
        if tag in self._reads:
            self._pop_read(tag).settle(index)
            return
        group = self._pop_group(tag)
        self._pending_count -= len(group.waiters)
        group.settle(index)

    def refuse(self, refusal: Refuse) -> None:
        """Fail a request that the core has rejected."""
        silent = () if refusal.leader else self.silent_voters()
        error = partial(refused, refusal, silent)
        if refusal.tag in self._reads:
            self._pop_read(refusal.tag).fail(error)
        else:
            self._fail(self._pop_group(refusal.tag), error)

    # Results from the log.

    def applied(self, run: Entries, results: Sequence[Any]) -> None:
        """Deliver the results of applied entries, one per entry, to their callers."""
        if len(results) != len(run.terms):
            raise ValueError(
                f"{len(results)} results for {len(run.terms)} entries; no caller was answered: "
                f"give one for each entry, and None for those that are not commands"
            )
        for group in self._appended_groups:
            if group.first <= run.last and group.first < group.stop:
                self._resolve_group(group, run, results)
            elif group.first < group.stop and group.term < run.terms[-1]:
                self._fail(group, superseded)
        self._drop_finished_groups()

    def configured(self, index: Index) -> None:
        """Complete the membership changes up to `index`, which holds a final configuration."""
        for group in self._appended_groups:
            if group.change and group.first == group.stop <= index + 1:
                self._pending_count -= len(group.waiters)
                group.settle(index)
        self._drop_finished_groups()

    def skipped(self, index: Index, term: Term) -> None:
        """Settle requests after a snapshot has replaced all entries up to `index`.

        This server never applies those entries, so the outcome of their requests is unknown. `term`
        is the term of the entry at `index`. A request with a later index and an older term can no
        longer be applied, and fails as superseded.
        """
        for group in self._appended_groups:
            if group.first <= index:
                self._fail(group, skipped)
            elif group.first < group.stop and group.term < term:
                self._fail(group, superseded)
        self._drop_finished_groups()

    def doubt(self, now: float) -> None:
        """Set a deadline for pending results, which may never arrive after a leader change."""
        expires = now + LEADER_LOST_TIMEOUTS * self._config.election_timeout
        for group in self._appended_groups:
            group.expires = min(group.expires, expires)
            group.has_lost_leader = True
            self.deadline = min(self.deadline, group.expires)

    def disk_stalled(self) -> None:
        """Fail requests that are waiting for entries, so callers can try another server."""
        for group in self._appended_groups:
            self._fail(group, stalled)
        self._drop_finished_groups()

    def server_removed(self) -> None:
        """Fail requests that are waiting for entries, which a removed server never receives."""
        for group in self._appended_groups:
            if group.leaves:
                self._pending_count -= len(group.waiters)
                group.settle(group.first)
            else:
                self._fail(group, interrupted)
        self._drop_finished_groups()

    def expire(self, now: float) -> None:
        """Fail the requests whose results are overdue."""
        silent = self.silent_voters()
        for group in self._appended_groups:
            if group.expires <= now:
                self._fail(group, partial(overdue, silent) if group.has_lost_leader else timed_out)
        self._drop_finished_groups()
        for tag in [tag for tag, group in self._submitted_groups.items() if group.expires <= now]:
            self._fail(self._pop_group(tag), timed_out)
        for tag in [tag for tag, waiter in self._reads.items() if waiter.expires <= now]:
            self._pop_read(tag).fail(read_timed_out)
        self._new_reads = {key: it for key, it in self._new_reads.items() if it.expires > now}
        waiting: list[RequestGroup | SharedFuture] = [
            *self._appended_groups,
            *self._submitted_groups.values(),
        ]
        waiting += self._reads.values()
        self.deadline = min((request.expires for request in waiting), default=inf)

    def close(self, error: MakeError) -> None:
        """Fail all requests at shutdown. Later requests raise this error immediately."""
        self._closed_error = self._closed_error or error
        self._pending_max = 0
        for group in self._appended_groups:
            self._fail(group, interrupted)
        for (
            group
        ) in self._submitted_groups.values():  # commands may have been forwarded to the leader
            self._fail(group, interrupted if group.commands else error)
        for group in self._unsubmitted_groups:
            self._fail(group, error)
        for tag in list(self._reads):
            self._pop_read(tag).fail(error)
        self._appended_groups.clear()
        self._unsubmitted_groups.clear()
        self._new_reads.clear()
        self._submitted_groups.clear()
        self._events.clear()
        self.deadline = inf

    def raise_if_closed(self) -> None:
        """Raise the error that was passed to `close`, if any."""
        if self._closed_error is not None:
            raise self._closed_error()

    # Helpers.

    def _new_waiter(self) -> F:
        if self._pending_count >= self._pending_max:
            self._reject()
        self._pending_count += 1
        return self._future()

    def _reject(self) -> NoReturn:
        self.raise_if_closed()
        raise Overloaded(
            f"{self._pending_count} requests wait for an answer here, which is the limit: back "
            f"off, then retry"
        )

    def _group_with_capacity(self, entries: int, size: int) -> RequestGroup:
        """Count a caller, and return the group to which its commands are added.

        The core admits or refuses a group as a whole, so a group is kept to the size of one
        message.
        """
        if size > self._config.command_bytes_max:
            raise ValueError(
                f"{size} bytes in one call are above command_bytes_max "
                f"({self._config.command_bytes_max})"
            )
        if self._pending_count >= self._pending_max:
            self._reject()
        if self._pending_bytes >= self._config.tuning.pending_bytes_max:
            self.raise_if_closed()
            raise Overloaded(
                f"commands of {self._pending_bytes} bytes wait for the leader here, which is the "
                f"limit: back off, then retry"
            )
        self._pending_count += 1
        self._pending_bytes += size
        if self._unsubmitted_groups:
            group = self._unsubmitted_groups[-1]
            count = len(group.commands) + entries
            if (
                count <= self._entries_max
                and message_bytes(count, group.size + size) <= self._config.message_bytes_max
            ):
                group.size += size
                return group
        group = RequestGroup(size=size)
        self._unsubmitted_groups.append(group)
        return group

    def _register_group(self, group: RequestGroup) -> Tag:
        tag = next(self._tags)
        self._submitted_groups[tag] = group
        group.expires = self._next_expiry()
        return tag

    def _next_expiry(self) -> float:
        """Return the time at which a new request fails, and let `deadline` cover it."""
        if self.timeout == inf:
            return inf
        expires = self._clock() + self.timeout
        self.deadline = min(self.deadline, expires)
        return expires

    def _pop_group(self, tag: Tag) -> RequestGroup:
        """Remove and return a group; an empty one if `close` or `expire` has settled it already."""
        group = self._submitted_groups.pop(tag, None) or RequestGroup()
        self._pending_bytes -= group.size
        return group

    def _pop_read(self, tag: Tag) -> S:
        waiter = self._reads.pop(tag)
        self._pending_count -= waiter.callers
        return waiter

    def _resolve_group(self, group: RequestGroup, run: Entries, results: Sequence[Any]) -> None:
        """Answer the callers of this group whose indexes are among these applied entries."""
        start = group.first - run.first
        stop = min(group.stop, run.last + 1) - run.first
        if start < 0:
            raise ValueError(
                f"entry {run.first} was applied before entry {group.first}: report each `Apply` "
                f"to `applied` in order, and each `Restore` to `skipped`"
            )
        matching = _count_entries_of_term(run.terms, start, stop, group.term)
        if matching < stop - start:
            # Another leader's entry replaced this one, and so all that followed it.
            group.first = group.stop
            self._deliver_results(group, results[start : start + matching])
            self._fail(group, superseded)
            return
        group.first = run.first + stop
        if not group.change:
            self._deliver_results(group, results[start:stop])

    def _deliver_results(self, group: RequestGroup, results: Sequence[Any]) -> None:
        before = len(group.waiters)
        group.deliver_results(results)
        self._pending_count -= before - len(group.waiters)

    def _fail(self, group: RequestGroup, error: MakeError) -> None:
        self._pending_count -= len(group.waiters)
        group.fail(error)

    def _drop_finished_groups(self) -> None:
        if self._appended_groups:
            self._appended_groups = [group for group in self._appended_groups if group.waiters]


def _count_entries_of_term(terms: Sequence[Term], start: int, stop: int, term: Term) -> int:
    """Count the consecutive entries of `term` from `start` on, up to `stop`.

    Terms never decrease along a log, so if the first and the last entry have the term, all do.
    """
    if terms[start] == term == terms[stop - 1]:
        return stop - start
    matching = start
    while matching < stop and terms[matching] == term:
        matching += 1
    return matching - start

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
wait for `DOUBT_TIMEOUTS` election timeouts at most. No request waits longer than `Pending.timeout`.
One timer serves all requests, because a cancel scope for each request would cost much of the
throughput.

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
    Group,
    MakeError,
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

DOUBT_TIMEOUTS = 10
"""Election timeouts for which a proposal waits for its result after the leader was lost."""

LONE_BATCHES = 8
"""After so many batches in a row with a single request, the next one is expected to be alone."""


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
        self._waiting = 0
        self._waiting_max = config.tuning.pending_max
        self._bytes = 0
        """The size of the commands that are gathered or asked."""
        self._gathered: list[Group] = []
        self._new_reads: dict[tuple[bool, float], S] = {}
        """Reads that the core has not seen yet. Only these may be joined by further callers."""
        self._reads: dict[Tag, S] = {}
        self._events: list[Event] = []
        self._asked: dict[Tag, Group] = {}
        self._admitted: list[Group] = []
        self._closed: MakeError | None = None
        self._entries_max = min(config.tuning.entries_max, COMMANDS_MAX)
        self._lone_batches = 0
        self.on_request: Callable[[], None] = lambda: None
        """Called when `gather` has a new event to return.

        The driver may step the core inside this call, so the request may be complete before its
        future is returned.
        """
        self.silent_voters: Callable[[], tuple[NodeId, ...]] = tuple
        """Returns the unresponsive voters, for use in error messages."""
        self.timeout = inf
        """The request timeout, in seconds."""
        self.deadline: float = inf
        """The time, on the driver's clock, at which `expire` must be called."""

    def __len__(self) -> int:
        return self._waiting

    def has_lone_caller(self) -> bool:
        """Return whether requests have recently been arriving one at a time, and still are."""
        return self._waiting == 1 and self._lone_batches >= LONE_BATCHES

    # Requests of callers.

    def propose(self, command: bytes) -> F:
        """Request replication of a command."""
        if not isinstance(command, bytes):
            raise TypeError(f"a command is bytes, not {type(command).__name__}")
        group = self._group_with_room(1, len(command))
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
        group = self._group_with_room(len(commands), sum(map(len, commands)))
        group.waiters.append(waiter)
        group.commands.extend(commands)
        group.has_lists = True
        self.on_request()
        return waiter

    def read(self, *, lease: bool = False, max_age: float = 0.0) -> S:
        """Request a read barrier. Identical requests in one turn share a round (thesis 6.4)."""
        if self._waiting >= self._waiting_max:
            self._reject()
        self._waiting += 1
        waiter = self._new_reads.get((lease, max_age))
        if waiter is None:
            tag = next(self._tags)
            waiter = self._new_reads[lease, max_age] = self._reads[tag] = self._shared_future()
            waiter.expires = self._next_expiry()
            self._events.append(ReadRequested(tag, lease, max_age))
            self.on_request()
        else:
            waiter.callers += 1
        return waiter

    def change(self, members: Members, expected: Index | None, *, leaves: bool = False) -> F:
        """Request a membership change. Set `leaves` if the change removes this server."""
        size, limit = len(members.to_bytes()), MEMBERS_BYTES_MAX // 2
        if size > limit:  # the joint configuration contains the old members as well
            raise ValueError(
                f"the members and their addresses take {size} bytes, the limit is {limit}"
            )
        waiter = self._new_waiter()
        tag = self._ask(Group([waiter], change=True, leaves=leaves))
        self._events.append(MembersProposed(tag, members, expected))
        self.on_request()
        return waiter

    def upgrade(self, version: int, rehearsed: Index | None = None, *, founding: bool = False) -> F:
        """Request that the cluster switch to this state machine version."""
        waiter = self._new_waiter()
        tag = self._ask(Group([waiter]))
        self._events.append(UpgradeProposed(tag, version, rehearsed, founding))
        self.on_request()
        return waiter

    def transfer(self, to: NodeId) -> F:
        """Request a leadership transfer."""
        waiter = self._new_waiter()
        self._events.append(TransferRequested(self._ask(Group([waiter])), to))
        self.on_request()
        return waiter

    def gather(self) -> list[Event]:
        """Return the requests since the last call, as events for the core."""
        events, self._events = self._events, []
        for group in self._gathered:
            events.append(Proposed(self._ask(group), tuple(group.commands)))
        self._gathered.clear()
        self._new_reads.clear()
        if events:
            self._lone_batches = self._lone_batches + 1 if self._waiting == 1 else 0
        return events

    # Answers of the core.

    def admit(self, tag: Tag, first: Index, term: Term) -> None:
        """Record the log index and term assigned to a request."""
        group = self._take(tag)
        group.first, group.stop, group.term = first, first + group.entries, term
        group.commands.clear()
        self._admitted.append(group)

    def answer(self, tag: Tag, index: Index) -> None:
        """Complete a request and wake its callers."""
        if tag in self._reads:
            self._take_read(tag).settle(index)
            return
        group = self._take(tag)
        self._waiting -= len(group.waiters)
        group.settle(index)

    def refuse(self, refusal: Refuse) -> None:
        """Fail a request that the core has rejected."""
        silent = () if refusal.leader else self.silent_voters()
        error = partial(refused, refusal, silent)
        if refusal.tag in self._reads:
            self._take_read(refusal.tag).fail(error)
        else:
            self._fail(self._take(refusal.tag), error)

    # Results from the log.

    def applied(self, run: Entries, results: Sequence[Any]) -> None:
        """Deliver the results of applied entries, one per entry, to their callers."""
        if len(results) != len(run.terms):
            raise ValueError(
                f"{len(results)} results for {len(run.terms)} entries; no caller was answered: "
                f"give one for each entry, and None for those that are not commands"
            )
        for group in self._admitted:
            if group.first <= run.last and group.first < group.stop:
                self._decide(group, run, results)
            elif group.first < group.stop and group.term < run.terms[-1]:
                self._fail(group, superseded)
        self._sweep()

    def configured(self, index: Index) -> None:
        """Complete the membership changes up to `index`, which holds a final configuration."""
        for group in self._admitted:
            if group.change and group.first == group.stop <= index + 1:
                self._waiting -= len(group.waiters)
                group.settle(index)
        self._sweep()

    def skipped(self, index: Index, term: Term) -> None:
        """Settle requests after a snapshot has replaced all entries up to `index`.

        This server never applies those entries, so the outcome of their requests is unknown. `term`
        is the term of the entry at `index`. A request with a later index and an older term can no
        longer be applied, and fails as superseded.
        """
        for group in self._admitted:
            if group.first <= index:
                self._fail(group, skipped)
            elif group.first < group.stop and group.term < term:
                self._fail(group, superseded)
        self._sweep()

    def doubt(self, now: float) -> None:
        """Set a deadline for pending results, which may never arrive after a leader change."""
        expires = now + DOUBT_TIMEOUTS * self._config.election_timeout
        for group in self._admitted:
            group.expires, group.has_lost_leader = min(group.expires, expires), True
            self.deadline = min(self.deadline, group.expires)

    def disk_stalled(self) -> None:
        """Fail requests that are waiting for entries, so callers can try another server."""
        for group in self._admitted:
            self._fail(group, stalled)
        self._sweep()

    def server_removed(self) -> None:
        """Fail requests that are waiting for entries, which a removed server never receives."""
        for group in self._admitted:
            if group.leaves:
                self._waiting -= len(group.waiters)
                group.settle(group.first)
            else:
                self._fail(group, interrupted)
        self._sweep()

    def expire(self, now: float) -> None:
        """Fail the requests whose results are overdue."""
        silent = self.silent_voters()
        for group in self._admitted:
            if group.expires <= now:
                self._fail(group, partial(overdue, silent) if group.has_lost_leader else timed_out)
        self._sweep()
        for tag in [tag for tag, group in self._asked.items() if group.expires <= now]:
            self._fail(self._take(tag), timed_out)
        for tag in [tag for tag, waiter in self._reads.items() if waiter.expires <= now]:
            self._take_read(tag).fail(read_timed_out)
        self._new_reads = {key: it for key, it in self._new_reads.items() if it.expires > now}
        waiting: list[Group | SharedFuture] = [*self._admitted, *self._asked.values()]
        waiting += self._reads.values()
        self.deadline = min((each.expires for each in waiting), default=inf)

    def close(self, error: MakeError) -> None:
        """Fail all requests at shutdown. Later requests raise this error immediately."""
        self._closed, self._waiting_max = self._closed or error, 0
        for group in self._admitted:
            self._fail(group, interrupted)
        for group in self._asked.values():  # commands may have been forwarded to the leader
            self._fail(group, interrupted if group.commands else error)
        for group in self._gathered:
            self._fail(group, error)
        for tag in list(self._reads):
            self._take_read(tag).fail(error)
        self._admitted.clear()
        self._gathered.clear()
        self._new_reads.clear()
        self._asked.clear()
        self._events.clear()
        self.deadline = inf

    def raise_if_closed(self) -> None:
        """Raise the error that was passed to `close`, if any."""
        if self._closed is not None:
            raise self._closed()

    # Helpers.

    def _new_waiter(self) -> F:
        if self._waiting >= self._waiting_max:
            self._reject()
        self._waiting += 1
        return self._future()

    def _reject(self) -> NoReturn:
        self.raise_if_closed()
        raise Overloaded(
            f"{self._waiting} requests wait for an answer here, which is the limit: back off, then "
            f"retry"
        )

    def _group_with_room(self, entries: int, size: int) -> Group:
        """Count a caller, and return the group to which its commands are added.

        The core admits or refuses a group as a whole, so a group is kept to the size of one
        message.
        """
        if size > self._config.command_bytes_max:
            raise ValueError(
                f"{size} bytes in one call are above command_bytes_max "
                f"({self._config.command_bytes_max})"
            )
        if self._waiting >= self._waiting_max:
            self._reject()
        if self._bytes >= self._config.tuning.pending_bytes_max:
            self.raise_if_closed()
            raise Overloaded(
                f"commands of {self._bytes} bytes wait for the leader here, which is the limit: "
                f"back off, then retry"
            )
        self._waiting += 1
        self._bytes += size
        if self._gathered:
            group = self._gathered[-1]
            count = len(group.commands) + entries
            if (
                count <= self._entries_max
                and message_bytes(count, group.size + size) <= self._config.message_bytes_max
            ):
                group.size += size
                return group
        group = Group(size=size)
        self._gathered.append(group)
        return group

    def _ask(self, group: Group) -> Tag:
        tag = next(self._tags)
        self._asked[tag] = group
        group.expires = self._next_expiry()
        return tag

    def _next_expiry(self) -> float:
        """Return the time at which a new request fails, and let `deadline` cover it."""
        if self.timeout == inf:
            return inf
        expires = self._clock() + self.timeout
        self.deadline = min(self.deadline, expires)
        return expires

    def _take(self, tag: Tag) -> Group:
        """Remove and return a group; an empty one if `close` or `expire` has settled it already."""
        group = self._asked.pop(tag, None) or Group()
        self._bytes -= group.size
        return group

    def _take_read(self, tag: Tag) -> S:
        waiter = self._reads.pop(tag)
        self._waiting -= waiter.callers
        return waiter

    def _decide(self, group: Group, run: Entries, results: Sequence[Any]) -> None:
        """Answer the callers of this group whose indexes are among these applied entries."""
        start = group.first - run.first
        stop = min(group.stop, run.last + 1) - run.first
        if start < 0:
            raise ValueError(
                f"entry {run.first} was applied before entry {group.first}: report each `Apply` "
                f"to `applied` in order, and each `Restore` to `skipped`"
            )
        happened = _count_from(run.terms, start, stop, group.term)
        if happened < stop - start:
            # Another leader's entry replaced this one, and so all that followed it.
            group.first = group.stop
            self._hand_out(group, results[start : start + happened])
            self._fail(group, superseded)
            return
        group.first = run.first + stop
        if not group.change:
            self._hand_out(group, results[start:stop])

    def _hand_out(self, group: Group, results: Sequence[Any]) -> None:
        before = len(group.waiters)
        group.hand_out(results)
        self._waiting -= before - len(group.waiters)

    def _fail(self, group: Group, error: MakeError) -> None:
        self._waiting -= len(group.waiters)
        group.fail(error)

    def _sweep(self) -> None:
        if self._admitted:
            self._admitted = [group for group in self._admitted if group.waiters]


def _count_from(terms: Sequence[Term], start: int, stop: int, term: Term) -> int:
    """Count the consecutive entries of `term` from `start` on, up to `stop`.

    Terms never decrease along a log, so if the first and the last entry have the term, all do.
    """
    if terms[start] == term == terms[stop - 1]:
        return stop - start
    happened = start
    while happened < stop and terms[happened] == term:
        happened += 1
    return happened - start

"""Determines which watches of a replicated object have a new result, at a bounded cost.

A server reruns the queries after commands. Four rules keep that cheap. They may delay a result,
but never lose the last one.

1. Identical watches share one run. Their callers are records, and need no task.
2. The watches of one function form a *group*, which has one task. The busy groups divide
   `TIME_SHARE` equally, and so do the busy watches of a group. A watch waits only if both it and
   its group have used up their shares, and cheap watches run first, so an expensive watch delays
   only itself.
3. A watch that has read topics is skipped until one of them changes; see `objects.listeners`.
4. A caller that comes late, such as a slow reader, needs a run although nothing has changed. Those
   runs have a smaller budget of their own, so they never throttle the results of other callers.
   It is divided by rule 2 as well.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Hashable
from contextlib import suppress
from contextvars import Context
from itertools import count
from math import inf
from operator import attrgetter, eq
from threading import current_thread, main_thread
from typing import Any, Final, NamedTuple

import trio
from attrs import define, field

from quorum._core.messages import Index
from quorum._objects.large_results import digest_of_answer, is_large
from quorum._objects.listeners import Listener
from quorum._objects.rows import Patch, Rows, RowsFingerprint
from quorum._objects.topics import EVERYTHING, Topic, noting_reads
from quorum._replica.queries import Query, QueryRunner
from quorum._server.server import loop_of
from quorum._values.changes import SeenResult
from quorum._values.immutable import is_shareable
from quorum.errors import QuorumError

TIME_SHARE: Final = 0.25
"""The fraction of a server's time that all watches together may use."""

BURST_SECONDS: Final = 0.05
"""A group may save up its share of this much time, so that cheap queries run without a delay."""

SLICE_SECONDS: Final = 0.01
"""After running queries this long, a group lets other tasks run, and looks for cheaper work."""

THROTTLE_SECONDS_MAX: Final = 10.0
"""The longest throttling after one run, which may have been slow because the process was paused."""

UNUSED_SECONDS: Final = 2.0
"""A watch without callers is kept this long, because they usually ask again at once."""

_UNKNOWN: Final = object()


class Update(NamedTuple):
    """The result of one run of a watch's query."""

    applied: Index
    """The state had at least this entry."""
    answer: Any
    fingerprint: Any
    """Equal for equal results: a `RowsFingerprint`, an answer's digest, or a `SeenResult`."""


_NO_RESULT: Final = Update(-1, _UNKNOWN, _UNKNOWN)


@define(weakref_slot=False)
class _TimeBudget:
    """Limits work to a fraction of the elapsed time."""

    throttled_until: float = -inf

    def spend(self, started_at: float, ended_at: float, share: float) -> None:
        """Count a piece of work, and postpone the next one accordingly."""
        earliest = max(self.throttled_until, started_at - BURST_SECONDS)
        self.throttled_until = min(
            earliest + (ended_at - started_at) / share, ended_at + THROTTLE_SECONDS_MAX
        )


@define(eq=False, weakref_slot=False, kw_only=True)
class Watcher(ABC):
    """A caller that waits for a result which differs from its own; see `Watches.add`."""

    known_fingerprint: Any
    """The `Update.fingerprint` of the result that the caller has."""
    index_min: Index = 0
    """The new result must be from a state with at least this entry."""
    run_min: int = 0
    """The first run that began after this call. An earlier one may have an older result."""
    differing_run: int = -1
    """The last run whose result `compare_in_thread` found to differ from `known_fingerprint`."""
    watch: _SharedWatch | None = None
    """None unless the caller is waiting."""

    @abstractmethod
    def wake(self, update: Update | None) -> None:
        """Take the new result. None means that the query has failed, or the server is stopping."""

    def leave(self) -> None:
        """Stop waiting."""
        if (watch := self.watch) is not None:
            del watch.callers[self]
            watch.new_callers.pop(self, None)
            self.watch = None
            watch.was_used = True


@define(eq=False)
class _WaitingTask(Watcher):
    woken: trio.Event = field(factory=trio.Event)
    update: Update | None = None

    def wake(self, update: Update | None) -> None:
        self.update = update
        self.woken.set()


@define(eq=False, weakref_slot=False)
class _SharedWatch:
    """A query with its arguments, its last result, and the callers that wait for another one."""

    query: Query
    number: int = field(factory=count().__next__)
    """The watch's sequence number, in order of creation."""
    last: Update = _NO_RESULT
    """The latest update, without its answer, so that idle watches need little memory."""
    run_count: int = 0
    """How many runs have begun."""
    milliseconds: int = 0
    """The duration of the last run. It is rounded down, so that cheap watches run in the order of
    their creation, and the results for one client are ready together."""
    budget: _TimeBudget = field(factory=_TimeBudget)
    late_budget: _TimeBudget = field(factory=_TimeBudget)
    callers: dict[Watcher, None] = field(factory=dict)
    new_callers: dict[Watcher, None] = field(factory=dict)
    """The callers that are not known to have the `last` result."""
    was_used: bool = True
    """True if a caller has left since the group last looked for unused watches."""
    topics: tuple[Topic, ...] = ()
    """The topics that the last run has read, until one changes. Empty if the watch is awake."""

    async def compare_in_thread(self, update: Update) -> Update:
        """Compare a large copy with the earlier ones, and return the update to `publish`.

        Each earlier fingerprint is replaced with the update's own or marked as different, so that
        comparing it again in the event loop takes no time.
        """
        last = self.last
        if await trio.to_thread.run_sync(eq, last.fingerprint, update.fingerprint):
            update = update._replace(fingerprint=last.fingerprint)  # the callers have this object
        is_equal = {id(last.fingerprint): update.fingerprint is last.fingerprint}
        for caller, known_fingerprint in [
            (caller, caller.known_fingerprint) for caller in self.callers
        ]:
            if id(known_fingerprint) not in is_equal:
                is_equal[id(known_fingerprint)] = await trio.to_thread.run_sync(
                    eq, known_fingerprint, update.fingerprint
                )
            if is_equal[id(known_fingerprint)]:
                caller.known_fingerprint = update.fingerprint
            else:
                caller.differing_run = self.run_count
        self.last = _NO_RESULT
        return update

    def publish(self, update: Update) -> None:
        """Wake the callers for which a result is new, and is not older than their own."""
        if update.fingerprint != self.last.fingerprint:
            self.new_callers = dict(self.callers)
        is_equal: dict[int, bool] = {}  # most callers have the same object, so compare it once
        for caller in list(self.new_callers):
            if caller.differing_run == self.run_count:
                is_equal[id(caller.known_fingerprint)] = False
            elif id(caller.known_fingerprint) not in is_equal:
                is_equal[id(caller.known_fingerprint)] = (
                    caller.known_fingerprint == update.fingerprint
                )
            if is_equal[id(caller.known_fingerprint)]:
                del self.new_callers[caller]
            elif update.applied >= caller.index_min and self.run_count >= caller.run_min:
                caller.leave()
                caller.wake(update)
        self.new_callers = dict(self.new_callers)  # an emptied dict would keep its memory
        self.last = Update(update.applied, _UNKNOWN, update.fingerprint)
        # Only the rows that were sent stay in memory, so prefer a caller's equal fingerprint.
        current = next(
            (caller.known_fingerprint for caller in self.callers if caller not in self.new_callers),
            None,
        )
        if isinstance(current, RowsFingerprint):
            self.last = self.last._replace(fingerprint=current)

    def base(self) -> Rows | None:
        """Return the result that most callers probably have."""
        known_fingerprint = next((caller.known_fingerprint for caller in self.callers), None)
        return known_fingerprint.rows() if isinstance(known_fingerprint, RowsFingerprint) else None

    def release_all(self) -> None:
        """Release all callers, so that each runs the query itself and gets its own error."""
        self.last = _NO_RESULT
        for caller in list(self.callers):
            caller.leave()
            caller.wake(None)


class Watches:
    """All watches on one server, from both its clients and its own process."""

    def __init__(self, runner: QueryRunner) -> None:
        self.runner = runner
        self._loop = loop_of(runner.server)
        self._groups: dict[Hashable, _WatchGroup] = {}

    async def wait(
        self, key: Hashable, query: Query, known_fingerprint: Any, after: Index = 0
    ) -> Update | None:
        """Wait for a result that differs from the caller's, and is not older than this call.

        Return None if the query has failed, or the server stops. The caller then runs the query.

        Args:
            key: equal for those calls of one function that always have equal results.
            query: the call.
            known_fingerprint: the `Update.fingerprint` of the caller's result.
            after: the result must be from a later entry than this one.

        """
        caller = _WaitingTask(known_fingerprint=known_fingerprint, index_min=after + 1)
        self.add(key, query, caller)
        try:
            await caller.woken.wait()
        finally:
            caller.leave()
        return caller.update

    def add(self, key: Hashable, query: Query, caller: Watcher) -> None:
        """Like `wait`, but return at once. The caller waits until it is woken, or leaves."""
        loop = self._loop
        name = (query.path, query.code)
        loop.pending.raise_if_closed()
        if name not in self._groups:
            self._groups[name] = _WatchGroup(self.runner, query, self._groups)
            # The task serves many callers, so it must not inherit this one's context variables.
            Context().run(loop.nursery.start_soon, self._run_group, name)
        caller.index_min = max(caller.index_min, loop.applier.index)
        self._groups[name].add(key, query, caller)

    async def _run_group(self, name: Hashable) -> None:
        loop = loop_of(self.runner.server)
        loop.set_watched(is_watched=True)
        try:
            with suppress(QuorumError):  # the server has stopped
                await self._groups[name].run()
        finally:
            self._groups.pop(name).close()
            loop.set_watched(is_watched=bool(self._groups))


class _WatchGroup:
    """The watches of one function, at one part of the object."""

    def __init__(
        self, runner: QueryRunner, first: Query, groups: dict[Hashable, _WatchGroup]
    ) -> None:
        self._runner = runner
        self._server = runner.server
        self._machine = runner.machine
        self._groups = groups
        self.watches: dict[Hashable, _SharedWatch] = {}
        self._active_watches: set[_SharedWatch] = set()
        """The watches that any entry may concern. All others sleep until a topic changes."""
        self._idle_by_topic: dict[Topic, set[_SharedWatch]] = {}
        self._listener = Listener(first.path, first.function, self._machine.state)
        if not self._machine.in_thread:
            self._machine.listeners.add(self._listener)
        self._idle_scope = trio.CancelScope()
        """Cancelled to make the task look at its watches without a new entry."""
        self._now = trio.lowlevel.current_clock().current_time
        self.budget = _TimeBudget()
        self._awaited_watches: dict[_SharedWatch, None] = {}
        """The watches whose callers need a run even without a change, oldest first."""
        self._late_budget = _TimeBudget()
        """Limits the runs that only such callers need."""
        self._recently_late: set[_SharedWatch] = set()
        """The watches that have needed such runs since that budget last had time to spare."""
        self._planning_budget = _TimeBudget()
        """Limits the time for finding the outdated watches, which is needed after each entry."""
        self._recently_due: set[_SharedWatch] = set()
        """The watches that have been due since the group last had time to spare."""

    def add(self, key: Hashable, query: Query, caller: Watcher) -> None:
        """Add a caller to the watch with this key."""
        if (watch := self.watches.get(key)) is None:
            watch = self.watches[key] = _SharedWatch(query)
            self._active_watches.add(watch)
        watch.callers[caller] = None
        caller.watch = watch
        # The last result is never handed out. If the query reads a clock, the caller's may be
        # newer although no entry has been applied.
        if self._is_outdated(watch) or watch.last.fingerprint != caller.known_fingerprint:
            watch.new_callers[caller] = None
            caller.run_min = watch.run_count + 1
            self._awaited_watches[watch] = None
            self._idle_scope.cancel()

    async def run(self) -> None:
        """Keep the results current, until no watch is left."""
        while self.watches:
            started_at = self._now()
            while self._now() < started_at + UNUSED_SECONDS:
                await self._run_round(deadline=started_at + UNUSED_SECONDS)
            for key, watch in list(self.watches.items()):
                was_used, watch.was_used = watch.was_used, False
                if not (watch.callers or was_used):
                    self._wake(watch)
                    self._active_watches.remove(watch)
                    self._recently_due.discard(watch)
                    self._recently_late.discard(watch)
                    self._awaited_watches.pop(watch, None)
                    del self.watches[key]

    def close(self) -> None:
        """Stop listening, and release all callers."""
        self._machine.listeners.discard(self._listener)
        for watch in self.watches.values():
            watch.release_all()

    async def _run_round(self, deadline: float) -> None:
        """Run the outdated queries that are not throttled, and wait for a reason to do so again."""
        index = self._server.applied_index
        idle = trio.CancelScope(deadline=deadline)
        self._idle_scope = idle
        due = await self._find_due_watches()
        slice_ends = self._now() + SLICE_SECONDS
        for watch in due:
            throttled_until = min(watch.budget.throttled_until, self.budget.throttled_until)
            if throttled_until > self._now():
                idle.deadline = min(idle.deadline, throttled_until)
            elif watch.callers:
                await self._run(watch)
            if self._now() >= slice_ends:
                await trio.lowlevel.checkpoint()
                if (
                    index != self._server.applied_index
                    and self._now() >= self._planning_budget.throttled_until
                ):
                    break  # the next round begins at once, because of the new entry
                slice_ends = self._now() + SLICE_SECONDS
        await self._serve_late_callers(idle)
        with idle:
            await self._server.wait_applied(index + 1)

    async def _serve_late_callers(self, idle: trio.CancelScope) -> None:
        """Run the unchanged watches that callers wait for, or let `idle` end when that is due."""
        slice_ends = self._now() + SLICE_SECONDS
        if self._late_budget.throttled_until <= self._now():
            self._recently_late.clear()
        late = [
            watch
            for watch in self._awaited_watches
            if watch.callers and not self._is_outdated(watch)
        ]
        self._recently_late.update(late)
        for watch in sorted(late, key=attrgetter("milliseconds")):
            throttled_until = min(
                watch.late_budget.throttled_until, self._late_budget.throttled_until
            )
            if throttled_until > self._now() or self._now() >= slice_ends:
                idle.deadline = min(idle.deadline, throttled_until)
            else:
                await self._run_late(watch)

    async def _find_due_watches(self) -> list[_SharedWatch]:
        """Return the outdated watches, the cheapest first."""
        if self._planning_budget.throttled_until > self._now():
            await trio.sleep_until(self._planning_budget.throttled_until)
        started_at = self._now()
        self._wake_changed()
        due = [
            watch for watch in self._active_watches if watch.callers and self._is_outdated(watch)
        ]
        # The order of a set depends on addresses in memory, but a simulation must be repeatable.
        due.sort(key=attrgetter("milliseconds", "number"))
        if self.budget.throttled_until <= started_at:
            self._recently_due.clear()
        self._recently_due.update(due)
        self._planning_budget.spend(started_at, self._now(), self._time_share() / 2)
        return due

    def _time_share(self) -> float:
        """Return the fraction of the server's time that this group may take at present."""
        now = self._now()
        others = (group for group in self._groups.values() if group is not self)
        return TIME_SHARE / (1 + sum(group.budget.throttled_until > now for group in others))

    def _is_outdated(self, watch: _SharedWatch) -> bool:
        """Return whether the result may have changed since the last run."""
        if watch.topics:
            return not self._listener.changed.isdisjoint(watch.topics)
        return watch.last.applied != self._server.applied_index

    async def _run(self, watch: _SharedWatch) -> None:
        """Refresh a watch, and charge the time to it and to the group."""
        started_at = self._now()
        await self._refresh_or_release(watch)
        ended_at = self._now()
        share = self._time_share()
        watch.milliseconds = int((ended_at - started_at) * 1000)
        watch.budget.spend(started_at, ended_at, share / len(self._recently_due))
        self.budget.spend(started_at, ended_at, share)

    async def _run_late(self, watch: _SharedWatch) -> None:
        """Like `_run`, but charge the time to the budgets for late callers."""
        started_at = self._now()
        self._wake(watch)
        await self._refresh_or_release(watch)
        ended_at = self._now()
        share = self._time_share() / 2
        watch.late_budget.spend(started_at, ended_at, share / len(self._recently_late))
        self._late_budget.spend(started_at, ended_at, share)

    async def _refresh_or_release(self, watch: _SharedWatch) -> None:
        try:
            await self._refresh(watch)
        except Exception:  # noqa: BLE001 - the query is the application's code
            watch.release_all()
        except SystemExit:
            if current_thread() is main_thread():  # it may come from a signal handler
                raise
            watch.release_all()

    async def _refresh(self, watch: _SharedWatch) -> None:
        query = watch.query
        index = self._server.applied_index
        watch.run_count += 1
        self._awaited_watches.pop(watch, None)
        with noting_reads() as topics:
            answer = await self._runner.answer(query)
            if isinstance(answer, Rows):
                answer = await self._runner.patch(query, answer, watch.base())
        if isinstance(answer, Patch):
            update = Update(index, answer, answer.rows.fingerprint)
        elif query.encode is not None:
            update = Update(index, answer, digest_of_answer(answer))
        else:
            update = Update(index, answer, SeenResult(answer, copy=False))
            # An immutable result shares its unchanged parts with the last one, so `==` is quick.
            if not is_shareable(answer) and is_large(answer):
                update = await watch.compare_in_thread(update)
        watch.publish(update)
        # A caller that is still new needs a later run, or else the result of a later entry.
        needs_next_entry = watch.new_callers and watch not in self._awaited_watches
        if topics and not needs_next_entry and self._listener in self._machine.listeners:
            self._mark_idle(watch, (EVERYTHING, *topics))

    def _mark_idle(self, watch: _SharedWatch, topics: tuple[Topic, ...]) -> None:
        self._active_watches.remove(watch)
        watch.topics = topics
        for topic in topics:
            self._idle_by_topic.setdefault(topic, set()).add(watch)

    def _wake_changed(self) -> None:
        """Wake the watches whose topics have changed since the last round began."""
        for topic in self._listener.changed:
            for watch in list(self._idle_by_topic.get(topic, ())):
                self._wake(watch)
        self._listener.changed.clear()

    def _wake(self, watch: _SharedWatch) -> None:
        for topic in watch.topics:
            self._idle_by_topic[topic].remove(watch)
            if not self._idle_by_topic[topic]:
                del self._idle_by_topic[topic]
        watch.topics = ()
        self._active_watches.add(watch)

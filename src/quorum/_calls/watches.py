"""Finds out which watches of a replicated object have a new result, at a bounded cost.

A server runs the queries again after commands. Three rules keep that cheap. They may delay a
result, but never lose the last one.

1. Equal watches share one run. Their callers sleep until the result differs.
2. The watches of one function form a *group*, which has one task. The groups divide `TIME_SHARE`
   equally, and each rests when it has used its part. So a costly query does not hold up the others.
3. A watch that has read topics is skipped until one of them changes; see `objects.listeners`.
"""

from __future__ import annotations

from collections.abc import Hashable
from contextlib import suppress
from contextvars import Context
from itertools import count
from operator import attrgetter, eq
from threading import current_thread, main_thread
from typing import Any, Final, NamedTuple

import trio
from attrs import define, field

from quorum._calls.queries import Query, QueryRunner
from quorum._core.messages import Index
from quorum._objects.large_results import digest_of_answer, is_large
from quorum._objects.listeners import Listener, returns_table
from quorum._objects.topics import EVERYTHING, Topic, noting_reads
from quorum._trio.server import loop_of
from quorum.errors import QuorumError

TIME_SHARE: Final = 0.25
"""The part of a server's time that all watches together may take."""

BURST_SECONDS: Final = 0.05
"""A group may save up its share of this much time, so that cheap queries run without a delay."""

REST_SECONDS_MAX: Final = 10.0
"""The longest rest after one run, which may have been slow because the process was paused."""

UNUSED_SECONDS: Final = 2.0
"""A watch without callers is kept this long, because they usually ask again at once."""

KEPT_BYTES_MAX: Final = 64 << 10
"""Of a larger encoded result only the digest is kept, so that idle watches need little memory."""

_UNKNOWN: Final = object()


class Update(NamedTuple):
    """The result of one run of a watch's query."""

    applied: Index
    """The state had at least this entry."""
    answer: Any
    fingerprint: Any
    """Equal for equal results: the digest of an encoded answer, or else a list of the answer."""


_NO_RESULT: Final = Update(-1, _UNKNOWN, _UNKNOWN)


@define(eq=False)
class _Caller:
    seen: Any
    """The fingerprint of the result that the caller has."""
    index_min: Index
    woken: trio.Event = field(factory=trio.Event)
    update: Update | None = None


@define(eq=False)
class _SharedWatch:
    """A query with its arguments, its last result, and the callers that wait for another one."""

    query: Query
    number: int = field(factory=count().__next__)
    """Rises with each new watch."""
    last: Update = _NO_RESULT
    callers: dict[_Caller, None] = field(factory=dict)
    new_callers: dict[_Caller, None] = field(factory=dict)
    """Those of the callers that are not known to have the `last` result."""
    used_at: float = 0.0
    topics: set[Topic] = field(factory=set)
    """The topics that the last run has read, until one changes. Empty if the watch is awake."""

    async def compare_in_thread(self, update: Update) -> Update:
        """Compare a large copy with the earlier ones, and return the update to `publish`.

        Each earlier fingerprint is replaced with the update's own or with `_UNKNOWN`, so that
        comparing it again in the event loop takes no time.
        """
        last = self.last
        if await trio.to_thread.run_sync(eq, last.fingerprint, update.fingerprint):
            update = last._replace(applied=update.applied)  # the callers have this very object
        is_equal = {id(last.fingerprint): update.fingerprint is last.fingerprint}
        for caller, seen in [(each, each.seen) for each in self.callers]:
            if id(seen) not in is_equal:
                is_equal[id(seen)] = await trio.to_thread.run_sync(eq, seen, update.fingerprint)
            if is_equal[id(seen)]:
                caller.seen = update.fingerprint
            elif update.applied >= caller.index_min:
                caller.seen = _UNKNOWN
        self.last = _NO_RESULT
        return update

    def publish(self, update: Update) -> None:
        """Keep a result, and wake the callers that have another one."""
        if update.fingerprint != self.last.fingerprint:
            self.new_callers = dict(self.callers)
        for caller in list(self.new_callers):
            self.offer(caller, update)
        is_kept = self.query.encode is None or len(update.answer) <= KEPT_BYTES_MAX
        self.last = update if is_kept else update._replace(answer=_UNKNOWN)

    def offer(self, caller: _Caller, update: Update) -> None:
        """Wake a new caller if this result is news, and is not older than the caller's own."""
        if caller.seen == update.fingerprint:
            del self.new_callers[caller]
        elif update.applied >= caller.index_min:
            caller.update = update
            self.release(caller)

    def release(self, caller: _Caller) -> None:
        """End the wait of a caller."""
        self.callers.pop(caller, None)
        self.new_callers.pop(caller, None)
        self.used_at = trio.current_time()
        caller.woken.set()

    def give_up(self) -> None:
        """Let each caller run the query itself, and so get an error of its own."""
        self.last = _NO_RESULT
        for caller in list(self.callers):
            self.release(caller)


class Watches:
    """All watches at one server: those of its clients, and those of its own process."""

    def __init__(self, runner: QueryRunner) -> None:
        self.runner = runner
        self._groups: dict[Hashable, _Group] = {}

    async def wait(self, key: Hashable, query: Query, seen: Any, after: Index = 0) -> Update | None:
        """Wait for a result that differs from the caller's, and is not older than this call.

        Return None if the query has failed, or the server stops. The caller then runs the query.

        Args:
            key: equal for those calls of one function that always have equal results.
            query: the call.
            seen: the `Update.fingerprint` of the caller's result.
            after: the result must be from a later entry than this one.

        """
        loop, name = loop_of(self.runner.server), (query.path, query.code)
        loop.pending.raise_if_closed()
        if name not in self._groups:
            self._groups[name] = _Group(self.runner, query, self._groups)
            # The task serves many callers, so it must not inherit this one's context variables.
            Context().run(loop.nursery.start_soon, self._run_group, name)
        caller = _Caller(seen, max(after + 1, loop.applier.index))
        await self._groups[name].wait(key, query, caller)
        return caller.update

    async def _run_group(self, name: Hashable) -> None:
        try:
            with suppress(QuorumError):  # the server has stopped
                await self._groups[name].run()
        finally:
            self._groups.pop(name).close()


class _Group:
    """The watches of one function, at one part of the object."""

    def __init__(self, runner: QueryRunner, first: Query, groups: dict[Hashable, _Group]) -> None:
        self._runner, self._server, self._machine = runner, runner.server, runner.machine
        self._groups = groups
        self.watches: dict[Hashable, _SharedWatch] = {}
        self._awake: set[_SharedWatch] = set()
        """The watches that any entry may concern. All others sleep until a topic changes."""
        self._sleepers: dict[Topic, set[_SharedWatch]] = {}
        self._listener = Listener(first.path, first.function, self._machine.state)
        if not (self._machine.in_thread or returns_table(first.function)):
            self._machine.listeners.add(self._listener)
        self._idle = trio.CancelScope()
        """Cancelled to make the task look at its watches without a new entry."""
        self._now = trio.lowlevel.current_clock().current_time
        self._rests_until = self._now() - BURST_SECONDS

    async def wait(self, key: Hashable, query: Query, caller: _Caller) -> None:
        """Add a caller to the watch with this key, until it is woken."""
        watch = self.watches.get(key) or self.watches.setdefault(key, _SharedWatch(query))
        watch.callers[caller] = watch.new_callers[caller] = None
        try:
            last = watch.last
            if self._is_outdated(watch) or (
                last.answer is _UNKNOWN and last.fingerprint != caller.seen
            ):
                watch.last = last._replace(applied=-1)
                self._wake(watch)
                self._idle.cancel()
            else:
                watch.offer(caller, last._replace(applied=self._server.applied_index))
            await caller.woken.wait()
        finally:
            watch.release(caller)

    async def run(self) -> None:
        """Keep the results current, until no watch is left."""
        while self.watches:
            began = self._now()
            while self._now() < began + UNUSED_SECONDS:
                await self._run_round(deadline=began + UNUSED_SECONDS)
            for key, watch in list(self.watches.items()):
                if not watch.callers and watch.used_at <= began:
                    self._wake(watch)
                    self._awake.remove(watch)
                    del self.watches[key]

    def close(self) -> None:
        """Stop listening, and release all callers."""
        self._machine.listeners.discard(self._listener)
        for watch in self.watches.values():
            watch.give_up()

    async def _run_round(self, deadline: float) -> None:
        """Run the outdated queries, and wait for a reason to do so again."""
        index, began = self._server.applied_index, self._now()
        self._idle = trio.CancelScope(deadline=deadline)
        self._wake_changed()
        due = [each for each in self._awake if each.callers and self._is_outdated(each)]
        # The order of a set depends on addresses in memory, but a simulation must be repeatable.
        for watch in sorted(due, key=attrgetter("number")):
            try:
                await self._refresh(watch)
            except Exception:  # noqa: BLE001 - the query is the application's code
                watch.give_up()
            except SystemExit:
                if current_thread() is main_thread():  # it may come from a signal handler
                    raise
                watch.give_up()
            began = await self._rest(began)
        await self._rest(began)
        with self._idle:
            await self._server.wait_applied(index + 1)

    def _is_outdated(self, watch: _SharedWatch) -> bool:
        """Return whether the result may have changed since the last run."""
        if watch.topics:
            return not watch.topics.isdisjoint(self._listener.changed)
        return watch.last.applied != self._server.applied_index

    async def _refresh(self, watch: _SharedWatch) -> None:
        query, index = watch.query, self._server.applied_index
        with noting_reads() as topics:
            answer = await self._runner.answer(query)
        update = Update(index, answer, digest_of_answer(answer) if query.encode else [answer])
        if query.encode is None and is_large(answer):
            update = await watch.compare_in_thread(update)
        watch.publish(update)
        # A caller that is still new has come during the run, and needs the result of a later one.
        if topics and not watch.new_callers and self._listener in self._machine.listeners:
            self._put_to_sleep(watch, {EVERYTHING, *topics})

    def _put_to_sleep(self, watch: _SharedWatch, topics: set[Topic]) -> None:
        self._awake.remove(watch)
        watch.topics = topics
        for topic in topics:
            self._sleepers.setdefault(topic, set()).add(watch)

    def _wake_changed(self) -> None:
        """Wake the watches whose topics have changed since the last round began."""
        for topic in self._listener.changed:
            for watch in list(self._sleepers.get(topic, ())):
                self._wake(watch)
        self._listener.changed.clear()

    def _wake(self, watch: _SharedWatch) -> None:
        for topic in watch.topics:
            self._sleepers[topic].remove(watch)
            if not self._sleepers[topic]:
                del self._sleepers[topic]
        watch.topics = set()
        self._awake.add(watch)

    async def _rest(self, began: float) -> float:
        """Sleep if the work since `began` exceeds this group's share. Return the new time."""
        now = self._now()
        due = (now - began) * len(self._groups) / TIME_SHARE
        earliest = max(self._rests_until, began - BURST_SECONDS)
        self._rests_until = min(earliest + due, now + REST_SECONDS_MAX)
        if self._rests_until > now:
            await trio.sleep_until(self._rests_until)
        return self._now()

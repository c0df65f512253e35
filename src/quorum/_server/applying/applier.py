"""Applies committed entries to the state machine, and restores it from snapshots.

A short run of entries is applied within the step of the loop that committed it, and all its callers
are woken together. Longer runs, snapshots and restores go through a task that lets other tasks run
between slices, so that heartbeats are not late. Effects are always performed in order. A *run* is a
sequence of consecutive entries, and a *slice* is the part of a run that is applied without a pause.

Some state machines have a dedicated thread. If a caller on this server is waiting, the loop gives
that thread a short run and blocks briefly for the results; if they take longer, the task takes over
the wait. If no caller is waiting, several runs are collected and passed on together.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, suppress
from contextvars import Context
from functools import partial
from itertools import accumulate, count
from logging import INFO, WARNING
from time import perf_counter
from typing import Any, NamedTuple, TypeAlias

import trio

from quorum._core.effects import Apply, Restore, Snapshot
from quorum._core.events import EntriesApplied, Recovered
from quorum._core.messages import Entries, Index, Kind, Members, SnapshotMark, read_version
from quorum._log import log_event
from quorum._machine.command_code import UnreadableCall, command_code_of
from quorum._machine.session_requests import without_envelope
from quorum._machine.state_machine import (
    StateMachine,
    resume_version,
    switch_version,
)
from quorum._server.applying.digest_taker import DigestTaker
from quorum._server.applying.machine_host import BLOCKING_SECONDS_MAX, CHECKPOINT, MachineHost
from quorum._server.applying.recorder import Recorder
from quorum._server.applying.snapshot_taker import SnapshotTaker
from quorum._server.futures import PendingTasks, Waiter
from quorum._server.inbox import Inbox
from quorum._timing import INDEX_ADVICE, WARNING_SECONDS, WarningLimit, was_building_index
from quorum.errors import MachineFailed, SnapshotFailed, StorageError
from quorum.pending._futures import MakeError
from quorum.storage import CHUNK_BYTES, Storage, StoredSnapshot
from quorum.storage._worker_thread import Job
from quorumkit._tasks.virtual_time import is_simulated

MachineEffect: TypeAlias = Apply | Restore | Snapshot
"""The effects for the state machine."""

SLOW_SECONDS = 0.1
"""A run of commands that blocks the event loop for longer is logged, as it delays heartbeats."""

SLICE_ENTRIES_MAX = 1024
SLICE_BYTES_MAX = 128 * 1024
"""The limits of one slice, after which other tasks may run.

An entry above the byte limit is a slice of its own. The bytes are limited too, because one large
entry often contains many commands.
"""

SLICE_SECONDS = 0.04
SLICE_GROWTH_MAX = 8
"""In the event loop, a slice is sized to take this long at the speed of the previous slice. It
grows by at most this factor, because the next commands may be slower."""

LARGE_SNAPSHOT_BYTES = 5_000_000
"""Loading a snapshot of this size may take seconds, so the log says what the server waits for."""

BATCHING_SECONDS = 0.05
"""How long entries are collected for a state machine in a thread, while no caller waits for them.

A follower then needs fewer calls to the thread, and the state machine fewer transactions.
"""


class _RunningApply(NamedTuple):
    """A run that the state machine's thread is applying."""

    entries: Entries
    job: Job[Sequence[Any]]


class _SlowRun(NamedTuple):
    """A run that has taken long enough for a warning."""

    entries: Entries
    seconds: float
    has_built_index: bool


class _Pause(NamedTuple):
    """A request to pause the state machine between these two events."""

    begun: trio.Event
    ended: trio.Event


def _reraise(error: Exception) -> None:
    raise error


class Applier:
    """Performs the `Apply`, `Restore` and `Snapshot` effects for one state machine."""

    def __init__(
        self,
        host: MachineHost,
        storage: Storage,
        pending: PendingTasks,
        inbox: Inbox,
        snapshots: SnapshotTaker,
        *,
        digests: DigestTaker | None = None,
        recorder: Recorder | None = None,
        wait_durable: Callable[[SnapshotMark], Awaitable[None]] | None = None,
        on_unreadable_call: Callable[[UnreadableCall], None] = _reraise,
        is_caught_up: Callable[[], bool] = lambda: False,
    ) -> None:
        self.index: Index = 0
        """The state machine has applied all entries up to this one."""
        self.has_state: bool = True
        """False from `discard_state` until the leader's snapshot is restored."""
        self.matches_index: bool = True
        """False while the state machine is being changed and so does not match `index`."""
        self._recorder = recorder
        self._host = host
        self._machine = host.machine
        self._is_threaded = host.thread is not None
        self._batching_scope: trio.CancelScope | None = None
        self._wait_durable = wait_durable
        self._on_unreadable_call = on_unreadable_call
        self._is_caught_up = is_caught_up
        self._slow_apply_warnings = WarningLimit()
        self.version: int = 1
        """The active version of the state machine (`StateMachine.version`) at `index`."""
        self._storage = storage
        self._pending = pending
        self._inbox = inbox
        self._snapshots = snapshots
        self._clock = trio.lowlevel.current_clock()
        self._apply_seconds = 0.0
        """The time spent applying commands since the last report to the snapshot schedule."""
        self._slow_run: _SlowRun | None = None
        """A run that the state machine's thread leaves for the loop to log."""
        # In the event loop, begin with a short slice: nothing is known of the commands' speed yet.
        is_timed = not (self._is_threaded or is_simulated())
        self._slice_entries = SLICE_GROWTH_MAX if is_timed else SLICE_ENTRIES_MAX
        self._digests = digests
        self._effects: deque[MachineEffect | _RunningApply | _Pause | DigestTaker] = deque()
        """The queued effects, oldest first.

        A `DigestTaker` in the queue means "take a digest now".
        """
        self._has_effects = trio.Event()
        self._index_waiters: list[tuple[Index, int, Waiter]] = []
        """The callers that wait for an index, sorted, so that a cancelled one is found quickly."""
        self._waiter_ids = count()

    def perform(self, effect: MachineEffect) -> Sequence[EntriesApplied]:
        """Perform an effect. Return its event if it is done; otherwise the inbox gets it later."""
        must_wait = self._effects or not self.has_state
        belongs_in_thread = self._is_threaded and not self._has_waiters
        if (
            must_wait
            or belongs_in_thread
            or type(effect) is not Apply
            or not _is_one_slice(effect.entries)
            or len(effect.entries.terms) > self._slice_entries
            or (self._digests and self._digests.due_after(effect.entries))
        ):
            self._enqueue(effect)
            return ()
        try:
            return self._apply_inline(effect.entries)
        except UnreadableCall as error:
            self._on_unreadable_call(error)
            return ()

    def _apply_inline(self, entries: Entries) -> Sequence[EntriesApplied]:
        self._begin_state_change()
        if self._host.thread is None:
            results = self._apply_entries(entries)
        else:
            job = self._host.start(partial(self._apply_on_host, entries))
            if not job.ends_within(BLOCKING_SECONDS_MAX):
                self._enqueue(_RunningApply(entries, job))
                return ()
            results = job.result_now()
        self._record_applied(entries, results)
        return (EntriesApplied(self.index),)

    def flush_batch(self) -> None:
        """Apply the entries that are being collected now, because a caller may need them."""
        if self._batching_scope is not None:
            self._batching_scope.cancel()

    @property
    def _has_waiters(self) -> bool:
        return bool(len(self._pending) or self._index_waiters)

    def _enqueue(self, effect: MachineEffect | _RunningApply | _Pause) -> None:
        """Queue an effect. Short runs that wait for a thread are joined, to save calls to it."""
        effects = self._effects
        in_progress = 1 if self._batching_scope is None else 0
        if self._is_threaded and len(effects) > in_progress:
            match effects[-1], effect:
                case Apply(first), Apply(second) if _is_one_slice(first):
                    effects.pop()
                    effect = Apply(_concatenate(first, second))
        effects.append(effect)
        if self._batching_scope is not None and not self._batch_has_capacity():
            self.flush_batch()
        self._has_effects.set()

    async def resume(self, mark: SnapshotMark) -> None:
        """Continue after the entry of this mark, which a state machine on disk already contains."""
        await self._resume_version(mark)
        self.index = mark.index
        if self._digests is not None:
            self._digests.restored(mark)

    async def replay(self, recovered: Recovered) -> None:
        """Restore a storage's snapshot, and apply its whole log, committed or not."""
        if on_disk_mark := self._host.applied_mark(recovered):
            await self.resume(on_disk_mark)
        elif recovered.mark.index:
            await self._restore(recovered.mark)
        await self._apply_slices(
            recovered.entries.slice(self.index + 1, recovered.entries.last + 1)
        )

    async def restore(self, mark: SnapshotMark) -> None:
        """Before the server starts: restore the storage's current snapshot, if it has one."""
        if mark.index:
            await self._restore(mark)

    async def replay_entries(self, entries: Entries) -> None:
        """Reapply entries that were applied before the restart.

        The server is not running yet.
        """
        for run in self._slices(entries):
            await self._apply(run)
            await trio.lowlevel.checkpoint()

    @asynccontextmanager
    async def paused(self) -> AsyncIterator[None]:
        """Wait for the queued effects, and perform no further ones during the block."""
        pause = _Pause(trio.Event(), trio.Event())
        self._enqueue(pause)
        try:
            await pause.begun.wait()
            yield
        finally:
            pause.ended.set()

    def discard_state(self) -> None:
        """Hide the state from readers, because it may be wrong, until a `Restore` replaces it."""
        self.has_state = False
        self.index = 0
        if self._recorder is not None:
            self._recorder.is_recording = False
        if self._digests is not None:
            self._digests.restored(SnapshotMark())

    async def wait(self, index: Index) -> None:
        """Wait until the state machine has applied the entry at `index`."""
        if self.index >= index:
            await trio.lowlevel.checkpoint()
            return
        index_waiter = (index, next(self._waiter_ids), Waiter())
        insort(self._index_waiters, index_waiter)
        self.flush_batch()
        try:
            await index_waiter[2].wait()
        except trio.Cancelled:
            at = bisect_left(self._index_waiters, index_waiter)
            # The watcher is already gone if its entry was applied meanwhile.
            if index_waiter in self._index_waiters[at : at + 1]:
                del self._index_waiters[at]
            raise

    def close(self, error: MakeError) -> None:
        """Fail all callers of `wait` with this error: nothing more will be applied."""
        for _, _, waiter in self._index_waiters:
            waiter.fail(error())
        self._index_waiters.clear()
        for effect in self._effects:
            if isinstance(effect, _Pause):
                effect.begun.set()

    async def run(self) -> None:
        """Perform the queued effects, until cancelled or until one fails."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._snapshots.schedule.run)
            if self._digests is not None:
                self._digests.start(nursery, partial(self._enqueue_digest, self._digests))
            while True:
                await self._has_effects.wait()
                await self._wait_for_batch()
                while self._effects:
                    try:
                        await self._perform_oldest(nursery)
                    except UnreadableCall as error:
                        self._on_unreadable_call(error)
                    self._effects.popleft()
                self._has_effects = trio.Event()

    async def _perform_oldest(self, nursery: trio.Nursery) -> None:
        match self._effects[0]:
            case Apply() | DigestTaker() if not self.has_state:
                pass  # it was ordered before the core learned that the state is discarded
            case Snapshot(mark) if not self.has_state:
                self._snapshots.skip(mark)
            case Apply(entries):
                await self._apply_slices(entries)
            case _RunningApply(entries, job):
                self._record_applied(entries, await self._host.result_of(job))
                self._inbox.put(EntriesApplied(self.index))
            case Restore(mark):
                await self._install_snapshot(mark)
            case Snapshot(mark):
                if self._recorder is not None:
                    self._recorder.snapshot_begun()
                await self._snapshots.take(mark, nursery)
            case _Pause(begun, ended):
                begun.set()
                await ended.wait()
            case DigestTaker() as digests:
                await digests.take()

    async def _wait_for_batch(self) -> None:
        """Wait for more entries, if a thread is to get a short run that nobody waits for."""
        if self._is_threaded and not self._has_waiters and self._batch_has_capacity():
            with trio.move_on_after(BATCHING_SECONDS) as self._batching_scope:
                await trio.sleep_forever()
            self._batching_scope = None

    def _batch_has_capacity(self) -> bool:
        """Return whether more entries can be gathered: the queue is one run of at most a slice."""
        first = self._effects[0]
        return len(self._effects) == 1 and type(first) is Apply and _is_one_slice(first.entries)

    def _enqueue_digest(self, digests: DigestTaker) -> None:
        if not self._effects:
            self._effects.append(digests)
            self._has_effects.set()

    def _slices(self, entries: Entries) -> Iterator[Entries]:
        start = 0
        while start < len(entries):
            stop = min(_slice_end(entries, start), start + self._slice_entries)
            yield entries.slice(entries.first + start, entries.first + stop)
            start = stop

    async def _apply_slices(self, entries: Entries) -> None:
        for batch in self._slices(entries):
            await self._apply_with_digests(batch)
            self._inbox.put(EntriesApplied(self.index))
            await trio.lowlevel.checkpoint()

    async def _apply_with_digests(self, entries: Entries) -> None:
        while entries and self._digests and (index := self._digests.due_after(entries)):
            await self._apply(entries.slice(entries.first, index + 1))
            await self._digests.take()
            entries = entries.slice(index + 1, entries.last + 1)
        if entries:
            await self._apply(entries)

    async def _apply(self, entries: Entries) -> None:
        self._begin_state_change()
        apply = partial(self._apply_on_host, entries)
        self._record_applied(entries, await self._host.call(apply, is_awaited=self._has_waiters))

    def _begin_state_change(self) -> None:
        if self._recorder is not None:
            self._recorder.take_deferred_digest()
        self.matches_index = False

    def _apply_on_host(self, entries: Entries) -> Sequence[Any]:
        """Apply entries, and update `host.index`. Call this in the thread of the state machine."""
        results = self._apply_entries(entries)
        self._host.index = entries.last
        return results

    def _record_applied(self, entries: Entries, results: Sequence[Any]) -> None:
        """Record that these entries are applied, and give the results to the waiting callers."""
        self.index = entries.last
        self.matches_index = True
        self._host.applied_bytes += sum(map(len, entries.payloads))
        self._snapshots.schedule.applied(len(results), self._apply_seconds)
        if self._apply_seconds and not self._is_threaded:
            growth = min(SLICE_SECONDS / self._apply_seconds, SLICE_GROWTH_MAX)
            self._slice_entries = max(1, int(len(results) * growth))
        self._apply_seconds = 0.0
        if self._slow_run is not None:
            self._warn_of_slow_apply(self._slow_run)
            self._slow_run = None
        if self._digests is not None:
            self._digests.applied(entries, results)
        if self._recorder is not None:
            self._recorder.applied(entries, is_awaited=self._has_waiters)
        if self._host.observer is not None:
            self._host.observer.applied(self._machine, entries, results)
        self._pending.applied(entries, results)
        if not entries.only_commands():
            for index, payload in entries.of_kind(Kind.MEMBERS):
                if not Members.from_bytes(payload).joint:
                    self._pending.configured(index)
        self._wake_index_waiters()

    def _apply_entries(self, entries: Entries) -> Sequence[Any]:
        """Apply entries, and return one result for each.

        Entries that are not commands give None.
        """
        if entries.only_commands():
            return self._apply_commands(entries)
        results: list[Any] = []
        start = entries.first
        for index, kind in enumerate(entries.kinds, entries.first):
            if kind != Kind.COMMAND:
                if start < index:
                    results += self._apply_commands(entries.slice(start, index))
                if kind == Kind.VERSION:
                    at = index - entries.first
                    version = read_version(entries.payloads[at])
                    self._switch_version(version, index, entries.stamps[at])
                results.append(None)
                start = index + 1
        if start <= entries.last:
            results += self._apply_commands(entries.slice(start, entries.last + 1))
        return results

    def _switch_version(self, version: int, index: Index, stamp: int) -> None:
        started_at = self._clock.current_time()
        try:
            switch_version(self._machine, self.version, version, index, stamp)
            self._apply_seconds += self._clock.current_time() - started_at
            self._host.sync(index)
            self.version = version
        except MachineFailed:
            raise
        except Exception as error:
            raise MachineFailed(
                f"the state machine raised {error!r} while switching to version {version} at "
                f"entry {index}; the server stops: correct the machine, then restart"
            ) from error

    def _apply_commands(self, batch: Entries) -> Sequence[Any]:
        started_at = perf_counter()  # not trio's clock: it stands still in simulations
        trio_started_at = self._clock.current_time()
        try:
            # This may run in a caller's task, whose context variables must not reach the machine.
            results = Context().run(self._machine.apply, batch)
        except MachineFailed:
            raise
        except Exception as error:
            raise MachineFailed(
                f"the state machine raised {error!r} while applying entries {batch.first} to "
                f"{batch.last}; its state can no longer be trusted, the server stops: free memory "
                f"or disk space, or correct the machine. After a restart it applies them again"
            ) from error
        count = len(results) if hasattr(results, "__len__") else "no list of"
        if count != len(batch.terms):
            raise MachineFailed(
                f"the state machine returned {count} results for {len(batch)} commands, "
                f"entries {batch.first} to {batch.last}; the server stops: correct the machine, "
                f"then restart it"
            )
        self._apply_seconds += self._clock.current_time() - trio_started_at
        seconds = perf_counter() - started_at
        if seconds > (WARNING_SECONDS if self._is_threaded else SLOW_SECONDS):
            self._slow_run = _SlowRun(batch, seconds, was_building_index(started_at))
        return results

    def _warn_of_slow_apply(self, run: _SlowRun) -> None:
        """Warn of a slow run, except during catch-up, when even quick commands make long runs."""
        if not self._is_caught_up():
            return
        batch, seconds, has_built_index = run
        commands = _command_names(self._machine, batch)
        if not self._slow_apply_warnings.allows(commands):
            return
        text = "the state machine took %(seconds).1f s for entries %(first)d to %(last)d"
        if commands:
            text += " (%(commands)s)"
        if has_built_index:
            text += f": {INDEX_ADVICE}"
        elif self._is_threaded:
            text += ", and all other calls waited: do slow work before a command is proposed"
        else:
            text += (
                ", and this server did nothing else meanwhile, heartbeats included: do slow work "
                "before a command is proposed, or give the machine a thread (see "
                "StateMachine.in_thread)"
            )
        first = batch.first
        last = batch.last
        log_event(
            WARNING, "slow_apply", text, seconds=seconds, first=first, last=last, commands=commands
        )

    async def _resume_version(self, mark: SnapshotMark) -> None:
        if mark.version != self.version:
            await self._host.call(partial(resume_version, self._machine, mark.version, mark.index))
            self.version = mark.version

    async def _install_snapshot(self, mark: SnapshotMark) -> None:
        """Perform a `Restore`, once the log has durably adopted the snapshot if that matters.

        A state machine on disk, and the record of applied entries, have files of their own. After a
        crash, those files must not be ahead of the log.
        """
        is_repair = not self.has_state or (self._recorder and self._recorder.divergence)
        if self._wait_durable and (self._host.directory is not None or is_repair):
            await self._wait_durable(mark)
        await self._restore(mark)
        if self._recorder is not None and not self._recorder.is_recording and self.has_state:
            await self._recorder.begin()

    async def _restore(self, mark: SnapshotMark) -> None:
        self._begin_state_change()
        is_on_disk = self._host.directory is not None
        await self._resume_version(mark)
        try:
            snapshot = await self._storage.open_snapshot(mark)
        except StorageError:
            if self._skip_to_next_restore():  # a newer snapshot has replaced this one
                return
            raise
        try:
            await self._host.check_restorable(mark, snapshot)
            if snapshot.size >= LARGE_SNAPSHOT_BYTES:
                text = "loading a snapshot of %(megabytes).0f MB"
                log_event(INFO, "loading_state", text, megabytes=snapshot.size / 1e6)
            started_at = trio.current_time()
            await self._load_snapshot(mark, snapshot)
            self._snapshots.schedule.restored(trio.current_time() - started_at)
        except (StorageError, MachineFailed):
            raise
        except Exception as error:
            raise MachineFailed(
                f"the state machine raised {error!r} while restoring the snapshot at index "
                f"{mark.index}; the server stops: correct the machine, then restart"
            ) from error
        finally:
            snapshot.close()
        if is_on_disk:
            # The machine's own files have the state now, so a checkpoint can replace the full
            # snapshot. If that fails, only disk space is wasted.
            with suppress(SnapshotFailed):
                await self._storage.save_snapshot(mark, CHECKPOINT)
        self._pending.skipped(mark.index, mark.term)
        if not mark.members.joint:
            self._pending.configured(mark.index)
        self.index = mark.index
        self.has_state = True
        self.matches_index = True
        if self._digests is not None:
            self._digests.restored(mark)
        if self._recorder is not None:
            self._recorder.restored(mark)
        if self._host.observer is not None:
            self._host.observer.restored(self._machine, mark.index)
        self._inbox.put(EntriesApplied(mark.index))
        self._wake_index_waiters()

    async def _load_snapshot(self, mark: SnapshotMark, snapshot: StoredSnapshot) -> None:
        def chunks() -> Iterator[bytes]:
            for offset in range(0, snapshot.size, CHUNK_BYTES):
                yield trio.from_thread.run(snapshot.read, offset, CHUNK_BYTES)

        def finish() -> None:
            install_state()
            self._host.sync(mark.index)

        machine = self._machine
        if type(machine).restore_chunks is not StateMachine.restore_chunks:
            install_state = await trio.to_thread.run_sync(machine.restore_chunks, chunks())
        else:  # the machine decodes nothing in advance, so a thread would not help
            install_state = partial(machine.restore, await snapshot.read(0, snapshot.size))
        await self._host.call(finish)

    def _skip_to_next_restore(self) -> bool:
        """Drop the effects between the current `Restore` and the next one, if there is one."""
        effects = self._effects
        if sum(isinstance(effect, Restore) for effect in effects) <= 1:
            return False
        while not isinstance(skipped := effects[1], Restore):
            del effects[1]
            if isinstance(skipped, Snapshot):
                self._snapshots.skip(skipped.mark)
            elif isinstance(skipped, _Pause):
                effects.append(skipped)
        return True

    def _wake_index_waiters(self) -> None:
        while self._index_waiters and self._index_waiters[0][0] <= self.index:
            self._index_waiters.pop(0)[2].settle(self.index)


def _command_names(machine: StateMachine, entries: Entries) -> str:
    """List the distinct commands in these entries. Only a replicated class names its commands."""
    if (code := command_code_of(machine)) is None:
        return ""
    commands = map(without_envelope, entries.payloads)
    return ", ".join(sorted({name for command in commands for name in code.names_in(command)}))


def _slice_end(entries: Entries, start: int) -> int:
    """Return the end of the slice that begins at `start`. Both are positions in `entries`."""
    payloads = entries.payloads[start : start + SLICE_ENTRIES_MAX]
    if sum(map(len, payloads)) <= SLICE_BYTES_MAX:
        return start + len(payloads)
    sizes = accumulate(map(len, payloads))
    return start + max(1, bisect_right(list(sizes), SLICE_BYTES_MAX))


def _concatenate(first: Entries, second: Entries) -> Entries:
    return Entries(
        first.first,
        (*first.terms, *second.terms),
        (*first.stamps, *second.stamps),
        first.kinds + second.kinds,
        (*first.payloads, *second.payloads),
    )


def _is_one_slice(entries: Entries) -> bool:
    count = len(entries.terms)
    return count == 1 or _slice_end(entries, 0) == count

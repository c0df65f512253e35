"""Computes the state digests that `quorum._core.extensions.comparison` compares.

A digest is a hash of the state after a given entry. Servers can compare only digests of the same
entry, and must choose that entry without coordination. A busy server therefore takes a digest after
the first entry in each period of cluster time, choosing a period that is long compared with the
time a digest takes. Periods are powers of two, in seconds, so servers with periods of 2 s and 8 s
still coincide every 8 s.

An idle server takes a digest at its last entry, which is the same on all servers. The leader can
also trigger a digest with a log entry, for a server that has just started.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from hashlib import blake2b
from logging import WARNING
from math import ceil, inf, log2
from time import perf_counter, thread_time
from typing import Any, Final
from zlib import crc32

import trio
from attrs import define, evolve

from quorum._core.events import Digested
from quorum._core.extensions.comparison import COMPARE
from quorum._core.messages import DIGEST_BYTES, Digest, Entries, Index, Kind, SnapshotMark
from quorum._log import log_event
from quorum._machine.child_process import ChildLost
from quorum._machine.environment import describe_environment
from quorum._machine.state_machine import Results, SnapshotData, StateMachine
from quorum._server.applying.machine_host import MachineHost
from quorum._server.applying.offloader import Offloader, cancellable
from quorum._server.inbox import Inbox

TICK_SECONDS: Final = 0.5
"""A server counts as quiet if it has applied no entry for this many seconds."""

PERIOD_COST_FACTOR: Final = 40
"""A period is at least this many times as long as a digest, so digests take at most 2.5 % of it."""

PAUSE_COST_FACTOR: Final = 20
"""The shortest pause after a digest, as a multiple of the digest's duration.

Unlike the period, it is measured in real time. So it also limits the digests while an old log is
applied, when cluster time passes quickly.
"""

REPEAT_COST_FACTOR: Final = 1000
REPEAT_SECONDS_MIN: Final = 5.0
"""The pause before a quiet server repeats its digest: at least this multiple of the digest's
duration, and at least these seconds.

The repetition finds changes that the application has made outside a command.
"""

OFFLOADED_COST_MIN: Final = 0.2
"""The minimum cost, in seconds, of a digest outside the event loop. A fork slows the parent too."""

QUICK_SECONDS_MAX: Final = 0.01
"""If the last two digests took longer than this, `take_if_quick` takes none, to delay no answer."""

_NOOP: Final = bytes([Kind.NOOP])
_STATE_PRESERVING_KINDS: Final = bytes([Kind.NOOP, Kind.MEMBERS])


@define
class SnapshotCheck:
    """Notices soon after a command that the state can no longer be saved, or can be saved again.

    The next regular snapshot may be days away, but a digest reads the whole state anyway.
    """

    read: Callable[[Any], SnapshotData]
    """Returns a state machine's `state_digest` after a flag byte: 1 if a snapshot would succeed."""
    request_snapshot: Callable[[], object]
    _can_be_saved: bool = True

    def record_outcome(self, *, can_be_saved: bool) -> None:
        """If this outcome is new, request a real snapshot, which reports it."""
        if can_be_saved != self._can_be_saved:
            self._can_be_saved = can_be_saved
            self.request_snapshot()


class DigestTaker:
    """Decides when a digest of one state machine is due, and takes one at a time."""

    def __init__(
        self,
        host: MachineHost,
        offloader: Offloader,
        inbox: Inbox,
        *,
        every: int,
        is_needed: Callable[[], bool],
    ) -> None:
        """With `every` above 0, also take a digest at each multiple of it, in the event loop."""
        self._machine = host.machine
        self._host = host
        self._read_digest = host.machine.state_digest
        self._offloader = offloader
        self._inbox = inbox
        self._interval_entries = every
        self._is_needed = is_needed
        self.on_digest: Callable[[Digest], None] | None = None
        """Called with each digest that was computed."""
        self.snapshot_check: SnapshotCheck | None = None
        self._digest_scope = trio.CancelScope()
        """The scope of the newest digest outside the event loop."""
        self._nursery: trio.Nursery | None = None
        self._index: Index = 0
        self._stamp = 0
        """The index and the cluster time of the last applied entry."""
        self._start_index: Index = 0
        self._results_checksum = 0
        """See `Digest.start` and `Digest.results`."""
        self._next_period_stamp: float = inf
        """The cluster time at which the next period begins; infinite right after a digest."""
        self._last_digest_index: Index = 0
        """The index of the newest digest."""
        self._last_digest: Digest | None = None
        self._has_state_changed = False
        """True if the state may have changed since the newest digest."""
        self._last_finished_at = -inf
        """When the last digest ended, on trio's clock; infinite while one is running."""
        self._cost_seconds = 0.0
        """Seconds that a digest takes."""
        self._inline_costs = deque([0.0, 0.0], maxlen=2)
        """Seconds of the last two digests in the event loop. The smaller one counts, because one
        may have included a garbage collection, or the first use of a class by the encoder."""
        self._last_error = ""
        self._is_requested_by_leader = False
        """True if the last applied entry is the leader's order to take a digest."""

    @property
    def needs_snapshot_check(self) -> bool:
        """True if the state has changed since the last `SnapshotCheck`."""
        return self.snapshot_check is not None and self._has_state_changed

    def applied(self, entries: Entries, results: Sequence[Any]) -> None:
        """Note a run that the state machine has applied."""
        self._index = entries.last
        self._stamp = entries.stamps[-1]
        self._is_requested_by_leader = entries.payloads[-1] == COMPARE
        if entries.kinds.strip(_STATE_PRESERVING_KINDS):
            self._has_state_changed = True
        for result in results:
            if type(result) is bytes:
                self._results_checksum += crc32(result)
            elif type(result) is Results:
                self._results_checksum += crc32(
                    b"".join([item for item in result if type(item) is bytes])
                )

    def restored(self, mark: SnapshotMark) -> None:
        """Note a snapshot that the state machine has restored."""
        self._index = self._start_index = mark.index
        self._stamp = mark.stamp
        self._results_checksum = 0
        self._next_period_stamp = inf
        self._has_state_changed = True

    def position(self) -> Digest:
        """Return the last applied index and the sum of the results, without a hash of the state."""
        return Digest(self._index, b"", self._start_index, self._results_checksum % (1 << 64))

    def encoding(self) -> int:
        """Return the `Digest.format` of a digest that is taken now."""
        return crc32(self._machine.digest_format)

    def take_if_quick(self) -> tuple[Digest, int] | None:
        """Return a digest and the size of the hashed bytes, unless the state is large or slow."""
        try:
            if min(self._inline_costs) > QUICK_SECONDS_MAX or self._machine.is_large():
                return None
            started_at = thread_time()
            data = self._read_digest()
        except Exception:  # noqa: BLE001 - `take` meets the same error, and logs it
            return None
        self._inline_costs.append(thread_time() - started_at)
        if not isinstance(data, bytes):
            return None
        return evolve(self.position(), state=_hash(data), format=self.encoding()), len(data)

    async def hash_current_state(self) -> bytes:
        """Return the hash of the state before the server has started; empty after an error."""
        try:
            if self._machine.is_large():
                return await trio.to_thread.run_sync(lambda: _hash(self._read_digest()))
            return _hash(await self._host.call(self._read_digest))
        except Exception as error:  # noqa: BLE001 - the machine may raise anything
            self._fail(error)
            return b""

    def due_after(self, entries: Entries) -> Index | None:
        """Return the first of these entries after which a digest is due, if there is one."""
        is_within_period = entries.stamps[-1] < self._next_period_stamp
        if is_within_period and not self._interval_entries and _NOOP not in entries.kinds:
            return None
        requested = [index for index, payload in entries.of_kind(Kind.NOOP) if payload == COMPARE]
        index = min(
            [entries.first + bisect_left(entries.stamps, self._next_period_stamp), *requested]
        )
        if self._interval_entries:
            index = min(index, entries.first + -entries.first % self._interval_entries)
        return index if index <= entries.last else None

    def start(self, nursery: trio.Nursery, on_idle: Callable[[], None]) -> None:
        """Start timing the digests. Call `on_idle` when one is due without a further entry."""
        self._nursery = nursery
        nursery.start_soon(self._run_timer, on_idle)

    async def _run_timer(self, on_idle: Callable[[], None]) -> None:
        while True:
            index = self._index
            await trio.sleep(TICK_SECONDS)
            idle_seconds = trio.current_time() - self._last_finished_at
            is_too_soon = idle_seconds < PAUSE_COST_FACTOR * self._cost_seconds
            if is_too_soon or not self._index or not self._is_needed():
                continue
            period = 1000 << ceil(log2(max(1.0, PERIOD_COST_FACTOR * self._cost_seconds)))
            self._next_period_stamp = (self._stamp // period + 1) * period
            if index == self._index and (index != self._last_digest_index or self._is_stale):
                on_idle()

    @property
    def _is_stale(self) -> bool:
        idle_seconds = trio.current_time() - self._last_finished_at
        return idle_seconds >= max(REPEAT_SECONDS_MIN, REPEAT_COST_FACTOR * self._cost_seconds)

    async def take(self) -> None:
        """Take a digest of the state machine as it is now. Apply nothing until this returns."""
        if self._stamp >= self._next_period_stamp:
            self._next_period_stamp = inf
        if self._last_finished_at == inf:
            if not self._is_requested_by_leader:
                return
            self._digest_scope.cancel()  # waiting for it would block all commands
        self._last_digest_index = self._index
        if self._last_digest is None or self._has_state_changed or self._is_stale:
            await self._compute()
        else:  # an idle leader appends no-op entries, which must not keep the servers busy
            self._inbox.put(
                Digested(evolve(self._last_digest, index=self._index), describe_environment())
            )

    async def _compute(self) -> None:
        nursery = self._nursery
        assert nursery is not None, "`start` comes first"
        self._last_digest = None
        self._has_state_changed = False
        self._last_finished_at = inf
        self._digest_scope = trio.CancelScope()
        read, hash_of = (
            (self.snapshot_check.read, _hash_with_snapshot_flag)
            if self.snapshot_check
            else (_digest_of, _hash)
        )
        machine = self._machine
        started_at = perf_counter()
        cpu_started_at = thread_time()
        try:
            digest = evolve(self.position(), format=self.encoding())
            finish = partial(self._finish, self._digest_scope, digest, started_at)
            if self._host.thread is not None:
                data = await self._host.call(partial(read, machine))
                nursery.start_soon(finish, partial(hash_of, cancellable(_chunks(data))))
            elif not self._interval_entries and self._machine.is_large():
                hashed = await self._offloader.read_machine(lambda it: hash_of(read(it)), machine)
                nursery.start_soon(finish, partial(_concatenate_chunks, hashed))
            elif isinstance(data := read(machine), bytes):
                self._report(digest, hash_of(data))
                self._inline_costs.append(thread_time() - cpu_started_at)
                self._cost_seconds = min(self._inline_costs)
            else:
                nursery.start_soon(finish, partial(hash_of, cancellable(data)))
        except Exception as error:  # noqa: BLE001 - the machine may raise anything
            self._fail(error)
            self._cost_seconds = max(perf_counter() - started_at, OFFLOADED_COST_MIN)

    async def _finish(
        self,
        scope: trio.CancelScope,
        digest: Digest,
        started_at: float,
        compute: Callable[[], bytes],
    ) -> None:
        """Complete a digest in a thread, while commands are applied."""
        with scope:
            try:
                self._report(digest, await _in_thread(compute))
            except ChildLost as error:
                self._offloader.stop_forking(error)
                # A prompt further digest shows the leader that this one is lost.
                self._cost_seconds = 0.0
                self._last_digest_index = 0
                self._last_finished_at = -inf
                self._has_state_changed = True
                return
            except Exception as error:  # noqa: BLE001 - the machine may raise anything
                self._fail(error)
            self._cost_seconds = max(perf_counter() - started_at, OFFLOADED_COST_MIN)

    def _report(self, digest: Digest, hashed: bytes) -> None:
        state = hashed[:DIGEST_BYTES]
        snapshot_flag = hashed[DIGEST_BYTES:]
        if self.snapshot_check is not None and snapshot_flag:
            self.snapshot_check.record_outcome(can_be_saved=bool(snapshot_flag[0]))
        self._last_finished_at = trio.current_time()
        self._last_error = ""
        self._last_digest = evolve(digest, state=state)
        self._inbox.put(Digested(self._last_digest, describe_environment()))
        if self.on_digest is not None:
            self.on_digest(self._last_digest)

    def _fail(self, error: Exception) -> None:
        self._last_finished_at = trio.current_time()
        if self.snapshot_check is not None:
            self.snapshot_check.record_outcome(can_be_saved=False)
        if self._last_error != (text := f"{error!r:.300}"):
            self._last_error = text
            log_event(
                WARNING,
                "state_not_compared",
                "the state machine raised %(error)s while taking a digest. This server goes on, "
                "but its state is not compared with the others until a digest succeeds",
                error=text,
            )


async def _in_thread(compute: Callable[[], bytes]) -> bytes:
    """Call a function in a thread. After a cancellation, drop its result or its error."""
    try:
        return await trio.to_thread.run_sync(compute)
    finally:
        await trio.lowlevel.checkpoint_if_cancelled()


def _digest_of(machine: StateMachine) -> SnapshotData:
    return machine.state_digest()


def _hash(data: SnapshotData) -> bytes:
    """Return the hash of the bytes. It does not depend on how they are split into chunks."""
    hashed = blake2b(digest_size=DIGEST_BYTES)
    for chunk in _chunks(data):
        hashed.update(chunk)
    return hashed.digest()


def _hash_with_snapshot_flag(data: SnapshotData) -> bytes:
    """Return the hash of the digest that `SnapshotCheck.read` returned, and then its flag byte."""
    content = b"".join(_chunks(data))
    return _hash(content[1:]) + content[:1]


def _chunks(data: SnapshotData) -> Iterable[bytes]:
    return (data,) if isinstance(data, bytes) else data


def _concatenate_chunks(data: SnapshotData) -> bytes:
    return data if isinstance(data, bytes) else b"".join(cancellable(data))

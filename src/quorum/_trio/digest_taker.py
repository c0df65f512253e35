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
from quorum._trio.inbox import Inbox
from quorum._trio.machine_host import MachineHost
from quorum._trio.offloader import Offloader, cancellable

TICK_SECONDS: Final = 0.5
"""A server counts as quiet if it has applied no entry for this many seconds."""

PERIOD_COSTS: Final = 40
"""A period is at least this many times as long as a digest, so digests take at most 2.5 % of it."""

REST_COSTS: Final = 20
"""The shortest pause after a digest, as a multiple of the digest's duration.

Unlike the period, it is measured in real time. So it also limits the digests while an old log is
applied, when cluster time passes quickly.
"""

REPEAT_COSTS: Final = 1000
REPEAT_SECONDS_MIN: Final = 5.0
"""The pause before a quiet server repeats its digest: at least this multiple of the digest's
duration, and at least these seconds.

The repetition finds changes that the application has made outside a command.
"""

OFFLOADED_COST_MIN: Final = 0.2
"""The least cost, in seconds, of a digest outside the event loop. A fork slows the parent too."""

QUICK_SECONDS_MAX: Final = 0.01
"""If the last two digests took longer than this, `take_if_quick` takes none, to delay no answer."""

_NOOP: Final = bytes([Kind.NOOP])
_KEEPS_STATE: Final = bytes([Kind.NOOP, Kind.MEMBERS])


@define
class Trial:
    """Notices soon after a command that the state can no longer be saved, or can be saved again.

    The next regular snapshot may be days away, but a digest reads the whole state anyway.
    """

    read: Callable[[Any], SnapshotData]
    """Returns a state machine's `state_digest` after a flag byte: 1 if a snapshot would succeed."""
    request_snapshot: Callable[[], object]
    _can_be_saved: bool = True

    def note(self, *, can_be_saved: bool) -> None:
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
        self._machine, self._host = host.machine, host
        self._read = host.machine.state_digest
        self._offloader = offloader
        self._inbox = inbox
        self._every = every
        self._is_needed = is_needed
        self.on_digest: Callable[[Digest], None] | None = None
        """Called with each digest that was computed."""
        self.trial: Trial | None = None
        self._running = trio.CancelScope()
        """The scope of the newest digest outside the event loop."""
        self._nursery: trio.Nursery | None = None
        self._index: Index = 0
        self._stamp = 0
        """The index and the cluster time of the last applied entry."""
        self._start: Index = 0
        self._results = 0
        """See `Digest.start` and `Digest.results`."""
        self._due: float = inf
        """The cluster time at which the next period begins; infinite right after a digest."""
        self._taken: Index = 0
        """The index of the newest digest."""
        self._newest: Digest | None = None
        self._changed = False
        """True if the state may have changed since the newest digest."""
        self._ended = -inf
        """When the last digest ended, on trio's clock; infinite while one is running."""
        self._cost = 0.0
        """Seconds that a digest takes."""
        self._inline_costs = deque([0.0, 0.0], maxlen=2)
        """Seconds of the last two digests in the event loop. The smaller one counts, because one
        may have included a garbage collection, or the first use of a class by the encoder."""
        self._last_error = ""
        self._is_ordered = False
        """True if the last applied entry is the leader's order to take a digest."""

    @property
    def awaits_trial(self) -> bool:
        """True if the state has changed since its last trial."""
        return self.trial is not None and self._changed

    def applied(self, entries: Entries, results: Sequence[Any]) -> None:
        """Note a run that the state machine has applied."""
        self._index, self._stamp = entries.last, entries.stamps[-1]
        self._is_ordered = entries.payloads[-1] == COMPARE
        if entries.kinds.strip(_KEEPS_STATE):
            self._changed = True
        for result in results:
            if type(result) is bytes:
                self._results += crc32(result)
            elif type(result) is Results:
                self._results += crc32(b"".join([one for one in result if type(one) is bytes]))

    def restored(self, mark: SnapshotMark) -> None:
        """Note a snapshot that the state machine has restored."""
        self._index = self._start = mark.index
        self._stamp, self._results, self._due = mark.stamp, 0, inf
        self._changed = True

    def position(self) -> Digest:
        """Return the last applied index and the sum of the results, without a hash of the state."""
        return Digest(self._index, b"", self._start, self._results % (1 << 64))

    def encoding(self) -> int:
        """Return the `Digest.format` of a digest that is taken now."""
        return crc32(self._machine.digest_format)

    def take_if_quick(self) -> tuple[Digest, int] | None:
        """Return a digest and the size of the hashed bytes, unless the state is large or slow."""
        try:
            if min(self._inline_costs) > QUICK_SECONDS_MAX or self._machine.is_large():
                return None
            began = thread_time()
            data = self._read()
        except Exception:  # noqa: BLE001 - `take` meets the same error, and logs it
            return None
        self._inline_costs.append(thread_time() - began)
        if not isinstance(data, bytes):
            return None
        return evolve(self.position(), state=_hash(data), format=self.encoding()), len(data)

    async def state_now(self) -> bytes:
        """Return the hash of the state before the server has started; empty after an error."""
        try:
            if self._machine.is_large():
                return await trio.to_thread.run_sync(lambda: _hash(self._read()))
            return _hash(await self._host.call(self._read))
        except Exception as error:  # noqa: BLE001 - the machine may raise anything
            self._fail(error)
            return b""

    def due_after(self, entries: Entries) -> Index | None:
        """Return the first of these entries after which a digest is due, if there is one."""
        if entries.stamps[-1] < self._due and not self._every and _NOOP not in entries.kinds:
            return None
        ordered = [index for index, payload in entries.of_kind(Kind.NOOP) if payload == COMPARE]
        index = min([entries.first + bisect_left(entries.stamps, self._due), *ordered])
        if self._every:
            index = min(index, entries.first + -entries.first % self._every)
        return index if index <= entries.last else None

    def start(self, nursery: trio.Nursery, on_quiet: Callable[[], None]) -> None:
        """Start timing the digests. Call `on_quiet` when one is due without a further entry."""
        self._nursery = nursery
        nursery.start_soon(self._keep_time, on_quiet)

    async def _keep_time(self, on_quiet: Callable[[], None]) -> None:
        while True:
            index = self._index
            await trio.sleep(TICK_SECONDS)
            rested = trio.current_time() - self._ended
            if rested < REST_COSTS * self._cost or not self._index or not self._is_needed():
                continue
            period = 1000 << ceil(log2(max(1.0, PERIOD_COSTS * self._cost)))
            self._due = (self._stamp // period + 1) * period
            if index == self._index and (index != self._taken or self._is_stale):
                on_quiet()

    @property
    def _is_stale(self) -> bool:
        rested = trio.current_time() - self._ended
        return rested >= max(REPEAT_SECONDS_MIN, REPEAT_COSTS * self._cost)

    async def take(self) -> None:
        """Take a digest of the state machine as it is now. Apply nothing until this returns."""
        if self._stamp >= self._due:
            self._due = inf
        if self._ended == inf:
            if not self._is_ordered:
                return
            self._running.cancel()  # to wait for its end would make all commands wait
        self._taken = self._index
        if self._newest is None or self._changed or self._is_stale:
            await self._compute()
        else:  # an idle leader appends no-op entries, which must not keep the servers busy
            self._inbox.put(
                Digested(evolve(self._newest, index=self._index), describe_environment())
            )

    async def _compute(self) -> None:
        nursery = self._nursery
        assert nursery is not None, "`start` comes first"
        self._newest, self._changed, self._ended = None, False, inf
        self._running = trio.CancelScope()
        read, hash_of = (self.trial.read, _hash_with_trial) if self.trial else (_digest_of, _hash)
        machine = self._machine
        began, cpu_began = perf_counter(), thread_time()
        try:
            digest = evolve(self.position(), format=self.encoding())
            finish = partial(self._finish, self._running, digest, began)
            if self._host.thread is not None:
                data = await self._host.call(partial(read, machine))
                nursery.start_soon(finish, partial(hash_of, cancellable(_chunks(data))))
            elif not self._every and self._machine.is_large():
                hashed = await self._offloader.read_machine(lambda it: hash_of(read(it)), machine)
                nursery.start_soon(finish, partial(_join, hashed))
            elif isinstance(data := read(machine), bytes):
                self._report(digest, hash_of(data))
                self._inline_costs.append(thread_time() - cpu_began)
                self._cost = min(self._inline_costs)
            else:
                nursery.start_soon(finish, partial(hash_of, cancellable(data)))
        except Exception as error:  # noqa: BLE001 - the machine may raise anything
            self._fail(error)
            self._cost = max(perf_counter() - began, OFFLOADED_COST_MIN)

    async def _finish(
        self, scope: trio.CancelScope, digest: Digest, began: float, compute: Callable[[], bytes]
    ) -> None:
        """Complete a digest in a thread, while commands are applied."""
        with scope:
            try:
                self._report(digest, await _in_thread(compute))
            except ChildLost as error:
                self._offloader.stop_forking(error)
                self._taken, self._ended, self._changed = 0, -inf, True
                return
            except Exception as error:  # noqa: BLE001 - the machine may raise anything
                self._fail(error)
            self._cost = max(perf_counter() - began, OFFLOADED_COST_MIN)

    def _report(self, digest: Digest, hashed: bytes) -> None:
        state, trial = hashed[:DIGEST_BYTES], hashed[DIGEST_BYTES:]
        if self.trial is not None and trial:
            self.trial.note(can_be_saved=bool(trial[0]))
        self._ended, self._last_error = trio.current_time(), ""
        self._newest = evolve(digest, state=state)
        self._inbox.put(Digested(self._newest, describe_environment()))
        if self.on_digest is not None:
            self.on_digest(self._newest)

    def _fail(self, error: Exception) -> None:
        self._ended = trio.current_time()
        if self.trial is not None:
            self.trial.note(can_be_saved=False)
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


def _hash_with_trial(data: SnapshotData) -> bytes:
    """Return the hash of the digest that `Trial.read` has given, and then the trial's byte."""
    whole = b"".join(_chunks(data))
    return _hash(whole[1:]) + whole[:1]


def _chunks(data: SnapshotData) -> Iterable[bytes]:
    return (data,) if isinstance(data, bytes) else data


def _join(data: SnapshotData) -> bytes:
    return data if isinstance(data, bytes) else b"".join(cancellable(data))

"""Records what a server has applied, so that `replay_check` can verify the replay after a crash.

The record is written before any caller gets a result. It contains a checksum of the results, but
that alone proves little, because many commands return None, so it also contains a state digest.
While the state is small and writes are infrequent, every write gets a digest. Otherwise the record
uses the digests that the `DigestTaker` takes about a second after a write.

A single-server cluster takes the digest before it responds. Otherwise a server responds first:
an earlier digest would protect nothing, because after a crash the next leader may be a follower
that has not applied the write yet. But the digest is never put off past the next write. Only
digests reveal a changed setting or library, so a whole burst of writes could otherwise be rewritten
silently.
"""

from __future__ import annotations

from collections import deque
from logging import WARNING
from typing import Final

import trio

from quorum._core.messages import Digest, Entries, Kind, ServerId, SnapshotMark, Term
from quorum._core.raft import Raft
from quorum._core.state import Divergence
from quorum._log import log_event
from quorum._machine.command_code import CommandCode
from quorum._server.applying.digest_taker import DigestTaker
from quorum.storage import Storage
from quorum.storage._applied_record import AppliedRecord, pack_progress, pack_record, unpack_record
from quorumkit._library_status import library_release

BUDGET_BYTES_MAX: Final = 128 << 10
BUDGET_BYTES_PER_MILLISECOND: Final = 256
"""A token bucket limits the digests of individual writes: its size, and its refill rate.

Each digest takes as many tokens as it hashes bytes. The rate amounts to about 2 % of a processor.
It counts cluster time instead of real time, which keeps simulations deterministic.
"""

DIGEST_COST_BYTES: Final = 4096
"""The cost of each digest in addition to its bytes."""

DEFERRAL_SECONDS: Final = 0.001
"""How long a digest waits for the answer to be sent; well below `Config.commit_delay`'s default."""

SYNC_SECONDS: Final = 0.5
"""The minimum interval between two syncs of the record."""

EXAMINED_ENTRIES_MAX: Final = 16
"""If more entries arrive between two syncs, the record is synced without looking at them."""

CHANGES_STATE: Final = frozenset({Kind.COMMAND, Kind.VERSION})
"""The kinds of entries that run the application's code."""


async def load_record(storage: Storage, server_id: ServerId) -> AppliedRecord | None:
    """Return the record from before the restart; None if it is missing or of another server ID."""
    record = unpack_record(await storage.load_applied())
    return record if record is not None and record.server_id == server_id else None


class Recorder:
    """Keeps the `AppliedRecord` of one server up to date."""

    def __init__(
        self, code: CommandCode, storage: Storage, digests: DigestTaker, core: Raft
    ) -> None:
        self.code = code
        self.has_own_code: bool = bool(code.identity)
        """False if all commands are those of the library, which the application cannot edit."""
        self.divergence: Divergence | None = core.statistics().divergence
        """The divergence, while this server has diverged or is tied."""
        self.is_recording: bool = False
        """False until the replay is verified. Until then the old record must not be overwritten."""
        self._digests = digests
        self._core = core
        self._server_id = core.identity.server_id
        self._digest_deferred = trio.Event()
        self._storage = storage
        self._snapshot_checksums: deque[Digest] = deque(maxlen=2)
        """The checksums of results at the two newest snapshots. A replay begins at one of them."""
        self._state_digest: Digest | None = None
        """The newest digest of the state."""
        self._last_change_index = 0
        """The last entry that may have changed the state."""
        self._term: Term = 0
        self._budget_bytes = BUDGET_BYTES_MAX
        self._last_refill_stamp = 0
        self._last_call_index = 0
        """The last entry that may have run the application's code."""
        self._entries_since_sync = 0
        self._has_warned = False

    @property
    def needs_digest(self) -> bool:
        """True if the state has changed since its last digest."""
        return self.has_own_code and self._last_change_index > (
            self._state_digest.index if self._state_digest else 0
        )

    def restored(self, mark: SnapshotMark) -> None:
        """Note that a snapshot has replaced the state."""
        self._snapshot_checksums.clear()
        self._snapshot_checksums.append(self._digests.position())
        self._state_digest = None
        self._last_change_index = 0
        self._term = mark.term

    async def begin(self, last_led_term: Term = 0) -> None:
        """Replace the old record, and start recording. Call this once the state is trusted."""
        self.is_recording = True
        if not self._snapshot_checksums:
            self._snapshot_checksums.append(Digest(0, b""))
        if self.needs_digest:
            self._take_digest()
        await self.save(last_led_term)

    async def save(self, last_led_term: Term = 0) -> None:
        """Write the whole record durably."""
        if not self.is_recording:
            return
        code = self.code
        progress = self._pack_progress(last_led_term)
        record = pack_record(
            progress,
            self._server_id,
            code.identity,
            self.divergence,
            has_triggers=code.has_triggers,
            library_release=library_release(),
        )
        try:
            await self._storage.save_applied(record)
        except OSError as error:
            self._warn(error)
        self.write(last_led_term=last_led_term)  # entries may have been applied meanwhile

    def applied(self, entries: Entries, *, is_awaited: bool) -> None:
        """Record a run of entries. Call this before their callers, if any, get the results."""
        self._term = entries.terms[-1]
        if not CHANGES_STATE.isdisjoint(entries.kinds):
            self._last_change_index = entries.last
            self._entries_since_sync += len(entries)
            is_busy = self._entries_since_sync > EXAMINED_ENTRIES_MAX
            if self.has_own_code and (is_busy or any(map(self.code.runs_in, entries))):
                self._last_call_index = entries.last
        if not self.is_recording:
            return
        if self.needs_digest:
            elapsed = entries.stamps[-1] - self._last_refill_stamp
            self._last_refill_stamp = entries.stamps[-1]
            refill = max(0, elapsed) * BUDGET_BYTES_PER_MILLISECOND
            self._budget_bytes = min(self._budget_bytes + refill, BUDGET_BYTES_MAX)
            if self._budget_bytes > 0:
                if is_awaited and len(self._core.statistics().members.voters) > 1:
                    self._digest_deferred.set()
                else:
                    self._take_digest()
        self.write()

    def take_deferred_digest(self) -> None:
        """Take the digest that `applied` deferred, if any. Call this before the state changes."""
        if self._digest_deferred.is_set():
            self._digest_deferred = trio.Event()
            if self.is_recording and self.needs_digest:
                self._take_digest()
                self.write()

    async def digest_after_answers(self) -> None:
        """Take each deferred digest once its answers have had time to leave."""
        while True:
            deferred = self._digest_deferred
            await deferred.wait()
            await trio.sleep(DEFERRAL_SECONDS)
            if deferred is self._digest_deferred:  # otherwise the next write has come first
                self.take_deferred_digest()

    async def keep_synced(self) -> None:
        """Sync the digests taken after application calls, so that they survive a power failure.

        The renewals of a lock cause no sync, because a replay needs no proof for them.
        """
        synced_index = 0
        while self.has_own_code:
            await trio.sleep(SYNC_SECONDS)
            self._entries_since_sync = 0
            if self._state_digest is not None and synced_index < min(
                self._last_call_index, self._state_digest.index
            ):
                synced_index = self._state_digest.index
                try:
                    await self._storage.sync_applied()
                except OSError as error:
                    self._warn(error)

    def digested(self, digest: Digest) -> None:
        """Record a digest that the `DigestTaker` has taken."""
        is_newest = self._state_digest is None or digest.index > self._state_digest.index
        if is_newest and digest.start == self._digests.position().start:
            self._state_digest = digest
            self.write()

    def snapshot_begun(self) -> None:
        """Note that a snapshot of all applied entries is being taken."""
        self._snapshot_checksums.append(self._digests.position())
        self.write()

    def write(self, *, last_led_term: Term = 0) -> None:
        """Overwrite the progress in the record; see `AppliedRecord` for the arguments."""
        if self.is_recording:
            try:
                self._storage.note_applied(self._pack_progress(last_led_term))
            except OSError as error:
                self._warn(error)

    def _pack_progress(self, last_led_term: Term) -> bytes:
        states = () if self._state_digest is None else (self._state_digest,)
        digests = (*self._snapshot_checksums, *states, self._digests.position())
        is_diverged = bool(self.divergence and self.divergence.is_decided)
        agreed = self._core.last_agreed()
        return pack_progress(
            digests, self._term, last_led_term, is_diverged=is_diverged, agreed=agreed
        )

    def _take_digest(self) -> None:
        """Take a digest now if that is quick. Otherwise overdraw the budget, to stop trying."""
        if (digest_and_size := self._digests.take_if_quick()) is None:
            self._budget_bytes -= 2 * BUDGET_BYTES_MAX
        else:
            self._state_digest, size = digest_and_size
            self._budget_bytes -= DIGEST_COST_BYTES + size

    def _warn(self, error: OSError) -> None:
        if not self._has_warned:
            self._has_warned = True
            log_event(
                WARNING,
                "applied_not_recorded",
                "the record of the applied entries could not be written: %(error)s. The server "
                "goes on, but after a crash it can check less of its replay",
                error=str(error),
            )

"""Sends a leader's snapshot to followers, and replaces it if it is corrupt."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import closing
from logging import ERROR, WARNING
from math import inf

import trio
from attrs import define, field

from quorum._core.effects import SendSnapshot
from quorum._core.events import SnapshotSent
from quorum._core.messages import InstallSnapshot, NodeId, SnapshotMark
from quorum._core.raft import Raft
from quorum._log import log_event
from quorum._server.applying.snapshot_taker import SnapshotTaker
from quorum._server.counters import Counters
from quorum._server.inbox import Inbox
from quorum.errors import ProtocolError, QuorumError, StorageError
from quorum.net._link import Link
from quorum.net._snapshot_transfer import Interrupted
from quorum.storage import Storage, StoredSnapshot

ATTEMPTS_MAX = 30
"""Consecutive attempts without progress after which a snapshot is closed, to free its space."""

RETRY_SECONDS = 1.0


@define
class SnapshotSender:
    """Performs the `SendSnapshot` effects of one server."""

    id: NodeId
    core: Raft
    storage: Storage
    links: Link
    taker: SnapshotTaker
    inbox: Inbox
    counters: Counters
    export: Callable[[], Awaitable[tuple[SnapshotMark, StoredSnapshot]]] | None = None
    """Snapshots an on-disk state machine, for which the storage has only a checkpoint."""
    _transfers: dict[NodeId, trio.CancelScope] = field(factory=dict)

    def start(self, effect: SendSnapshot, nursery: trio.Nursery) -> None:
        """Begin a transfer; the inbox gets `SnapshotSent` when it has finished."""
        self._transfers[effect.to] = trio.CancelScope()
        nursery.start_soon(self._run, effect)

    def cancel(self) -> None:
        """Cancel all transfers, because the next leader sends its own snapshot."""
        for scope in self._transfers.values():
            scope.cancel()

    async def _run(self, effect: SendSnapshot) -> None:
        to = effect.to
        mark = effect.mark
        ok = False
        with self._transfers[to] as scope:
            try:
                mark, data = await (self.export() if self.export else self._open_snapshot(mark))
                message = InstallSnapshot(effect.term, effect.round, mark)
                with closing(data):
                    ok = await self._send(to, message, data)
            except (OSError, QuorumError) as error:
                await self._back_off(to, mark, error)
        del self._transfers[to]
        self.counters.snapshots_sent += ok
        self.counters.snapshots_failed += scope.cancelled_caught
        self.inbox.put(SnapshotSent(to, mark, ok))

    async def _send(self, to: NodeId, message: InstallSnapshot, data: StoredSnapshot) -> bool:
        """Return whether the snapshot has arrived. Retry it, because a newer one cannot resume."""
        offset = attempts = 0
        while True:
            try:
                await self.links.send_snapshot(to, message, data)
            except (OSError, ProtocolError) as error:
                attempts += 1
                if isinstance(error, Interrupted) and error.offset != offset:
                    offset = error.offset
                    attempts = 0
                await self._back_off(to, message.mark, error)
                if attempts >= ATTEMPTS_MAX or not self._is_useful(to, message.mark):
                    return False
            else:
                return True

    def _is_useful(self, to: NodeId, mark: SnapshotMark) -> bool:
        """Return whether the follower still needs a snapshot, and can continue from this one."""
        ours = self.core.statistics()
        closes_gap = dict(ours.match).get(to, inf) < ours.first_index - 1 <= mark.index
        return ours.divergence is None and (closes_gap or to in ours.diverged)

    async def _back_off(self, to: NodeId, mark: SnapshotMark, error: Exception) -> None:
        self.counters.snapshots_failed += 1
        log_event(
            WARNING,
            "snapshot_not_sent",
            "%(server)s could not give the snapshot at index %(index)d to %(peer)s, it will be "
            "tried again: %(error)s",
            server=self.id,
            index=mark.index,
            peer=to,
            error=str(error),
        )
        await trio.sleep(RETRY_SECONDS)

    async def _open_snapshot(self, mark: SnapshotMark) -> tuple[SnapshotMark, StoredSnapshot]:
        """Open a snapshot. If it is damaged, take a new one from the state in memory, and raise."""
        try:
            return mark, await self.storage.open_snapshot(mark)
        except StorageError as error:
            log_event(
                ERROR,
                "snapshot_damaged",
                "the snapshot at index %(index)d of %(server)s is damaged, so the server takes "
                "another one: %(error)s",
                server=self.id,
                index=mark.index,
                error=str(error),
            )
            await self.taker.request().wait()
            raise

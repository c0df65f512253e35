"""How a server keeps running when its log fills the disk.

1. It uses the storage's reserved space to take a snapshot, then deletes its log. Writes wait.
2. If this frees no space, the pending write uses the reserve. The server then rejects commands but
   keeps serving reads, until a snapshot succeeds.
3. A write that still does not fit waits, and the disk counts as stalled until space is freed.

A free-space threshold could not replace the reserve, because other programs would not respect it.
"""

from __future__ import annotations

import shutil
from collections.abc import Awaitable, Callable
from contextlib import suppress
from logging import ERROR, WARNING
from pathlib import Path

import trio

from quorum._config import Config
from quorum._core.events import DiskFullChanged
from quorum._core.raft import Raft
from quorum._log import log_event
from quorum._server.applying.applier import Applier
from quorum._server.applying.snapshot_taker import SnapshotTaker
from quorum._server.inbox import Inbox
from quorum.errors import DiskFull, ProposalError, SnapshotFailed
from quorum.storage import COMPACTIONS_MAX

POLL_SECONDS = 1.0
"""The interval at which a server with a full disk checks for free space."""

FREED_BYTES_MIN = 1 << 20
"""When this much space has become free, the next snapshot is tried at once."""

RETRY_SECONDS = 60.0
"""The interval between snapshot retries, needed because free space does not show a raised quota."""

COMPACTION_SECONDS_MAX = 60.0
"""How long a write waits for a compaction before it is retried. The snapshot is not cancelled.

The snapshot may itself depend on the write. For example, a diverged server takes none until it has
the leader's state, which it can restore only when its log is durable.
"""


class FullDisk:
    """Reclaims disk space for a server's writes, or refuses commands while the disk is full."""

    def __init__(
        self,
        core: Raft,
        applier: Applier,
        snapshots: SnapshotTaker,
        inbox: Inbox,
        config: Config,
        *,
        refuses_commands: bool,
    ) -> None:
        """`refuses_commands` is false for an on-disk state machine, which decides for itself."""
        self._core = core
        self._applier = applier
        self._snapshots = snapshots
        self._inbox = inbox
        self._config = config
        self._refuses_commands = refuses_commands
        self._disk_filled = trio.Event()

    async def reclaim_space(self, error: DiskFull, failures: int) -> None:
        """Return when a write that has failed `failures` times is worth retrying."""
        if failures <= COMPACTIONS_MAX:
            with trio.move_on_after(COMPACTION_SECONDS_MAX):
                await self._compact_log()
        elif failures == COMPACTIONS_MAX + 1:
            text = "%(server)s cannot make room: %(error)s"
            log_event(ERROR, "no_room", text, server=self._core.statistics().name, error=str(error))
            if self._refuses_commands:
                self._inbox.put(DiskFullChanged(is_full=True))
                self._disk_filled.set()
        else:
            await trio.sleep(POLL_SECONDS)

    async def _compact_log(self) -> None:
        """Take a snapshot that replaces the whole log.

        Only whole segments can be deleted, so this first waits until the last entries are applied.
        That wait is limited, because the applier may need a snapshot that the stalled write blocks.
        """
        core = self._core
        config = self._config
        log_event(
            WARNING,
            "disk_full",
            "the disk of %(server)s is full, so it takes a snapshot and deletes its log. To avoid "
            "this pause, free some space, or lower snapshot_bytes and tail_entries",
            server=core.statistics().name,
        )
        with trio.move_on_after(config.election_timeout):
            await self._applier.wait(core.statistics().durable)
        if core.statistics().durable < core.snapshot_mark.index:
            return  # the write installs the leader's snapshot, and the applier may wait for it
        if self._applier.index and await self._try_snapshot():
            await trio.sleep(config.heartbeat)  # the core orders the trim in the loop's next turn

    async def run(
        self, folder: Path | None, transfer_leadership: Callable[[], Awaitable[None]]
    ) -> None:
        """Accept commands again once a snapshot fits. `folder` locates the real disk, if any."""
        while True:
            await self._disk_filled.wait()
            with trio.move_on_after(RETRY_SECONDS):
                await self._wait_for_space(folder, transfer_leadership)
            if await self._try_snapshot():
                self._disk_filled = trio.Event()
                self._inbox.put(DiskFullChanged(is_full=False))

    async def _wait_for_space(
        self, folder: Path | None, transfer_leadership: Callable[[], Awaitable[None]]
    ) -> None:
        """Return when space has become free. Meanwhile try once to let another server lead."""
        free_min = await _free_bytes(folder)
        has_tried_transfer = False
        while (free := await _free_bytes(folder)) < free_min + FREED_BYTES_MIN:
            free_min = min(free_min, free)
            if self._core.statistics().match and not has_tried_transfer:
                has_tried_transfer = True
                with suppress(ProposalError):
                    await transfer_leadership()
            await trio.sleep(POLL_SECONDS)

    async def _try_snapshot(self) -> bool:
        with suppress(SnapshotFailed):
            await self._snapshots.request().wait()
            return True
        return False


async def _free_bytes(folder: Path | None) -> int:
    if folder is None:
        return 0
    return (await trio.to_thread.run_sync(shutil.disk_usage, folder, abandon_on_cancel=True)).free

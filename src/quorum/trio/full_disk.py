"""Compacts the log when it has filled the disk. Writes wait meanwhile."""

from __future__ import annotations

from logging import WARNING

import trio

from quorum.config import Config
from quorum.core.raft import Raft
from quorum.errors import DiskFull, SnapshotFailed
from quorum.log import log_event
from quorum.trio.applier import Applier
from quorum.trio.snapshot_taker import SnapshotTaker


async def compact_log(
    core: Raft, applier: Applier, snapshots: SnapshotTaker, config: Config, full: DiskFull
) -> None:
    """Take a snapshot that replaces the whole log. Raise the error `full` if that is impossible.

    Only whole segments can be deleted, so this first waits until the last entries are applied.
    """
    log_event(
        WARNING,
        "disk_full",
        "the disk of %(server)s is full, so it takes a snapshot and deletes its log. To avoid this "
        "pause, free some space, or lower snapshot_bytes and tail_entries",
        server=core.statistics().id,
    )
    with trio.move_on_after(config.election_timeout):
        while core.statistics().commit < core.statistics().durable:  # noqa: ASYNC110 - no event
            await trio.sleep(config.heartbeat)
    await applier.wait(min(core.statistics().commit, core.statistics().durable))
    if applier.index == 0:
        raise full
    try:
        await snapshots.request().wait()
    except SnapshotFailed as error:
        raise full from error
    await trio.sleep(config.heartbeat)  # the core orders the trim in the next turn of the loop

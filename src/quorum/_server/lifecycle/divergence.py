"""Driver support for a diverged or tied server (see `quorum._core.extensions.comparison`).

It persists the divergence across restarts, backs up the local state before the leader's replaces
it, and detects when an operator accepts the local state.
"""

from __future__ import annotations

from contextlib import closing
from functools import partial
from logging import ERROR, WARNING
from pathlib import Path
from typing import Final

import trio

from quorum._core.events import StateAccepted, StateBackedUp
from quorum._core.messages import Digest, SnapshotMark
from quorum._core.state import Divergence
from quorum._log import log_event
from quorum._machine.state_machine import snapshot_bytes
from quorum._server.loop import Loop
from quorum.storage import StoredSnapshot
from quorum.storage._acceptance import directory_of, forget_accepted, load_accepted
from quorum.storage._applied_record import pack_progress, pack_record
from quorum.storage._backup_file import write_backup
from quorum.storage._memory_storage import MemorySnapshot
from quorumkit._tasks.nursery import background_tasks

BACKUPS_MAX: Final = 3
"""The number of replaced states that a data directory keeps. The oldest one is deleted."""

RETRY_SECONDS: Final = 10.0
POLL_SECONDS: Final = 0.5


async def handle_divergence(loop: Loop) -> None:
    """Handle each change of the server's divergence status, until cancelled."""
    recorded = loop.core.statistics().divergence
    while True:
        loop.divergence_changed = trio.Event()
        divergence = loop.core.statistics().divergence
        if divergence != recorded:
            await _save_divergence(loop, recorded := divergence)
        async with background_tasks() as nursery:
            if divergence is not None:
                nursery.start_soon(_allow_repair, loop, divergence)
                nursery.start_soon(_await_operator, loop, divergence)
            await loop.divergence_changed.wait()


async def _save_divergence(loop: Loop, divergence: Divergence | None) -> None:
    if loop.recorder is not None:
        await loop.recorder.save()
    else:  # a machine on bytes records nothing else
        progress = pack_progress([Digest(0, b"")], 0, 0, is_diverged=loop.core.is_diverged)
        server_id = loop.core.identity.server_id
        await loop.storage.save_applied(pack_record(progress, server_id, 0, divergence))


async def _await_operator(loop: Loop, divergence: Divergence) -> None:
    while True:
        accepted = await load_accepted(loop.storage)
        if accepted is not None and accepted.divergence == divergence:
            await forget_accepted(loop.storage)
            loop.inbox.put(StateAccepted())
            return
        await trio.sleep(POLL_SECONDS)


async def _allow_repair(loop: Loop, divergence: Divergence) -> None:
    """Back up the state, the only record of this server's answers, and then notify the core."""
    while directory := directory_of(loop.storage):
        try:
            await _back_up(loop, directory / f"before-repair-{divergence.last:020}.backup")
            break
        except Exception as error:  # noqa: BLE001 - the machine may raise anything
            text = (
                "%(server)s cannot save its diverged state, and is not repaired before that: "
                "%(error)s. It keeps trying: remove the cause. Or, if `quorum status` shows that "
                "the others are ready, stop it, move its directory aside, and start it again"
            )
            log_event(ERROR, "state_not_backed_up", text, server=loop.id, error=f"{error!r:.400}")
            await trio.sleep(RETRY_SECONDS)
    loop.inbox.put(StateBackedUp())


async def _back_up(loop: Loop, path: Path) -> None:
    if await trio.Path(path).exists():
        return  # it is from before a restart, and so closer to what callers were told
    mark, snapshot = await _copy_state(loop)
    with closing(snapshot):
        await write_backup(path, mark, snapshot, None)
    text = "%(server)s has saved its diverged state as the backup %(path)s"
    log_event(WARNING, "state_backed_up", text, server=loop.id, path=str(path))
    for old in sorted(await trio.Path(path.parent).glob("before-repair-*.backup"))[:-BACKUPS_MAX]:
        await old.unlink()


async def _copy_state(loop: Loop) -> tuple[SnapshotMark, StoredSnapshot]:
    """Copy the state. An ordinary snapshot would delete entries that other servers may need."""
    host = loop.host
    if host.directory is not None:
        return await loop.export()
    async with loop.applier.paused():
        mark = loop.core.mark_at(loop.applier.index)
        read = partial(snapshot_bytes, host.machine)
        data = await (host.call(read) if host.thread else trio.to_thread.run_sync(read))
    return mark, MemorySnapshot(data)

"""Switches the cluster to a new version, after a dry run (see `core.extensions.versions`)."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Final

import trio

from quorum._core.events import NO_DRY_RUN
from quorum._machine.state_machine import dry_run_failure
from quorum._server.loop import Loop
from quorum.errors import ChangeRefused, CommandFailed, NotLeader, QuorumError
from quorumkit._behaviours import INITIAL_LIBRARY_VERSION, NEWEST_LIBRARY_VERSION
from quorumkit._tasks.nursery import background_tasks
from quorumkit._tasks.polling import poll_until

UPGRADE_TIMEOUTS: Final = 4
"""Election timeouts for which a request that was refused is repeated."""


async def wait_for_library_switch(loop: Loop, library_version: Callable[[], int | None]) -> None:
    """Let the leader raise the library version before an operator's upgrade runs migrations.

    If another release holds that version back, the leader will refuse the migrations too, and name
    the member.
    """
    await poll_until(
        lambda: library_version() in (None, NEWEST_LIBRARY_VERSION),
        seconds=UPGRADE_TIMEOUTS * loop.config.election_timeout,
        interval=loop.config.heartbeat,
    )
    if library_version() == INITIAL_LIBRARY_VERSION:
        raise ChangeRefused("the new cluster has not chosen its library version yet: try again")


async def upgrade(loop: Loop, version: int, *, is_bootstrap: bool) -> None:
    """See `Server.upgrade`."""
    config = loop.config
    # Wait for fresh reports: a server may just have been rolled back.
    await trio.sleep(2 * config.heartbeat)
    deadline = trio.current_time() + UPGRADE_TIMEOUTS * config.election_timeout
    while trio.current_time() < deadline:
        with suppress(ChangeRefused, NotLeader):
            return await _attempt_upgrade(loop, version, is_bootstrap=is_bootstrap)
        await trio.sleep(config.heartbeat)
    return await _attempt_upgrade(loop, version, is_bootstrap=is_bootstrap)


async def _attempt_upgrade(loop: Loop, version: int, *, is_bootstrap: bool) -> None:
    pending = loop.pending
    machine = loop.host.machine
    dry_run_index = None
    if dry_run := machine.prepare_dry_run(version):
        await pending.upgrade(version, NO_DRY_RUN, is_bootstrap=is_bootstrap).wait()
        dry_run_index = loop.applier.index
        async with background_tasks() as nursery:
            nursery.start_soon(_renew_write_pause, loop, version)
            error = await _try_dry_run(loop, dry_run)
        if error is not None:
            # This ends the pause of the writes early. If it fails, the pause times out.
            with suppress(QuorumError):
                await pending.upgrade(loop.applier.version, is_bootstrap=is_bootstrap).wait()
            if isinstance(error, CommandFailed):
                raise error
            raise dry_run_failure(error, version) from error
    await pending.upgrade(version, dry_run_index, is_bootstrap=is_bootstrap).wait()


async def _renew_write_pause(loop: Loop, version: int) -> None:
    while True:
        await trio.sleep(loop.config.election_timeout)
        # If the pause ends, the leader refuses the upgrade, which is safe.
        with suppress(QuorumError):
            loop.pending.upgrade(version, NO_DRY_RUN)


async def _try_dry_run(loop: Loop, dry_run: Callable[[], None]) -> Exception | None:
    """Perform a dry run, and return its error. A large state must not block the event loop."""
    try:
        if loop.host.thread is None and loop.host.machine.is_large():
            await trio.to_thread.run_sync(dry_run)
        else:
            await loop.host.call(dry_run)
    except Exception as error:  # noqa: BLE001 - the application's code may raise anything
        loop.pending.raise_if_closed()
        return error
    return None

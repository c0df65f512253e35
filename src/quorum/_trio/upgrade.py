"""Switches the cluster to a new version, after a rehearsal (see `core.extensions.versions`)."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Final

import trio

from quorum._core.events import NOT_REHEARSED
from quorum._objects.failures import as_own_type, details_of
from quorum._trio.loop import Loop
from quorum.errors import ChangeRefused, CommandFailed, NotLeader, QuorumError
from quorumkit._behaviours import INITIAL_LIBRARY_VERSION, NEWEST_LIBRARY_VERSION
from quorumkit._tasks.nursery import background_tasks

UPGRADE_TIMEOUTS: Final = 4
"""Election timeouts for which a request that was refused is repeated."""


async def wait_for_library_switch(loop: Loop, library_version: Callable[[], int]) -> None:
    """Let the leader raise the library version before an operator's upgrade runs migrations.

    If another release holds that version back, the leader will refuse the migrations too, and name
    the member.
    """
    with trio.move_on_after(UPGRADE_TIMEOUTS * loop.config.election_timeout):
        while 0 < library_version() < NEWEST_LIBRARY_VERSION:  # noqa: ASYNC110 - it has no event
            await trio.sleep(loop.config.heartbeat)
    if library_version() == INITIAL_LIBRARY_VERSION:
        raise ChangeRefused("the new cluster has not chosen its library version yet: try again")


async def upgrade(loop: Loop, version: int, *, founding: bool) -> None:
    """See `Server.upgrade`."""
    config = loop.config
    # Wait for fresh reports: a server may just have been rolled back.
    await trio.sleep(2 * config.heartbeat)
    deadline = trio.current_time() + UPGRADE_TIMEOUTS * config.election_timeout
    while trio.current_time() < deadline:
        with suppress(ChangeRefused, NotLeader):
            return await _attempt(loop, version, founding=founding)
        await trio.sleep(config.heartbeat)
    return await _attempt(loop, version, founding=founding)


async def _attempt(loop: Loop, version: int, *, founding: bool) -> None:
    pending, machine, rehearsed = loop.pending, loop.host.machine, None
    if rehearsal := machine.rehearsal(version):
        await pending.upgrade(version, NOT_REHEARSED, founding=founding).wait()
        rehearsed = loop.applier.index
        async with background_tasks() as nursery:
            nursery.start_soon(_renew_pause, loop, version)
            error = await _error_of(loop, rehearsal)
        if error is not None:
            # This ends the pause of the writes early. If it fails, the pause times out.
            with suppress(QuorumError):
                await pending.upgrade(loop.applier.version, founding=founding).wait()
            text = (
                f"{type(error).__name__}: {error}; the migration to version {version} has changed "
                f"nothing: correct the data or the migration, then upgrade again"
            )
            raise as_own_type(CommandFailed(text, details=details_of(error))) from error
    await pending.upgrade(version, rehearsed, founding=founding).wait()


async def _renew_pause(loop: Loop, version: int) -> None:
    while True:
        await trio.sleep(loop.config.election_timeout)
        # If the pause ends, the leader refuses the upgrade, which is safe.
        with suppress(QuorumError):
            loop.pending.upgrade(version, NOT_REHEARSED)


async def _error_of(loop: Loop, rehearsal: Callable[[], None]) -> Exception | None:
    """Run a rehearsal, and return its error. A large state must not block the event loop."""
    try:
        if loop.host.thread is None and loop.host.machine.is_large():
            await trio.to_thread.run_sync(rehearsal)
        else:
            await loop.host.call(rehearsal)
    except Exception as error:  # noqa: BLE001 - the application's code may raise anything
        loop.pending.raise_if_closed()
        return error
    return None

"""Notices soon after a command that the object can no longer be saved, or can be saved again.

The next regular snapshot may be days away. So the server encodes the changed object on trial, and
drops the bytes. If the outcome is news, it takes a real snapshot, which reports that outcome.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final

import trio

from quorum.errors import QuorumError, SnapshotFailed
from quorum.machine.child_process import ChildLost
from quorum.objects.replicated_object import Replicated
from quorum.trio.server import Server, loop_of

PAUSE_SECONDS_MIN: Final = 0.5
PAUSE_COSTS: Final = 50
"""The pause after a trial: at least these seconds, and this multiple of the trial's duration."""


async def try_snapshots(server: Server, machine: Replicated[Any]) -> None:
    """Run until the server stops."""
    tried, seconds, had_failed = 0, 0.0, False
    with suppress(QuorumError):
        while True:
            await trio.sleep(max(PAUSE_SECONDS_MIN, PAUSE_COSTS * seconds))
            changes, began, seconds = machine.changes, trio.current_time(), 0.0
            if changes == tried:
                continue
            with suppress(SnapshotFailed, ChildLost):
                has_failed = not await _can_be_saved(server, machine)
                tried, seconds = changes, trio.current_time() - began
                if has_failed != had_failed:
                    had_failed = has_failed
                    await server.take_snapshot()


async def _can_be_saved(server: Server, machine: Replicated[Any]) -> bool:
    def attempt() -> bytes:
        try:
            machine.snapshot()
        except Exception:  # noqa: BLE001 - the real snapshot reports it
            return b""
        return b"saved"

    if machine.in_thread or not machine.is_large():
        return bool(await server.look(attempt))
    loop = loop_of(server)
    async with loop.paused():
        outcome = await loop.offloader.run(attempt)
    return bool(await loop.offloader.collect(outcome))

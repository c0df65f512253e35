"""Graceful shutdown when a server's `async with` block exits, even on error or cancellation.

A leader first transfers leadership, so that the others need not wait for an election, and so that
it learns which entries its followers have committed. Once its port is closed, the server saves a
snapshot and deletes the log before it. The next start therefore replays no commands, and the user
is free to edit their code in the meantime.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import suppress
from logging import INFO, WARNING
from math import inf
from typing import Final

import trio

from quorum._core.effects import Role, Trim
from quorum._core.extensions.statistics import Statistics
from quorum._core.messages import SnapshotMark
from quorum._log import log_event
from quorum._machine.state_machine import SnapshotData
from quorum._server.loop import Loop
from quorum._timing import DISK_BYTES_PER_SECOND
from quorum.errors import QuorumError
from quorumkit._exit_delays import delaying_exit

TRANSFER_TIMEOUTS: Final = 2
"""Election timeouts for which a stopping leader tries to transfer its leadership."""

SAVE_SECONDS_MAX: Final = 60.0
"""The time for which a stopping server waits for its disk, which may just have begun to hang.

It begins again with each chunk of the snapshot, and grows with the snapshot's size. The journal
cannot interrupt a write of the snapshot that hangs in the operating system.
"""


async def hand_over(loop: Loop, transfer_leadership: Callable[[], Awaitable[None]]) -> None:
    """Transfer leadership if this server leads, even if the caller is cancelled.

    But the last server with the right state leads to the end. As a follower it could be left with
    commands that it has not applied, and after an edit it would then wait for a state that no other
    server has (see `replay_check`).
    """
    statistics = loop.core.statistics()
    successors = set(statistics.members.voters) - {loop.id, *statistics.diverged}
    if loop.is_shielded and loop.role_state.role is Role.LEADER and successors:
        loop.pending.timeout = inf  # a short timeout for calls must not end the wait
        seconds = TRANSFER_TIMEOUTS * loop.config.election_timeout
        with trio.move_on_after(seconds, shield=True), suppress(QuorumError):
            await transfer_leadership()


async def save_state(loop: Loop, stored_mark: SnapshotMark) -> None:
    """Replace the log of a stopped loop by a snapshot, unless the stored one is still current.

    If that fails, the next start is the same as after a crash, so the error is only logged.
    """
    recorder = loop.recorder
    statistics = loop.core.statistics()
    if recorder is None or not recorder.is_recording or loop.failure or statistics.stalled:
        return
    if loop.core.is_diverged:
        return  # a wrong state must not replace the log
    index = loop.applier.index
    if not (
        loop.applier.matches_index and statistics.snapshot_index <= index <= statistics.durable
    ):
        return  # the stop has interrupted a command, or the installation of the leader's snapshot
    if loop.last_led_term and (
        _has_applied_all_commits(loop, statistics) or _is_only_serving_member(statistics)
    ):
        recorder.write(last_led_term=loop.last_led_term)
    if index == stored_mark.index:
        return
    try:
        with delaying_exit():
            await _replace_log(loop, loop.core.mark_at(index), await _snapshot(loop))
    except Exception as error:  # noqa: BLE001 - the machine may raise anything
        log_event(
            WARNING,
            "state_not_saved",
            "%(server)s could not save its state while it stopped: %(error)s. Nothing is lost, "
            "because its next start applies the log again. But you cannot edit what the commands "
            "do until the state has been saved. Remove the cause, and stop the server again",
            server=loop.id,
            error=f"{error!r:.400}",
        )


def _has_applied_all_commits(loop: Loop, statistics: Statistics) -> bool:
    """Return whether this server was the last leader, and has applied what any server committed.

    In a later term, another leader may have committed anything. And a follower may commit an
    offered entry first, but acknowledges it before it answers a caller. So offers count as commits,
    unless the leader has waited in vain and its followers have fallen silent. If they always
    counted, a cluster that stopped under writes often could not start after an edit.
    """
    silent_since = loop.closed_at - loop.config.election_timeout / 2  # it has been deaf since
    learners = statistics.members.learners  # they get no offers
    has_waited = all(at <= silent_since for name, at in statistics.contacts if name not in learners)
    commit = statistics.commit if has_waited else loop.core.commit_bound
    return statistics.term == loop.last_led_term and loop.applier.index >= commit


def _is_only_serving_member(statistics: Statistics) -> bool:
    """Return whether this server is the only voter, or all other members have diverged."""
    members = statistics.members
    serving_members = set(members.everyone).difference(statistics.diverged)
    return members.voters == (statistics.name,) or serving_members == {statistics.name}


async def _replace_log(loop: Loop, mark: SnapshotMark, data: SnapshotData) -> None:
    # In a tie no snapshot is sent, so a server that is behind needs our log to catch up.
    base = loop.core.snapshot_mark if loop.core.statistics().divergence else mark
    seconds = _save_seconds_max(len(data) if isinstance(data, bytes) else 0)
    with trio.move_on_after(seconds) as scope:
        if not isinstance(data, bytes):
            data = _extending_deadline(data, scope, trio.lowlevel.current_trio_token())
        await loop.storage.save_snapshot(mark, data)
        (await loop.storage.open_snapshot(mark)).close()  # read it back before it replaces the log
        await loop.storage.trim(Trim(mark, base.index + 1, base.term))
        return
    raise TimeoutError(f"the disk has made no progress for at least {SAVE_SECONDS_MAX:g} s")


def _save_seconds_max(size: int) -> float:
    return SAVE_SECONDS_MAX + size / DISK_BYTES_PER_SECOND


def _extending_deadline(
    chunks: Iterable[bytes], scope: trio.CancelScope, token: trio.lowlevel.TrioToken
) -> Iterator[bytes]:
    """Yield the chunks, in any thread, and move the scope's deadline after each."""

    def extend(size: int) -> None:
        scope.deadline = trio.current_time() + _save_seconds_max(size)

    size = 0
    for chunk in chunks:
        size += len(chunk)
        token.run_sync_soon(extend, size)
        yield chunk


async def _snapshot(loop: Loop) -> SnapshotData:
    machine = loop.host.machine
    if loop.host.thread is None and machine.is_large():
        text = "%(server)s saves its state before it stops, which takes a while for a large one"
        log_event(INFO, "saving_state", text, server=loop.id)
    return await loop.host.call_on_whole_state(machine.snapshot)

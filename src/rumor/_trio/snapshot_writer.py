"""Keeps the snapshot of a member up to date while its agent runs.

Changes are written twice a second, in a thread, so that a slow disk does not delay the agent. If
the disk fails, the agent keeps running and retries on the next change.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import trio
from attrs import astuple

from quorumkit._event_log import log_event
from rumor._core.messages import Address, Health, Name, Peer
from rumor._core.swim import Swim
from rumor._errors import ConfigError
from rumor._snapshot import (
    COUNT,
    INCARNATION_AND_CLOCK,
    LEFT,
    MEMBER,
    REMOVED,
    Record,
    SnapshotFile,
)

log = logging.getLogger("rumor")

WRITE_INTERVAL = 0.5
"""Seconds between two writes; a crash can lose the changes made since the last one."""


class SnapshotWriter:
    """Writes the snapshot of one agent."""

    def __init__(self, file: SnapshotFile, swim: Swim, tombstone_time: float) -> None:
        self._file = file
        self._swim = swim
        self._dirty_members: dict[Name, None] = {}
        self._write_lock = trio.Lock()
        self._has_failed = False
        self._tombstone_time = tombstone_time

    def mark_dirty(self, name: Name) -> None:
        """Include this member in the next write."""
        self._dirty_members[name] = None

    async def run(self) -> None:
        """Write changes until cancelled.

        Members from before the restart that have not appeared within the tombstone time are
        removed then.
        """
        with trio.move_on_after(self._tombstone_time):
            await self._write_periodically()
        self._dirty_members.update(dict.fromkeys(self._file.state.members))
        await self._write_periodically()

    async def _write_periodically(self) -> None:
        while True:
            await trio.sleep(WRITE_INTERVAL)
            await self.write()

    async def write(self) -> None:
        """Write all changes."""
        async with self._write_lock:
            records = self._pending_records()
            if records:
                await trio.to_thread.run_sync(self._append, records)

    def finish(self) -> None:
        """Write all changes without a thread, once the agent has stopped.

        This looks at all members, because a write that was cancelled has forgotten its changes.
        """
        self._dirty_members.update(dict.fromkeys(self._swim.members))
        if records := self._pending_records():
            self._append(records)

    def _append(self, records: list[Record]) -> None:
        try:
            self._file.append(records)
        except OSError as error:
            if not self._has_failed:
                text = "%(path)s: not written, will be tried again: %(error)s"
                fields: dict[str, Any] = {"path": str(self._file.path), "error": str(error)}
                log_event(log, logging.WARNING, "snapshot_not_saved", text, **fields)
            self._has_failed = True
        else:
            self._has_failed = False

    def _pending_records(self) -> list[Record]:
        """Return the records of all changes since the last call."""
        swim = self._swim
        state = self._file.state
        changed, self._dirty_members = self._dirty_members, {}
        records = [
            record
            for name in changed
            if name != state.name
            if (record := _record_of(name, swim.members, state.members)) is not None
        ]
        records += self._event_count_records()
        me = swim.members[state.name]
        if me.health is Health.LEFT:
            return records if state.has_left else [*records, (LEFT,)]
        if (me.incarnation, swim.clock) != (state.incarnation, state.clock):
            records.append((INCARNATION_AND_CLOCK, me.incarnation, swim.clock))
        return records

    def _event_count_records(self) -> list[Record]:
        """Return the records of the counts of user events that differ from the file."""
        counts = self._swim.event_counts
        saved_counts = self._file.state.counts
        current = {(counted.name, counted.series): counted for counted in counts if counted.count}
        changed = [
            (COUNT, *astuple(counted))
            for key, counted in current.items()
            if saved_counts.get(key) != counted
        ]
        return [*changed, *((COUNT, *key, 0, 0) for key in saved_counts if key not in current)]


def _record_of(
    name: Name, members: Mapping[Name, Peer], saved_addresses: Mapping[Name, Address]
) -> Record | None:
    """Return the record of a member's change, or ``None`` if the file has it already."""
    peer = members.get(name)
    if peer is None or peer.health is Health.LEFT:
        return (REMOVED, name) if name in saved_addresses else None
    return None if saved_addresses.get(name) == peer.address else (MEMBER, name, *peer.address)


def open_snapshot(
    path: Path | str | None, cluster: str, name: Name, *, rejoin_after_leave: bool
) -> SnapshotFile | None:
    """Open the snapshot of a member that starts.

    Raises :class:`~rumor.ConfigError` if it belongs to another member or cannot be written.
    """
    if path is None:
        return None
    try:
        file = SnapshotFile(Path(path), cluster=cluster, name=name)
        state = file.state
        if state.has_left and not rejoin_after_leave:
            state.members.clear()
        state.has_left = False
        state.incarnation += file.existed
        file.rewrite()
    except OSError as error:
        raise ConfigError(f"{path}: {error}; name a file to write") from error
    return file

"""Restoring a backup through the log, so that all replicas replace their state at the same entry.

A backup can exceed the size limit of a log entry, so it is compressed and written in chunks, as
ordinary rows. The command with the last chunk replaces all parts of the registry.

The backup may come from another cluster with a longer log. Therefore everything counts as written
by that command: no index decreases, waiting readers wake, and compare-and-set fails for values that
were read before. `Timers` keep their remaining time, and leases restart with their full TTL. A part
with other cluster times in its rows adds `shift` to them in a method `_on_restored(self, shift)`.
"""

from __future__ import annotations

import logging
import zlib
from collections.abc import Iterator
from copy import copy
from typing import Any, ClassVar, Final

import attrs
from attrs import Factory, define

import quorum
from catalog import KeptTable, Refused
from catalog.lowlevel import (
    Indexes,
    RunningNode,
    RunningServer,
    Timers,
    Tombstone,
    evolve_unchecked,
    keep_protection,
)
from catalog.parts import Keys, announce, note_change, now, registry
from quorum.backup import Backup
from quorum.batteries import Table
from quorum.errors import MachineTooOld, StorageError

log = logging.getLogger("catalog")

CHUNK_BYTES: Final = 256 * 1024
RESTORE_BYTES_MAX: Final = 1024 * 1024 * 1024
"""The size limit of a backup, compressed or not."""
ABANDONED_SECONDS: Final = 30.0
"""The chunks are dropped if no further one comes for this time."""
KEPT: Final = ("history", "restores")
"""The parts that are about this cluster, and stay. See also `keep_protection`."""
MALFORMED: Final = "malformed"
"""The code of all refusals."""


@define
class Restores(quorum.lowlevel.Expiring):
    """The part of the registry that collects a backup. It is only for management tokens."""

    is_built_in: ClassVar[bool] = True

    chunks: Table[int, bytes] = Factory(Table)
    uploads: Timers = Factory(Timers)
    """The end of the one upload that is under way, by its name."""

    def last(self) -> int:
        """Return the index of the last restore or recovery; 0 if there was none."""
        return int(registry().indexes.floors.get("recovery") or 0)

    @quorum.command
    def add(self, upload: str, number: int, data: bytes, *, is_last: bool) -> int:
        """Add a chunk, and return the index. Chunk 0 aborts any other upload."""
        if number == 0:
            self._discard_uploads()
        elif upload not in self.uploads.by_name or number != len(self.chunks):
            raise _refusal(f"chunk {number} of {upload!r} does not follow")
        if len(data) > CHUNK_BYTES or number * CHUNK_BYTES + len(data) > RESTORE_BYTES_MAX:
            raise _refusal(f"a chunk has more than {CHUNK_BYTES} bytes, or the backup is too large")
        self.chunks.put(number, data)
        self.uploads.start(upload, ABANDONED_SECONDS)
        if is_last:
            new, shift = _load(b"".join(self.chunks.scan().values()))
            self._discard_uploads()
            _replace(registry(), new, shift)
        return now().index

    def next_expiry(self) -> float | None:
        """See `quorum.lowlevel.Expiring.next_expiry`."""
        return self.uploads.earliest()

    def _expire(self, now: float) -> None:  # noqa: ARG002 - the timers know it
        if self.uploads.take_due():
            self._discard_uploads()

    def _discard_uploads(self) -> None:
        for number in self.chunks:
            self.chunks.pop(number)
        for upload in self.uploads.by_name:
            self.uploads.stop(upload)


async def follow_restores(node: RunningNode, server: RunningServer) -> None:
    """After each restore, let the agents and the leader repair what the backup lacks."""
    seen, _age = await server.replica.part(lambda it: it.restores).read_stale_with_age(
        Restores.last
    )
    async for index in server.servers.watch(Restores.last):
        if index != seen and node.reconciler is not None:
            await node.reconciler.note_restore()
            server.repeat_work()
        seen = index


def _load(compressed: bytes) -> tuple[Any, float]:
    """Return the registry in a backup, and the seconds by which its cluster time is behind."""
    # A refusal must be equal on all servers, so it has no text of these errors, and no context.
    try:
        backup = Backup.from_bytes(zlib.decompressobj().decompress(compressed, RESTORE_BYTES_MAX))
        if backup.version <= now().version:
            return backup.load(type(registry())(), version=now().version), now().time - backup.time
        why = f"the backup has version {backup.version} of the registry, which is not active here"
    except (zlib.error, StorageError):
        why = f"the backup is damaged, or has more than {RESTORE_BYTES_MAX} bytes"
    except MachineTooOld:
        why = "the backup has fields that the class of this registry lacks"
    raise _refusal(why)


def _replace(whole: Any, new: Any, shift: float) -> None:
    """Give the registry the parts of another one. A watch wakes if its part is a new object."""
    names = [name for name in attrs.fields_dict(type(whole)) if name not in KEPT]
    for name in names:
        for part in _parts_in(getattr(new, name)):
            _rebase(part, shift)
    for session in new.sessions.rows:
        new.sessions.renew(session)
    _merge_lock_indexes(new.keys, whole.keys)
    keep_protection(whole.tokens, new.tokens)
    old = {name: getattr(whole, name) for name in (*names, *KEPT)}
    for name, part in old.items():
        setattr(whole, name, copy(part) if name in KEPT else getattr(new, name))
    note_change()  # the backup may have no topics
    try:
        announce("restored", shift)
    except Exception:
        for name, part in old.items():  # quorum undoes only the rows of tables
            setattr(whole, name, part)
        raise
    log.warning("the whole registry was replaced by a snapshot, at index %d", now().index)


def _parts_in(part: object) -> Iterator[object]:
    """Yield all that an object has in its fields, and then the object. Rows are left out."""
    kind = type(part)
    if attrs.has(kind) and not isinstance(part, Table):
        for name in attrs.fields_dict(kind):
            yield from _parts_in(getattr(part, name))
    yield part


def _rebase(part: object, shift: float) -> None:
    """Give a part of a backup the index and the time of the running command."""
    index = now().index
    if isinstance(part, Table):
        for key, row in part.scan().items():
            part.put(key, _with_index(row, index))
    elif isinstance(part, Timers):
        for name, timer in part.by_name.scan().items():
            part.start(name, timer.due + shift - now().time, timer.then)
    elif isinstance(part, KeptTable):
        for holder, hold in part.holds.scan().items():
            part.timers.start_lease(holder, hold.ttl)
    elif isinstance(part, Indexes):
        for topic in part.changed:
            part.changed.put(topic, index)
        part.ended = Table()
        part.floors.put("recovery", index)


def _with_index(value: Any, index: int) -> Any:
    """Return a row with this index, also in those of its values that have indexes of their own."""
    if type(value) is tuple and value and hasattr(value[0], "modify_index"):
        return tuple(_with_index(item, index) for item in value)
    if not (hasattr(value, "modify_index") and attrs.has(type(value))):
        return value
    changes = {
        field.name: _with_index(getattr(value, field.name), index)
        for field in attrs.fields(type(value))
    }
    return evolve_unchecked(value, **changes | {"create_index": index, "modify_index": index})


def _merge_lock_indexes(new: Keys, old: Keys) -> None:
    """Let lock indexes continue from the higher of both states, so that no token is repeated."""
    tables = (old.entries, old.tombstones, old.floors, new.tombstones, new.floors)
    highest = max((row.lock_index for table in tables for row in table.scan().values()), default=0)
    for key, entry in new.entries.scan().items():
        present = old.entries.get(key)
        used = highest if present is None or not present.lock_index else present.lock_index
        if used >= entry.lock_index > 0:
            new.entries.put(key, evolve_unchecked(entry, lock_index=used + 1))
    new.tombstones = Table()
    floor = Tombstone(now().index, highest)
    for name in ("swept", "lost"):
        new.floors.put(name, floor)


def _refusal(why: str) -> Refused:
    return Refused(f"{why}: begin again", MALFORMED)

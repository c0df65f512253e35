"""Restoring a snapshot through the log, so that all replicas replace their state at the same entry.

A snapshot is larger than a log entry may be. So it is written in chunks, one in each entry, which
each replica collects. With the last chunk, if the checksum is correct, the state is replaced. The
chunks that were collected so far are a table, so Raft's own snapshots contain them. A replica that
starts from such a snapshot in the middle of a restore then reaches the same result as the others.

The snapshot may come from another cluster with a longer log. Therefore it is *rebased*: everything
counts as changed by the entry that restored it. So no index decreases, waiting readers are woken,
and compare-and-set fails for values that were read before. The versions of the features remain
those of this cluster. If this cluster's clock is behind that of the snapshot, it is put forward,
because rows may contain times at which they expire.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Mapping
from hashlib import sha256
from logging import WARNING
from typing import Any, ClassVar, Final, Self

from attrs import frozen

from catalog.errors import ProtocolError
from catalog.log import log_event
from catalog.store.command import Command, Refusal, Refuse
from catalog.store.content import BaseTable, Content, Store
from catalog.store.snapshot import Image, ItemReader, UnsupportedSnapshot, image_reader
from quorum.machine.local_errors import raise_if_local
from quorum.objects.active_schema import ActiveSchema

SNAPSHOT_CHUNK_BYTES: Final = 128 * 1024
"""Size of the chunks in which a snapshot is saved and restored."""
RESTORE_BYTES_MAX: Final = 1024 * 1024 * 1024
"""The size limit of a snapshot that is restored."""
ABANDONED_SECONDS: Final = 30.0
"""The chunks are dropped if no further one comes for this time."""


class PendingRestore(Content[bytes]):
    """The chunks of a snapshot that were received.

    Decoding takes most of the time of a restore. Each chunk is decoded when it arrives, so that the
    last entry does not block the server for long.
    """

    head_type = str
    part_type = bytes

    def __init__(self, db: Store, table: BaseTable[bytes, Any]) -> None:
        super().__init__(db, table)
        self.drop()

    def drop(self) -> None:
        """Forget all chunks."""
        self.id = ""
        self.chunks: list[bytes] = []
        """The chunks as they are in the log, compressed."""
        self.size = 0
        self._digest = sha256()
        self._reader: ItemReader[Image] | None = None

    def begin(self, id: str, versions: Mapping[str, int], cluster: ActiveSchema | None) -> None:
        """Expect the chunks of another snapshot, which must fit these versions and schemas."""
        self.drop()
        self.id, self._reader = id, image_reader(self.db, versions, self.table.name, cluster)

    def add(self, chunk: bytes) -> None:
        """Add the next chunk; raise `ProtocolError` if it does not belong to a snapshot."""
        assert self._reader is not None, "`begin` comes first"
        try:  # A longer chunk is cut, and then fails the checksum.
            data = zlib.decompressobj().decompress(chunk, SNAPSHOT_CHUNK_BYTES)
        except zlib.error as error:
            raise ProtocolError(f"a chunk of the snapshot is damaged: {error}") from error
        self.chunks.append(chunk)
        self.size += len(data)
        self._digest.update(data)
        self._reader.feed(data)

    def finish(self, checksum: bytes) -> Image:
        """Return the content; raise `ProtocolError` if the snapshot is incomplete or damaged."""
        if self._reader is None or self._digest.digest() != checksum:
            raise ProtocolError("the snapshot was damaged on its way")
        return self._reader.finish()

    def undo(self, _key: object, _old: object, _new: object) -> None:
        """Drop all chunks, because one of them was refused."""
        self.drop()

    def where(self, index: str, value: str) -> tuple[bytes, ...]:  # noqa: ARG002
        """Return one empty row while there are chunks, so that the expiry of rows removes them."""
        return (b"",) if self.chunks else ()

    def delete(self, key: str) -> None:
        """Drop the chunks of a restore that was abandoned."""
        self.record(key, None, None)
        self.drop()

    def snapshot(self) -> tuple[str, Iterable[bytes]]:
        """See `Content.snapshot`."""
        return self.id, tuple(self.chunks)

    def restore_head(self, head: str) -> None:
        """See `Content.restore_head`."""
        # Do not check these chunks against the store's schemas: the cluster has accepted them
        # already, and the store may still have much older schemas.
        if head:
            self.begin(head, self.db.supported, None)

    def restore_part(self, part: bytes) -> None:
        """See `Content.restore_part`."""
        self.add(part)

    def rebase(self, _previous: Self, _shift_ms: int) -> Self:
        """See `Content.rebase`."""
        return self


PENDING_RESTORE: Final = BaseTable(
    "pending-restore", bytes, "", PendingRestore, ttl=lambda _row: ABANDONED_SECONDS
)


@frozen
class AppendChunk(Command[None]):
    """Add a chunk of a snapshot; with the last one, replace the whole state."""

    internal: ClassVar[bool] = True

    id: str
    number: int
    data: bytes
    """The chunk, compressed, because servers keep their log in memory."""
    sha256: bytes = b""
    """The checksum of the whole snapshot; only with the last chunk."""

    @classmethod
    def of(cls, id: str, number: int, data: bytes, checksum: bytes) -> AppendChunk:
        """Return the command for an uncompressed chunk."""
        if len(data) > SNAPSHOT_CHUNK_BYTES:
            raise ValueError(f"a chunk has {SNAPSHOT_CHUNK_BYTES} bytes at most, not {len(data)}")
        return cls(id, number, zlib.compress(data, level=1), checksum)

    def apply(self, db: Store) -> None:
        """Refuse a chunk that does not continue a valid snapshot."""
        pending = db[PENDING_RESTORE]
        pending.record(self.id, None, None)
        if self.number == 0:
            pending.begin(self.id, db.versions, db.active)
        if self.id != pending.id or self.number != len(pending.chunks):
            raise _refuse(f"chunk {self.number} of {self.id!r} does not follow")
        try:
            pending.add(self.data)
            if pending.size > RESTORE_BYTES_MAX:
                raise _refuse(f"the snapshot has more than {RESTORE_BYTES_MAX} bytes")
            if not self.sha256:
                return
            image = pending.finish(self.sha256)
        except UnsupportedSnapshot as error:
            raise Refuse(str(error), Refusal.MALFORMED) from error
        except ProtocolError as error:
            raise_if_local(error)
            # The error's text may differ between versions of a library; a result must not.
            raise _refuse("the snapshot is damaged") from error
        pending.drop()
        db.replace_all(image.contents, image.summary.clock)
        text = "the whole registry was replaced by a snapshot, with log entry %(index)d"
        log_event(WARNING, "restored", text, index=db.applied)


def _refuse(why: str) -> Refuse:
    text = f"{why}; the received chunks were dropped: begin again"
    return Refuse(text, Refusal.MALFORMED)

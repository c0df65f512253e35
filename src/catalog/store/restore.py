"""Restoring a snapshot through the log, so that all replicas replace their state at the same entry.

A snapshot is larger than a log entry may be. So it is written in several entries, which each
replica collects. With the last one, if the checksum is correct, the state is replaced. The parts
that were collected belong to the replica's own snapshots: a replica that is restored in between
must return the same results as the others.

The snapshot may come from another cluster with a longer log. Therefore it is *rebased*: everything
counts as changed by the entry that restored it. So no index decreases, waiting readers get their
news, and compare-and-set fails for values that were read before. Lock indexes do not decrease
either, so that earlier fencing tokens stay older than later ones. The clock of the log continues,
and the remaining lock-delays are measured by it.
"""

from __future__ import annotations

import logging
import zlib
from collections.abc import Callable, Iterator, Sequence
from hashlib import sha256
from itertools import chain
from typing import Any, Final, TypeVar

import cbor2

from catalog.cluster.operator import SNAPSHOT_CHUNK_BYTES, RestoreChunk
from catalog.errors import ProtocolError
from catalog.features.kv.values import KeyValue
from catalog.features.services.checks import Status
from catalog.rpc.codec import dumps, loads
from catalog.state.tables import Tables
from catalog.state.watch import WatchedRegistry
from catalog.store.sharing import Sharing
from catalog.store.snapshot import (
    AccessImage,
    Image,
    ImageReader,
    InstanceRow,
    KeysImage,
    ServicesImage,
)
from catalog.unchecked import replaced
from catalog.values.results import Applied, Refusal
from quorum.core.messages import Entries

log = logging.getLogger("catalog")

T = TypeVar("T", bound=Any)

RESTORE_BYTES_MAX: Final = 1024 * 1024 * 1024
"""Size of a snapshot that can be restored."""
CHUNK_MARK: Final = b"\xffrestore/2\n"
"""The beginning of such entries. No command starts like this, because no CBOR value does."""
GATHERING_MARK: Final = b"\xffgathering/2\n"
"""The beginning of a replica's snapshot while it collects another one."""
LENGTH_BYTES: Final = 8


def encode_chunk(chunk: RestoreChunk) -> bytes:
    """Return a part of a snapshot as a log entry, which does not have the sender's token.

    The data is compressed, because servers keep their log in memory.
    """
    if len(chunk.data) > SNAPSHOT_CHUNK_BYTES:
        raise ValueError(f"a piece has {SNAPSHOT_CHUNK_BYTES} bytes at most, not {len(chunk.data)}")
    data = zlib.compress(chunk.data, level=1)
    return CHUNK_MARK + dumps(RestoreChunk(chunk.id, chunk.number, data, chunk.sha256))


class Gathering:
    """The parts of a snapshot that were received.

    Decoding takes most of the time. So each part is decoded at once, and the last one takes little.
    """

    def __init__(self, id: str = "", sharing: Sharing | None = None) -> None:
        self.id = id
        self.pieces: list[bytes] = []
        """The parts as they are in the log, compressed."""
        self.size = 0
        self._digest = sha256()
        self._reader = ImageReader(sharing or Sharing())

    def add(self, piece: bytes) -> None:
        """Add the next part; raise `ProtocolError` if it does not belong to a snapshot."""
        try:  # A longer part is cut, and then fails the checksum.
            data = zlib.decompressobj().decompress(piece, SNAPSHOT_CHUNK_BYTES)
        except zlib.error as error:
            raise ProtocolError(f"a part of the snapshot is damaged: {error}") from error
        self.pieces.append(piece)
        self.size += len(data)
        self._digest.update(data)
        self._reader.feed(data)

    def image(self, checksum: bytes) -> Image:
        """Return the content; raise `ProtocolError` if the snapshot is incomplete or damaged."""
        if self._digest.digest() != checksum:
            raise ProtocolError("the snapshot was damaged on its way")
        return self._reader.finish()

    def to_bytes(self) -> bytes:
        """Return the parts as they are stored in the replica's own snapshot."""
        body: bytes = cbor2.dumps([self.id, self.pieces])
        return GATHERING_MARK + len(body).to_bytes(LENGTH_BYTES, "big") + body


class RestorableRegistry(WatchedRegistry):
    """A registry whose state can be replaced by a snapshot in the log."""

    confidential = True
    """Commands contain secrets, so `quorum` must not show them in the server's log."""

    def __init__(self) -> None:
        super().__init__()
        self._gathering = Gathering()

    def apply(self, entries: Entries) -> Sequence[Applied]:
        """See `Registry.apply`."""
        marks = [
            index
            for index, payload in enumerate(entries.payloads, entries.first)
            if payload[:1] == CHUNK_MARK[:1]
        ]
        if not marks:
            return super().apply(entries)
        answers: list[Applied] = []
        start = entries.first
        for index in marks:
            answers += super().apply(entries.slice(start, index)) if start < index else ()
            chunk = entries.slice(index, index + 1)
            self._tables.timeline.begin(index, chunk.terms[0], chunk.stamps[0])
            answers.append(self._take(index, chunk.stamps[0], chunk.payloads[0]))
            start = index + 1
        if start <= entries.last:
            answers += super().apply(entries.slice(start, entries.last + 1))
        return answers

    def snapshot(self) -> Iterator[bytes]:
        """See `Registry.snapshot`."""
        image = super().snapshot()
        gathering = self._gathering
        return chain((gathering.to_bytes(),), image) if gathering.pieces else image

    def restore_chunks(self, chunks: Iterator[bytes]) -> Callable[[], None]:
        """See `Registry.restore_chunks`."""
        gathering, rest = _split(chunks)
        put_in_place = super().restore_chunks(rest)

        def put_all_in_place() -> None:
            put_in_place()
            self._gathering = gathering

        return put_all_in_place

    def _take(self, index: int, stamp: int, payload: bytes) -> Applied:
        """Add a part; with the last one replace the state. Return the result."""
        self.applied, self.clock = index, max(self.clock, stamp)
        gathered, self._gathering = self._gathering, Gathering()
        try:
            chunk = loads(payload.removeprefix(CHUNK_MARK), RestoreChunk)
        except ProtocolError:
            return _refused(index, f"entry {index} is not a chunk of a snapshot of this version")
        if chunk.number == 0:
            gathered = Gathering(chunk.id, Sharing(self._tables.services.instance))
        if chunk.id != gathered.id or chunk.number != len(gathered.pieces):
            return _refused(index, f"piece {chunk.number} of {chunk.id!r} does not follow")
        try:
            gathered.add(chunk.data)
            if gathered.size > RESTORE_BYTES_MAX:
                return _refused(index, f"the snapshot has more than {RESTORE_BYTES_MAX} bytes")
            if not chunk.sha256:
                self._gathering = gathered
                return Applied(index)
            image = gathered.image(chunk.sha256)
        except ProtocolError:
            return _refused(
                index, "it is damaged, or not a snapshot of this version of the catalog"
            )
        self._tables.timeline.state_replaced()  # the history is this cluster's, and continues
        keys, timeline = self._tables.keys.image(), self._tables.timeline.image()
        # The parts and the old state are freed before the new state is built, to save memory. That
        # cannot fail, because everything was decoded, and no reader runs in between.
        del gathered, chunk
        self._clear()
        image = replaced(rebased(image, keys, clock=self.clock, index=index), timeline=timeline)
        self._put_in_place(Tables.from_image(image), index, self.clock)
        log.warning("the whole registry was replaced by a snapshot, with log entry %d", index)
        return Applied(index)


def _split(chunks: Iterator[bytes]) -> tuple[Gathering, Iterator[bytes]]:
    """Return the collected parts at the beginning of a snapshot, if any, and the rest of it."""
    data = bytearray()

    def read(start: int, length: int) -> bytes:
        while len(data) < start + length and (chunk := next(chunks, None)) is not None:
            data.extend(chunk)
        return bytes(data[start : start + length])

    gathering = Gathering()
    if read(0, len(GATHERING_MARK)) == GATHERING_MARK:
        length = int.from_bytes(read(len(GATHERING_MARK), LENGTH_BYTES), "big")
        start = len(GATHERING_MARK) + LENGTH_BYTES
        gathering.id, pieces = cbor2.loads(read(start, length))
        for piece in pieces:
            gathering.add(piece)
        del data[: start + length]
    return gathering, chain((bytes(data),), chunks)


def _refused(index: int, why: str) -> Applied:
    text = f"{why}; nothing was restored, and the received parts were dropped: begin again"
    return Applied(index, Refusal.MALFORMED, text)


def rebased(image: Image, keys: KeysImage, *, clock: int, index: int) -> Image:
    """Return an image as if the entry at `index` had written everything in it.

    Args:
        image: the state to restore.
        keys: the keys that are replaced; their lock indexes must not decrease.
        clock: the current time of the log.
        index: the index of the restoring entry.

    """
    later = clock - image.clock
    return Image(
        applied=index,
        clock=clock,
        services=_services(image.services, index),
        keys=_keys(image.keys, keys, index),
        sessions=replaced(
            image.sessions,
            sessions=tuple(_written(one, index) for one in image.sessions.sessions),
            index=index,
            indexes=tuple((name, index) for name, _ in image.sessions.indexes),
            extinction_index=index,
        ),
        delays=tuple((key, max(end + later, 0)) for key, end in image.delays),
        queries=replaced(
            image.queries,
            queries=tuple(_written(one, index) for one in image.queries.queries),
            index=index,
        ),
        coordinates=replaced(image.coordinates, index=index),
        rules=None if image.rules is None else _written(image.rules, index),
        access=None if image.access is None else _access(image.access, index),
    )


def _access(image: AccessImage, index: int) -> AccessImage:
    return AccessImage(
        tuple(_written(one, index) for one in image.policies),
        tuple(_written(one, index) for one in image.roles),
        tuple(_written(one, index) for one in image.tokens),
        index,
        min(image.bootstrap, index),
    )


def _written(row: T, index: int) -> T:
    written: T = replaced(row, create_index=min(row.create_index, index), modify_index=index)
    return written


def _services(image: ServicesImage, index: int) -> ServicesImage:
    return ServicesImage(
        nodes=tuple(
            replaced(
                _written(row, index),
                index=index,
                instances=tuple(
                    InstanceRow(one.service, one.checks, min(one.create_index, index), index)
                    for one in row.instances  # by far the most rows: `evolve` takes twice the time
                ),
            )
            for row in image.nodes
        ),
        indexes=tuple((name, index) for name, _ in image.indexes),
        index=index,
        nodes_index=index,
        services_index=index,
        extinction_index=index,
        node_extinction_index=index,
        status_indexes=(index,) * len(Status),
    )


def _keys(image: KeysImage, current: KeysImage, index: int) -> KeysImage:
    """Return the keys, with lock indexes that continue from the higher one of both states."""
    before = {one.key: one.lock_index for one in current.entries}
    highest = max(
        [
            image.swept_lock,
            current.swept_lock,
            *before.values(),
            *(tombstone.lock_index for _, tombstone in (*image.tombstones, *current.tombstones)),
        ]
    )

    def fenced(one: KeyValue) -> KeyValue:
        """Increase a lock index that an earlier holder may have had."""
        old = before.get(one.key, highest)
        return one if old < one.lock_index else replaced(one, lock_index=old + bool(old))

    entries = tuple(fenced(_written(one, index)) for one in image.entries)
    return KeysImage(entries, tombstones=(), swept_index=index, swept_lock=highest)

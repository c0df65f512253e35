"""Resumable snapshot transfer between two servers, on a dedicated connection.

    sender: InstallSnapshot      receiver: chunk(offset: what it has, data: its digest)
    sender: chunks from there on, or from 0
    receiver, once all of it is durable: an empty chunk at the end, as a receipt

If a transfer is interrupted, the receiver keeps the partial data on disk, and the next transfer
with the same sender and mark resumes from there. A SHA-256 digest verifies that both ends have the
same prefix.

Each end holds only a few chunks in memory. The receiver keeps at most one interrupted transfer on
its disk.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from hashlib import sha256
from typing import Any

import trio
from attrs import define, field

from quorum._core.events import Received
from quorum._core.messages import ANONYMOUS, Identity, InstallSnapshot, NodeId, SnapshotMark
from quorum.errors import ProtocolError
from quorum.net._connection import read_bodies
from quorum.net._framing import FrameReader, frame
from quorum.net._link import Receiver
from quorum.net.wire import (
    CHUNK_BYTES_MAX,
    SnapshotChunk,
    decode,
    decode_chunk,
    encode,
    encode_chunk,
)
from quorum.storage import IncomingSnapshot, StoredSnapshot

SNAPSHOT_BYTES_MAX = 1 << 36
"""The largest snapshot that a server accepts; it goes to its disk as it comes."""

STALL_MAX = 30.0
"""Seconds without progress after which a transfer is given up."""

SAVE_MAX = 120.0
"""Seconds that the receiver may take to make the snapshot durable."""

_DIGEST_BYTES = sha256().digest_size


@define(eq=False)
class Partial:
    """The received part of one snapshot."""

    sender: NodeId
    mark: SnapshotMark
    data: IncomingSnapshot
    digest: Any = field(factory=sha256)
    """The running hash of `data`."""

    async def begin_anew(self, receiver: Receiver) -> None:
        """Discard the received data."""
        self.data.discard()
        self.data, self.digest = await receiver.receive_snapshot(self.mark), sha256()

    async def add(self, data: bytes) -> None:
        """Append the next bytes."""
        await self.data.write(data)
        self.digest.update(data)


class ResumeCache:
    """Keeps the data of the most recently interrupted transfer, so that it can be resumed."""

    def __init__(self) -> None:
        self.kept: Partial | None = None

    def put(self, partial: Partial) -> None:
        """Keep this partial snapshot, and discard the previous one."""
        self.clear()
        self.kept = partial

    def take(self, sender: NodeId, mark: SnapshotMark) -> Partial | None:
        """Remove and return the partial snapshot, if it matches this sender and mark."""
        kept = self.kept
        if kept is None or (kept.sender, kept.mark) != (sender, mark):
            return None
        self.kept = None
        return kept

    def clear(self) -> None:
        """Discard what is kept."""
        if self.kept is not None:
            self.kept.data.discard()
            self.kept = None


async def send(
    stream: trio.abc.Stream,
    reader: FrameReader,
    message: InstallSnapshot,
    snapshot: StoredSnapshot,
    *,
    receipt_wait: trio.CancelScope | None = None,
) -> None:
    """Send what the receiver does not have, and wait for the receipt; raise if it does not come.

    Cancelling `receipt_wait` ends the wait for the receipt, but not the sending.
    """
    total = snapshot.size
    await stream.send_all(frame(encode(message)))
    start = await _agreed_start(stream, reader, snapshot)
    for offset in range(start, max(total, 1), CHUNK_BYTES_MAX):
        piece = await snapshot.read(offset, CHUNK_BYTES_MAX)
        with _fail_after(STALL_MAX, "the receiver has stopped reading"):
            await stream.send_all(frame(encode_chunk(SnapshotChunk(offset, total, piece))))
    bodies: list[bytes] = []
    with _fail_after(SAVE_MAX, "no receipt came"), receipt_wait or trio.CancelScope():
        bodies = await read_bodies(stream, reader)
    if not bodies:
        raise ProtocolError("the receiver fell silent before it sent a receipt")
    receipt = decode_chunk(bodies[0])
    if (receipt.offset, receipt.total, receipt.data) != (total, total, b""):
        raise ProtocolError("the receipt is not for this snapshot")


async def receive(
    stream: trio.abc.Stream,
    reader: FrameReader,
    sender: NodeId,
    receiver: Receiver,
    resume_cache: ResumeCache,
    *,
    identity: Identity = ANONYMOUS,
) -> None:
    """Receive, save and acknowledge a snapshot. Keep the partial data if the transfer fails."""
    with _fail_after(STALL_MAX, "the sender has stopped sending"):
        bodies = await read_bodies(stream, reader)
    message = _announced(bodies.pop(0))
    if bodies or reader.buffered:
        raise ProtocolError("the sender did not wait for the resume offset")
    receiver.received((Received(sender, message, identity),))
    mark = message.mark
    partial = resume_cache.take(sender, mark)
    if partial is None:
        partial = Partial(sender, mark, await receiver.receive_snapshot(mark))
    interrupted = False
    try:
        try:
            total = await _collect(stream, reader, partial, receiver)
        except (OSError, ProtocolError, trio.BrokenResourceError):
            interrupted = partial.data.size > 0
            raise
        await receiver.snapshot_received(sender, message, partial.data)
        await stream.send_all(frame(encode_chunk(SnapshotChunk(total, total, b""))))
    finally:
        if interrupted:
            resume_cache.put(partial)
        else:
            partial.data.discard()


async def _agreed_start(
    stream: trio.abc.Stream, reader: FrameReader, snapshot: StoredSnapshot
) -> int:
    """Return the resume offset: the receiver's size if its digest matches, or else 0."""
    with _fail_after(STALL_MAX, "the receiver sent no valid resume offset"):
        bodies = await read_bodies(stream, reader)
    offer = decode_chunk(bodies[0])
    if len(bodies) > 1 or len(offer.data) != _DIGEST_BYTES:
        raise ProtocolError("the receiver sent no valid resume offset")
    if not 0 < offer.offset < snapshot.size:
        return 0
    digest = sha256()
    for at in range(0, offer.offset, CHUNK_BYTES_MAX):
        digest.update(await snapshot.read(at, min(CHUNK_BYTES_MAX, offer.offset - at)))
        await trio.lowlevel.checkpoint()
    return offer.offset if digest.digest() == offer.data else 0


async def _collect(
    stream: trio.abc.Stream, reader: FrameReader, partial: Partial, receiver: Receiver
) -> int:
    """Send the resume offset, receive the remaining chunks, and return the snapshot's size.

    If the sender starts at offset 0, the partial data is discarded.
    """
    have, digest = partial.data.size, partial.digest.digest()
    offer = SnapshotChunk(have, have + len(digest), digest)
    await stream.send_all(frame(encode_chunk(offer)))
    bodies: list[bytes] = []
    total: int | None = None
    while total is None or partial.data.size < total:
        if not bodies:
            with _fail_after(STALL_MAX, "the sender has stopped sending"):
                bodies = await read_bodies(stream, reader)
        chunk = decode_chunk(bodies.pop(0))
        if total is None:
            total = chunk.total
            if chunk.offset == 0 and have > 0:
                await partial.begin_anew(receiver)
        if total > SNAPSHOT_BYTES_MAX:
            raise ProtocolError(f"a snapshot of {total} bytes; the limit is {SNAPSHOT_BYTES_MAX}")
        known = partial.data.size
        if chunk.total != total or chunk.offset != known or not (chunk.data or not total):
            raise ProtocolError("a chunk of a snapshot is not the next one")
        await partial.add(chunk.data)
    return total


def _announced(body: bytes) -> InstallSnapshot:
    message = decode(body)
    if not isinstance(message, InstallSnapshot):
        raise ProtocolError("a snapshot begins with InstallSnapshot")
    return message


@contextmanager
def _fail_after(seconds: float, complaint: str) -> Iterator[None]:
    """Like `trio.fail_after`, but raise an error with a descriptive message."""
    try:
        with trio.fail_after(seconds):
            yield
    except trio.TooSlowError as error:
        raise ProtocolError(f"{complaint} for {seconds:g} s") from error

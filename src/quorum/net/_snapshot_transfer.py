"""Resumable snapshot transfer between two servers, on a dedicated connection.

    sender: InstallSnapshot      receiver: chunk(offset: what it has, data: its digest)
    sender: chunks from there on, or from 0
    receiver, once all of it is durable: an empty chunk at the end, as a receipt

If a transfer is interrupted, the receiver keeps the partial data on disk, and the next transfer
with the same sender and mark resumes from there. A SHA-256 digest verifies that both ends have the
same prefix.

Each end holds only a few chunks in memory. The receiver keeps one partial snapshot on its disk.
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
from quorum._timing import DISK_BYTES_PER_SECOND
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

STALL_SECONDS_MAX = 30.0
"""Seconds without progress after which a transfer is given up."""

SAVE_SECONDS_MAX = 120.0
"""Seconds that the receiver may take to make the snapshot durable, plus the time for its bytes."""

CHUNK_BYTES_MIN = 32 << 10
"""Chunks start at this size and grow, because an interruption loses the incomplete chunk."""

_DIGEST_BYTES = sha256().digest_size


class Interrupted(ProtocolError):
    """An attempt has failed after it resumed at `offset`."""

    def __init__(self, reason: str, offset: int) -> None:
        super().__init__(reason)
        self.offset = offset


@define(eq=False)
class PartialSnapshot:
    """The received part of one snapshot."""

    sender: NodeId
    mark: SnapshotMark
    data: IncomingSnapshot
    digest: Any = field(factory=sha256)
    """The running hash of `data`."""

    async def restart(self, receiver: Receiver) -> None:
        """Discard the received data."""
        self.data.discard()
        self.data = await receiver.receive_snapshot(self.mark)
        self.digest = sha256()

    async def add(self, data: bytes) -> None:
        """Append the next bytes."""
        await self.data.write(data)
        self.digest.update(data)


class ResumeCache:
    """Keeps the data of the most recent transfer for the next one. A transfer holds `lock`."""

    def __init__(self) -> None:
        self.partial: PartialSnapshot | None = None
        self.lock = trio.Lock()

    async def open(self, sender: NodeId, mark: SnapshotMark, receiver: Receiver) -> PartialSnapshot:
        """Return the received part of this snapshot, and discard any other snapshot."""
        if self.partial is None or (self.partial.sender, self.partial.mark) != (sender, mark):
            self.clear()
            self.partial = PartialSnapshot(sender, mark, await receiver.receive_snapshot(mark))
        return self.partial

    def clear(self) -> None:
        """Discard what is kept."""
        if self.partial is not None:
            self.partial.data.discard()
            self.partial = None


async def send(
    stream: trio.abc.Stream,
    reader: FrameReader,
    message: InstallSnapshot,
    snapshot: StoredSnapshot,
    *,
    ack_scope: trio.CancelScope | None = None,
) -> None:
    """Send what the receiver does not have, and wait for the ack; raise if it does not come.

    Cancelling `ack_scope` ends the wait for the ack, but not the sending.
    """
    await stream.send_all(frame(encode(message)))
    offset = start = await _negotiate_resume_offset(stream, reader, snapshot)
    total = snapshot.size
    bodies: list[bytes] = []
    try:
        while offset < max(total, 1):
            size = min(CHUNK_BYTES_MIN + (offset - start) // 8, CHUNK_BYTES_MAX)
            data = await snapshot.read(offset, size)
            with _fail_after(STALL_SECONDS_MAX, "the receiver has stopped reading"):
                await stream.send_all(frame(encode_chunk(SnapshotChunk(offset, total, data))))
            offset += size
        save_seconds = SAVE_SECONDS_MAX + total / DISK_BYTES_PER_SECOND
        with _fail_after(save_seconds, "no receipt came"), ack_scope or trio.CancelScope():
            bodies = await read_bodies(stream, reader)
    except (OSError, ProtocolError, trio.BrokenResourceError) as error:
        raise Interrupted(str(error) or "the connection broke", start) from error
    if not bodies:
        raise Interrupted("the receiver fell silent before it sent a receipt", start)
    ack = decode_chunk(bodies[0])
    if (ack.offset, ack.total, ack.data) != (total, total, b""):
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
    with _fail_after(STALL_SECONDS_MAX, "the sender has stopped sending"):
        bodies = await read_bodies(stream, reader)
    message = _decode_install_snapshot(bodies.pop(0))
    if bodies or reader.buffered:
        raise ProtocolError("the sender did not wait for the resume offset")
    receiver.received((Received(sender, message, identity),))
    partial = await resume_cache.open(sender, message.mark, receiver)
    is_resumable = False
    try:
        total = await _receive_chunks(stream, reader, partial, receiver)
    except (OSError, ProtocolError, trio.BrokenResourceError, trio.ClosedResourceError):
        is_resumable = partial.data.size > 0
        raise
    else:
        await receiver.snapshot_received(sender, message, partial.data)
        await stream.send_all(frame(encode_chunk(SnapshotChunk(total, total, b""))))
    finally:
        if not is_resumable:
            resume_cache.clear()


async def _negotiate_resume_offset(
    stream: trio.abc.Stream, reader: FrameReader, snapshot: StoredSnapshot
) -> int:
    """Return the resume offset: the receiver's size if its digest matches, or else 0."""
    with _fail_after(STALL_SECONDS_MAX, "the receiver sent no valid resume offset"):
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


async def _receive_chunks(
    stream: trio.abc.Stream, reader: FrameReader, partial: PartialSnapshot, receiver: Receiver
) -> int:
    """Send the resume offset, receive the remaining chunks, and return the snapshot's size.

    If the sender starts at offset 0, the partial data is discarded.
    """
    resume_offset = partial.data.size
    digest = partial.digest.digest()
    offer = SnapshotChunk(resume_offset, resume_offset + len(digest), digest)
    await stream.send_all(frame(encode_chunk(offer)))
    bodies: list[bytes] = []
    total: int | None = None
    while total is None or partial.data.size < total:
        if not bodies:
            # Before its first chunk, the sender reads and hashes all that we have.
            hash_seconds = resume_offset / DISK_BYTES_PER_SECOND if total is None else 0
            with _fail_after(STALL_SECONDS_MAX + hash_seconds, "the sender has stopped sending"):
                bodies = await read_bodies(stream, reader)
        chunk = decode_chunk(bodies.pop(0))
        if total is None:
            total = chunk.total
            if chunk.offset == 0 and resume_offset > 0:
                await partial.restart(receiver)
        if total > SNAPSHOT_BYTES_MAX:
            raise ProtocolError(f"a snapshot of {total} bytes; the limit is {SNAPSHOT_BYTES_MAX}")
        received_bytes = partial.data.size
        if chunk.total != total or chunk.offset != received_bytes or not (chunk.data or not total):
            raise ProtocolError("a chunk of a snapshot is not the next one")
        await partial.add(chunk.data)
    return total


def _decode_install_snapshot(body: bytes) -> InstallSnapshot:
    message = decode(body)
    if not isinstance(message, InstallSnapshot):
        raise ProtocolError("a snapshot begins with InstallSnapshot")
    return message


@contextmanager
def _fail_after(seconds: float, message: str) -> Iterator[None]:
    """Like `trio.fail_after`, but raise an error with a descriptive message."""
    try:
        with trio.fail_after(seconds):
            yield
    except trio.TooSlowError as error:
        raise ProtocolError(f"{message} for {seconds:g} s") from error

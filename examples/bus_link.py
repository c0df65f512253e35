"""A `Link` over any carrier of small frames, such as a message broker, a WebSocket or a radio.

Copy this file unchanged and write only the carrier. `main` uses an in-memory carrier, and
`mqtt_link.py` has one for MQTT. A carrier may lose, duplicate and delay frames. A frame that is
overtaken counts as lost, along with its whole message. The carrier must authenticate its peers.
This link does not support clients.

Prints:
    the counter is 3
"""

import logging
import secrets
import struct
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, suppress
from enum import IntEnum
from itertools import count
from typing import Any, NamedTuple, TypeAlias

import trio

import quorum
from quorum.batteries import Counter
from quorum.core import InstallSnapshot, Received, Send
from quorum.net import Receiver, wire
from quorum.storage import StoredSnapshot

Arrived: TypeAlias = Callable[[bytes], None]
"""The carrier calls this with each frame for this server, from any thread."""

Publish: TypeAlias = Callable[[str, bytes], object]
"""Sends a frame to the server with this name, or drops it. It must not block or raise."""

Carrier: TypeAlias = Callable[[str, Arrived], AbstractAsyncContextManager[Publish]]
"""Connects the named server. It must be ready to receive frames when the block is entered."""

FRAMES_MAX = 100_000  # the maximum number of queued frames; any more are dropped
SENDERS_MAX = 4  # the processes that are remembered for each name
PROGRESS_BYTES = 8192  # the interval at which both ends report a large message's progress
RECEIPT_SECONDS = (0.5, 1, 2, 4, 8)  # the timeout of each attempt to send a snapshot piece
HEAD = struct.Struct("!BQQQQIIH")


class Kind(IntEnum):
    """The purpose of a packet."""

    MESSAGE = 0
    GREETING = 1  # answers a frame for an earlier run, so that its sender learns the current one
    PROGRESS = 2  # a large packet is arriving
    BEGIN = 3  # this and the next two are the pieces of a snapshot
    CHUNK = 4
    END = 5
    RECEIPT = 6  # acknowledges each piece


class Packet(NamedTuple):
    """A unit of data from one server to another, split into as many frames as necessary."""

    kind: int
    hello: wire.Hello
    body: bytes = b""
    piece: int = 0  # matches a piece of a snapshot with its receipt


class Head(NamedTuple):
    """A frame header, followed by the sender's `Hello` and part of the packet's body."""

    kind: int
    sender_run: int  # chosen at random on each start, to detect frames from an earlier run
    recipient_run: int
    sequence: int
    piece: int
    offset: int
    body_size: int
    hello_size: int


class Peer:
    """What this link knows about another server's name."""

    def __init__(self) -> None:
        self.run = 0  # of the process that was heard last
        self.sent = 0  # the sequence number of the newest frame
        self.last_sent: Packet | None = None
        self.senders: dict[int, Sender] = {}  # by run: a replaced process may still be alive

    def sender(self, run: int) -> "Sender":
        """Return the process with this run, and forget the one that has been silent longest."""
        self.senders[run] = self.senders.pop(run, Sender())
        if len(self.senders) > SENDERS_MAX:
            del self.senders[next(iter(self.senders))]
        return self.senders[run]


class Sender:
    """What this link has received from one process."""

    def __init__(self) -> None:
        self.received = 0  # the sequence number of the newest frame
        self.body = bytearray()  # the part of a packet that has arrived
        self.pieces: trio.MemorySendChannel[Packet] | None = None  # its incoming snapshot

    def add(self, head: Head, part: bytes) -> bool:
        """Add a frame to `body`; return False if it is a duplicate or follows a gap."""
        if head.sequence <= self.received:
            return False
        if head.offset == 0:
            self.body.clear()
        elif head.sequence != self.received + 1:
            return False
        self.received = head.sequence
        self.body += part
        return True


class BusLink:
    """Implements `quorum.net.Link`. No frame is larger than `frame_bytes`."""

    def __init__(
        self, name: str, cluster: str, carrier: Carrier, frame_bytes: int = 60_000
    ) -> None:
        self.name, self.cluster, self.carrier = name, cluster, carrier
        longest_hello = len(wire.encode_hello(wire.Hello(cluster, name))) + 64  # with two IDs
        self.room = frame_bytes - HEAD.size - longest_hello
        if self.room < 1:
            raise ValueError(f"frame_bytes must be above {frame_bytes - self.room}")
        self.peers: dict[str, Peer] = {}
        self.receipts: dict[int, trio.Event] = {}
        self.next_warning = float("-inf")

    async def run(self, receiver: Receiver, *, task_status: Any = trio.TASK_STATUS_IGNORED) -> None:
        """Connect the carrier and handle its frames until cancelled."""
        self.receiver, self.own_run = receiver, secrets.randbits(64)
        inbox, frames = trio.open_memory_channel[bytes](FRAMES_MAX)
        token = trio.lowlevel.current_trio_token()

        def put(frame: bytes) -> None:
            with suppress(trio.WouldBlock):
                inbox.send_nowait(frame)

        def arrived(frame: bytes) -> None:
            with suppress(trio.RunFinishedError):
                token.run_sync_soon(put, frame)

        async with self.carrier(self.name, arrived) as publish, trio.open_nursery() as nursery:
            self.publish, self.nursery = publish, nursery
            task_status.started()
            async for frame in frames:
                try:
                    self._receive_frame(frame)
                except (quorum.QuorumError, struct.error) as error:
                    self._warn("drops a frame", error)

    def send(self, sends: Sequence[Send]) -> None:
        """Send messages without blocking. Raft retransmits any that are lost."""
        for send in sends:
            self._send(send.to, Packet(Kind.MESSAGE, self._hello(), wire.encode(send.message)))

    async def send_snapshot(
        self, to: str, message: InstallSnapshot, snapshot: StoredSnapshot
    ) -> None:
        """Send one piece at a time, and return when the peer has saved the snapshot."""
        numbers = count(secrets.randbits(62))
        await self._send_piece(to, Kind.BEGIN, next(numbers), wire.encode(message))
        for offset in range(0, snapshot.size, self.room):
            chunk = await snapshot.read(offset, self.room)
            await self._send_piece(to, Kind.CHUNK, next(numbers), chunk)
        await self._send_piece(to, Kind.END, next(numbers), b"")

    def learn(self, peer: str, address: str) -> None:
        """Do nothing, because the carrier finds peers by name."""

    def _hello(self) -> wire.Hello:
        return wire.Hello(self.cluster, self.name, identity=self.receiver.identity)

    def _warn(self, what: str, error: Exception) -> None:
        if trio.current_time() >= self.next_warning:
            self.next_warning = trio.current_time() + 60
            logging.getLogger(__name__).warning("%s %s: %r", self.name, what, error)

    # Frames.

    def _send(self, to: str, packet: Packet) -> None:
        peer = self.peers.setdefault(to, Peer())
        peer.last_sent = packet
        self._send_frames(to, peer.run, packet)

    def _send_frames(self, to: str, run: int, packet: Packet) -> None:
        peer, hello, body = self.peers[to], wire.encode_hello(packet.hello), packet.body
        for offset in range(0, len(body) or 1, self.room):
            peer.sent += 1
            sizes = len(body), len(hello)
            head = Head(packet.kind, self.own_run, run, peer.sent, packet.piece, offset, *sizes)
            self.publish(to, HEAD.pack(*head) + hello + body[offset : offset + self.room])

    def _receive_frame(self, frame: bytes) -> None:
        head = Head(*HEAD.unpack_from(frame))
        body_start = HEAD.size + head.hello_size
        hello = wire.decode_hello(frame[HEAD.size : body_start], ours=self._hello())
        name, peer = hello.sender, self.peers.setdefault(hello.sender, Peer())
        # A sender's first frame must name our run, because a broker may retain old frames.
        is_first = head.sender_run not in peer.senders
        if is_first and head.recipient_run != self.own_run:
            if head.kind != Kind.GREETING and head.offset == 0:
                self._send_frames(name, head.sender_run, Packet(Kind.GREETING, self._hello()))
            return
        sender = peer.sender(head.sender_run)
        if not sender.add(head, frame[body_start:]):
            return
        is_other_run, peer.run = head.sender_run != peer.run, head.sender_run
        if is_other_run and (is_first or head.kind == Kind.GREETING) and peer.last_sent:
            self._send(name, peer.last_sent)  # the peer dropped it: it was for the wrong run
        if len(sender.body) == head.body_size:
            self._receive(sender, Packet(head.kind, hello, bytes(sender.body), head.piece))
        elif len(sender.body) // PROGRESS_BYTES > head.offset // PROGRESS_BYTES:
            self.receiver.chunk_received(name, hello.identity.server_id)
            self._send(name, Packet(Kind.PROGRESS, self._hello()))

    def _receive(self, sender: Sender, packet: Packet) -> None:
        name, identity = packet.hello.sender, packet.hello.identity
        match packet.kind:
            case Kind.MESSAGE:
                self.receiver.received([Received(name, wire.decode(packet.body), identity)])
            case Kind.PROGRESS:
                self.receiver.chunk_received(name, identity.server_id)
            case Kind.RECEIPT if packet.piece in self.receipts:
                self.receipts[packet.piece].set()
            case Kind.BEGIN:
                if sender.pieces is not None:
                    sender.pieces.close()
                sender.pieces, pieces = trio.open_memory_channel[Packet](len(RECEIPT_SECONDS))
                self.nursery.start_soon(self._receive_snapshot, packet, pieces)
            case Kind.CHUNK | Kind.END if sender.pieces is not None:
                with suppress(trio.WouldBlock):
                    sender.pieces.send_nowait(packet)

    # Snapshots.

    async def _send_piece(self, to: str, kind: Kind, piece: int, body: bytes) -> None:
        self.receipts[piece] = receipt = trio.Event()
        try:
            for seconds in RECEIPT_SECONDS:
                self._send(to, Packet(kind, self._hello(), body, piece))
                with trio.move_on_after(seconds):
                    await receipt.wait()
                    return
            raise TimeoutError(f"{to} does not confirm the snapshot")
        finally:
            del self.receipts[piece]

    async def _receive_snapshot(
        self, begin: Packet, pieces: trio.MemoryReceiveChannel[Packet]
    ) -> None:
        try:
            with suppress(trio.TooSlowError, trio.EndOfChannel):
                await self._store_pieces(begin, pieces)
        except quorum.QuorumError as error:
            self._warn("cannot take a snapshot", error)

    async def _store_pieces(self, last: Packet, pieces: trio.MemoryReceiveChannel[Packet]) -> None:
        """Store and acknowledge pieces until the sender goes silent or starts another snapshot."""
        name, message = last.hello.sender, wire.decode(last.body)
        assert isinstance(message, InstallSnapshot)
        self.receiver.received([Received(name, message, last.hello.identity)])
        incoming = await self.receiver.receive_snapshot(message.mark)
        try:
            while True:
                self._send(name, Packet(Kind.RECEIPT, self._hello(), piece=last.piece))
                with trio.fail_after(sum(RECEIPT_SECONDS)):
                    packet = await pieces.receive()
                if packet.piece != last.piece + 1:
                    continue  # it is a repetition, or we have missed a piece
                if packet.kind == Kind.END:
                    await self.receiver.snapshot_received(name, message, incoming)
                else:
                    await incoming.write(packet.body)
                last = packet
        finally:
            incoming.discard()


async def count_to_three(carrier: Carrier) -> None:
    """Start three servers on this carrier and increment the counter through each."""
    names, counters = ["ann", "bob", "cem"], []
    async with AsyncExitStack() as stack:
        for name in names:
            storage = quorum.lowlevel.MemoryStorage(members=quorum.lowlevel.Members(names))
            link = BusLink(name, "counter", carrier)
            opening = quorum.lowlevel.open_replica(name, Counter(), storage=storage, links=link)
            counters.append(await stack.enter_async_context(opening))
        for counter in counters:
            await counter.do(Counter.add, 1)
        print("the counter is", await counters[0].read(Counter.get))


async def main() -> None:
    """Run the demo on an in-memory carrier, which is just a dictionary."""
    subscribers: dict[str, Arrived] = {}

    def publish(to: str, frame: bytes) -> None:
        if to in subscribers:
            subscribers[to](frame)

    @asynccontextmanager
    async def in_memory(name: str, arrived: Arrived) -> AsyncIterator[Publish]:
        subscribers[name] = arrived
        yield publish

    await count_to_three(in_memory)


if __name__ == "__main__":
    trio.run(main)

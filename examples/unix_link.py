"""A custom transport: a `Link` that connects servers and a client over Unix sockets.

This link is stream-based and supports clients. For a message broker or any slow carrier, start from
`bus_link.py` instead. Access is controlled by the permissions of the socket directory.

Prints:
    the counter is 3
"""

import tempfile
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, suppress
from functools import partial
from typing import Any

import trio
from trio.abc import Stream

import quorum
from quorum.batteries import Counter
from quorum.core import InstallSnapshot, Message, Received, Send
from quorum.net import Receiver, wire
from quorum.storage import StoredSnapshot

MESSAGES, SNAPSHOT, CLIENT = b"M", b"S", b"C"  # a stream's first byte identifies its purpose
QUEUE_MAX = 256  # the maximum number of queued messages per peer
CHUNK_BYTES = 1 << 20  # a snapshot is sent in pieces of this size
BROKEN = (OSError, trio.BrokenResourceError, quorum.QuorumError)


async def open_stream(folder: str, purpose: bytes, address: str) -> Stream:
    """Connect to a server. An address has the form `name:port`, and only the name is used."""
    stream = await trio.open_unix_socket(f"{folder}/{address.partition(':')[0]}")
    await stream.socket.send(purpose)
    return stream


async def send_frame(stream: Stream, body: bytes) -> None:
    """Send a length-prefixed frame."""
    await stream.send_all(len(body).to_bytes(4) + body)


async def receive_frame(stream: Stream) -> bytes:
    """Receive a length-prefixed frame and return its body."""

    async def exactly(size: int) -> bytes:
        data = bytearray()
        while len(data) < size:
            if not (more := await stream.receive_some(size - len(data))):
                raise ConnectionError("the stream has ended")
            data += more
        return bytes(data)

    return await exactly(int.from_bytes(await exactly(4)))


class UnixLink:
    """Implements `quorum.net.Link` and `quorum.net.CarriesClients`."""

    def __init__(self, folder: str, name: str) -> None:
        self.folder, self.name = folder, name
        self.queues: dict[str, trio.MemorySendChannel[Message]] = {}
        self.serve_client: Callable[[Stream], Awaitable[None]] | None = None

    async def run(self, receiver: Receiver, *, task_status: Any = trio.TASK_STATUS_IGNORED) -> None:
        """Listen until cancelled."""
        await trio.Path(self.folder, self.name).unlink(missing_ok=True)
        with trio.socket.socket(trio.socket.AF_UNIX) as socket:
            await socket.bind(f"{self.folder}/{self.name}")
            socket.listen()
            async with trio.open_nursery() as self.nursery:
                self.receiver = receiver
                task_status.started()
                await trio.serve_listeners(self._serve, [trio.SocketListener(socket)])

    def send(self, sends: Sequence[Send]) -> None:
        """Queue messages without blocking. Raft retransmits any that are dropped."""
        for send in sends:
            if send.to not in self.queues:
                self.queues[send.to], queued = trio.open_memory_channel[Message](QUEUE_MAX)
                self.nursery.start_soon(self._send_queued, send.to, queued)
            with suppress(trio.WouldBlock):
                self.queues[send.to].send_nowait(send.message)

    async def send_snapshot(
        self, to: str, message: InstallSnapshot, snapshot: StoredSnapshot
    ) -> None:
        """Send a snapshot, returning only once the peer has saved it."""
        try:
            async with await open_stream(self.folder, SNAPSHOT, to) as stream:
                await self._send_message(stream, message)
                for offset in range(0, snapshot.size, CHUNK_BYTES):
                    await send_frame(stream, await snapshot.read(offset, CHUNK_BYTES))
                await send_frame(stream, b"")
                await receive_frame(stream)  # the receipt
        except trio.BrokenResourceError as error:
            raise ConnectionError(f"{to} has closed the stream") from error

    def learn(self, peer: str, address: str) -> None:
        """Do nothing, because a peer's name determines its socket path."""

    def accept_clients(self, serve: Callable[[Stream], Awaitable[None]]) -> None:
        """Store the function that serves each client's stream."""
        self.serve_client = serve

    def _hello(self) -> wire.Hello:
        return wire.Hello("example", self.name, identity=self.receiver.identity)

    async def _send_message(self, stream: Stream, message: Message) -> None:
        await send_frame(stream, wire.encode_hello(self._hello()))  # the identity may have changed
        await send_frame(stream, wire.encode(message))

    async def _receive_message(self, stream: Stream) -> Received:
        hello = wire.decode_hello(await receive_frame(stream), ours=self._hello())
        received = Received(hello.sender, wire.decode(await receive_frame(stream)), hello.identity)
        self.receiver.received([received])
        return received

    async def _send_queued(self, peer: str, queued: trio.MemoryReceiveChannel[Message]) -> None:
        async for first in queued:  # after a failure, the next message reconnects
            with suppress(*BROKEN):
                async with await open_stream(self.folder, MESSAGES, peer) as stream:
                    await self._send_message(stream, first)
                    async for message in queued:
                        await self._send_message(stream, message)

    async def _serve(self, stream: Stream) -> None:
        with suppress(*BROKEN):
            purpose = await stream.receive_some(1)
            if purpose == CLIENT and self.serve_client:
                await self.serve_client(stream)
            elif purpose == SNAPSHOT:
                await self._receive_snapshot(stream)
            while purpose == MESSAGES:
                await self._receive_message(stream)

    async def _receive_snapshot(self, stream: Stream) -> None:
        received = await self._receive_message(stream)
        assert isinstance(received.message, InstallSnapshot)
        incoming = await self.receiver.receive_snapshot(received.message.mark)
        try:
            while chunk := await receive_frame(stream):
                await incoming.write(chunk)
            await self.receiver.snapshot_received(received.sender, received.message, incoming)
        finally:
            incoming.discard()
        await send_frame(stream, b"")


async def main() -> None:
    """Start three servers and increment the counter through a client."""
    names = ["ann", "bob", "cem"]
    async with AsyncExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        for name in names:
            storage = quorum.lowlevel.MemoryStorage(members=quorum.lowlevel.Members(names))
            await stack.enter_async_context(
                quorum.lowlevel.open_replica(
                    name, Counter(), storage=storage, links=UnixLink(folder, name)
                )
            )
        addresses = [f"{name}:0" for name in names]
        dial = partial(open_stream, folder, CLIENT)
        async with quorum.connect(addresses, open_stream=dial) as counter:
            for _ in names:
                await counter.do(Counter.add, 1)
            print("the counter is", await counter.read(Counter.get))


if __name__ == "__main__":
    trio.run(main)

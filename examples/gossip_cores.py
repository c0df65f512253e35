"""Three gossip cores on asyncio's own UDP and TCP sockets, without trio.

Nothing is encrypted, and the seed is not resolved again. See docs/reference/drivers.md for what a
complete driver does.

Prints:
    ann sees ann, bob, cem
    bob sees ann, bob, cem
    cem sees ann, bob, cem
    ann sees that cem has left
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from contextlib import closing, suppress
from itertools import count
from math import inf
from random import Random

from rumor import Config, ProtocolError, core, wire

STREAM_TIMEOUT = 5.0
STREAM_ERRORS = (OSError, EOFError, ProtocolError)  # a timeout is an OSError, too


def bind() -> tuple[socket.socket, socket.socket]:
    """Return a TCP and a UDP socket with the same free port."""
    while True:
        tcp, udp = socket.create_server(("127.0.0.1", 0)), socket.socket(type=socket.SOCK_DGRAM)
        with suppress(OSError):
            udp.bind(tcp.getsockname())
            return tcp, udp
        tcp.close()
        udp.close()


async def read_frame(reader: asyncio.StreamReader) -> bytes:
    """Return the next frame without its length prefix."""
    size = int.from_bytes(await reader.readexactly(wire.LENGTH_BYTES))
    if size > wire.STREAM_BYTES_MAX:
        raise ProtocolError(f"a frame of {size} bytes is too long")
    return await reader.readexactly(size)


class Member(asyncio.DatagramProtocol):
    """The driver of one core."""

    def __init__(self, name: str) -> None:
        self.name, self.loop = name, asyncio.get_running_loop()
        self.tcp, self.udp = bind()
        self.address, self.wire = self.tcp.getsockname(), wire.Wire("example", name)
        random = Random()
        me = core.Peer(name, self.address, run_id=random.getrandbits(32))
        self.swim = core.Swim(me, Config(), now=self.loop.time(), random=random, encode=wire.encode)
        self.calls = count()
        self.streams: dict[int, asyncio.StreamWriter] = {}
        self.tasks: set[asyncio.Task[None]] = set()
        self.alarm: asyncio.TimerHandle | None = None

    async def start(self) -> None:
        """Start receiving."""
        self.datagrams, _ = await self.loop.create_datagram_endpoint(lambda: self, sock=self.udp)
        self.server = await asyncio.start_server(self.answer, sock=self.tcp)
        self.step()

    def close(self) -> None:
        """Close the sockets, and cancel the requests and the timer."""
        self.datagrams.close()
        self.server.close()
        for task in self.tasks:
            task.cancel()
        if self.alarm is not None:
            self.alarm.cancel()

    def step(self, *events: core.Event) -> None:
        """Feed events to the core, perform its effects, and set the timer for its deadline."""
        if self.datagrams.is_closing():
            return
        for effect in self.swim.step(events, now=self.loop.time()):
            match effect:
                case core.Send(to, recipient, _, data, gossip):
                    self.datagrams.sendto(self.wire.pack(recipient, data, gossip), to)
                case core.SendRequest():
                    self.tasks.add(task := self.loop.create_task(self.ask(effect)))
                    task.add_done_callback(self.tasks.discard)
                case core.SendReply(call, reply):
                    self.streams[call].write(self.wire.pack_frame(reply))
                case _:
                    pass  # notifications, such as `Joined` and `Failed`, are for the application
        if self.alarm is not None:
            self.alarm.cancel()
        if self.swim.deadline < inf:
            self.alarm = self.loop.call_at(self.swim.deadline, self.step)

    def datagram_received(self, data: bytes, addr: tuple[str, int]) -> None:
        """Pass a valid datagram to the core."""
        with suppress(ProtocolError):
            self.step(core.Received(addr, *self.wire.unpack(data)))

    async def ask(self, order: core.SendRequest) -> None:
        """Send a request on a new stream. Exactly one event completes its ticket."""
        try:
            async with asyncio.timeout(STREAM_TIMEOUT):
                reader, writer = await asyncio.open_connection(*order.to)
                with closing(writer):
                    writer.write(self.wire.pack_frame(order.request, order.recipient))
                    reply = self.wire.unpack_reply(await read_frame(reader))
        except STREAM_ERRORS:
            self.step(core.RequestFailed(order.ticket))
        else:
            self.step(core.ReplyReceived(order.ticket, reply))

    async def answer(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve one stream. The core replies in the step that receives the request."""
        with closing(writer), suppress(*STREAM_ERRORS, asyncio.CancelledError):
            async with asyncio.timeout(STREAM_TIMEOUT):
                request = self.wire.unpack_request(await read_frame(reader))
            self.streams[call := next(self.calls)] = writer
            self.step(core.RequestReceived(call, request))
            del self.streams[call]

    def sees(self, health: core.Health) -> list[str]:
        """Return the names of the members in this health state."""
        return sorted(name for name, peer in self.swim.members.items() if peer.health is health)


async def until(condition: Callable[[], object]) -> None:
    """Wait until the condition holds."""
    while not condition():  # noqa: ASYNC110 - an application would use the notifications
        await asyncio.sleep(0.01)


async def main() -> None:
    """Join two members to the first, then have one leave."""
    ann, bob, cem = members = [Member(name) for name in ("ann", "bob", "cem")]
    for member in members:
        await member.start()
    for member in (bob, cem):
        contacts = ((ann.address, None),)
        member.step(core.JoinRequested(tag=1, seeds=(0,)), core.SeedResolved(1, 0, contacts))
    await until(lambda: all(len(member.sees(core.Health.ALIVE)) == 3 for member in members))
    for member in members:
        print(member.name, "sees", ", ".join(member.sees(core.Health.ALIVE)))
    cem.step(core.LeaveRequested(tag=2))
    await until(lambda: ann.sees(core.Health.LEFT))
    print("ann sees that", *ann.sees(core.Health.LEFT), "has left")
    for member in members:
        member.close()


if __name__ == "__main__":
    asyncio.run(main())

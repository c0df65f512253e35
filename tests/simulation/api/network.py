"""TCP in virtual time. Data arrives in order and late; a cut link holds it back until it heals."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from heapq import heappop, heappush
from itertools import combinations, count
from math import inf
from random import Random
from typing import Any
from unittest.mock import patch

import trio
from attrs import frozen

from quorum.net._framing import MAGIC

HERE: ContextVar[str] = ContextVar("host")
"""The name of the machine on which the current task runs."""

TICK = 1 / 128
"""Delays are multiples of this many seconds, so that one turn of the loop serves many arrivals."""

WAN_TICKS = 19
"""A round trip of 297 ms, which is just within the limit of `Config.wan()`."""


@frozen
class SlowLink:
    """The limits of each connection to one machine."""

    bytes_per_second: float
    lifetime: float = inf
    """The age in seconds at which a connection breaks."""


class Stream(trio.abc.Stream):
    """One end of a connection, with the few methods of a socket that `quorum.net` calls."""

    other: Stream

    def __init__(self, network: Network, host: str) -> None:
        self.network, self.host = network, host
        self.socket = self
        self.on_the_way: deque[tuple[int, bytes]] = deque()
        """Data for this end, with the tick of its arrival. No bytes stand for the stream's end."""
        self.is_closed = self._has_ended = False
        self._opened_at = trio.current_time()
        self._received = b""
        self._reader = trio.lowlevel.ParkingLot()

    def setsockopt(self, *_: object) -> None:
        """Ignore an option."""

    def getpeername(self) -> tuple[str, int]:
        """Return the address of the other end."""
        return self.other.host, 0

    async def recv(self, size: int, _peek: int) -> bytes:
        """Return the first bytes without taking them.

        `quorum.net` reads the magic of a server only from real sockets, so it is dropped here.
        """
        await self._wait()
        first, self._received = self._received[:size], self._received.removeprefix(MAGIC)
        return first

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        """See `trio.abc.ReceiveStream`."""
        await self._wait()
        data = self._received[:max_bytes]
        self._received = self._received[len(data) :]
        return data

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """See `trio.abc.SendStream`. Only a slow link makes the sender wait."""
        if link := self.network.slow_links.get(self.other.host):
            await trio.sleep(len(data) / link.bytes_per_second)
            if trio.current_time() - self._opened_at > link.lifetime:
                self.close()
                raise trio.BrokenResourceError
        if data and not self.is_closed:
            self.network.carry(self.other, bytes(data))

    async def wait_send_all_might_not_block(self) -> None:
        """See `trio.abc.SendStream`."""

    async def aclose(self) -> None:
        """See `trio.abc.AsyncResource`."""
        self.close()

    def close(self, *, silently: bool = False) -> None:
        """Close this end. If `silently`, the other end does not learn of it."""
        if not self.is_closed and not silently:
            self.network.carry(self.other, b"")
        self.is_closed = True
        self.network.streams.pop(self, None)
        self.arrive(b"")

    def arrive(self, data: bytes) -> None:
        """Pass data to the reader."""
        self._has_ended |= not data
        if not self._has_ended:
            self._received += data
        self._reader.unpark_all()

    async def _wait(self) -> None:
        await trio.lowlevel.checkpoint_if_cancelled()
        while not self._received and not self._has_ended:
            await self._reader.park()


class Listener(trio.abc.Listener[Stream]):
    """The port of one server."""

    def __init__(self) -> None:
        self.incoming, self._accepted = trio.open_memory_channel[Stream](inf)

    async def accept(self) -> Stream:
        """See `trio.abc.Listener`."""
        return await self._accepted.receive()

    async def aclose(self) -> None:
        """See `trio.abc.AsyncResource`."""


class Network:
    """The links between all machines. `run` must be running."""

    def __init__(self, random: Random) -> None:
        self.ticks = random.choice((1, 2, 6))
        """The delay of each message, unless its link is in `link_ticks`."""
        self.link_ticks: dict[frozenset[str], int] = {}
        self.listeners: dict[str, Listener] = {}
        self.streams: dict[Stream, None] = {}
        """All open ends."""
        self.dialled: set[tuple[str, str]] = set()
        """The source and the target of every connection attempt."""
        self.slow_links: dict[str, SlowLink] = {}
        """By the name of the receiving machine."""
        self._random = random
        self._cuts: list[tuple[str, str]] = []
        self._arrivals: list[tuple[int, int, Stream]] = []
        self._numbers = count()
        self._alarm = trio.CancelScope()

    def draw_delays(self, hosts: Sequence[str]) -> None:
        """Give each link its own delay. In a third of the runs, some links cross an ocean."""
        longest = self._random.choice((self.ticks, self.ticks, WAN_TICKS))
        for link in combinations(hosts, 2):
            self.link_ticks[frozenset(link)] = self._random.choice((1, self.ticks, longest))

    def ticks_between(self, *hosts: str) -> int:
        """Return the one-way delay between two machines."""
        return self.link_ticks.get(frozenset(hosts), self.ticks)

    def cut(self, links: list[tuple[str, str]]) -> None:
        """Let nothing pass from the first machine of each pair to the second."""
        self._cuts += links

    def heal(self, links: list[tuple[str, str]]) -> None:
        """Undo one `cut`."""
        for link in links:
            self._cuts.remove(link)
        for stream in self.streams:
            self._deliver(stream)

    def connects(self, hosts: set[str]) -> bool:
        """Return whether no link between these machines is cut."""
        return not any(hosts.issuperset(link) for link in self._cuts)

    def disconnect(self, host: str, *, silently: bool = False) -> None:
        """Close all connections of a machine."""
        for stream in [stream for stream in self.streams if stream.host == host]:
            stream.close(silently=silently)

    @contextmanager
    def installed(self) -> Iterator[None]:
        """Stand in for the sockets, and for DNS, in which each machine's name is its address."""

        async def look_up(host: str, port: int, **_: object) -> list[Any]:
            return [(0, 0, 0, "", (host, port))]

        with patch("trio.open_tcp_stream", self.dial), patch("trio.socket.getaddrinfo", look_up):
            yield

    async def dial(self, host: str, _port: int, **_: object) -> Stream:
        """Stand in for `trio.open_tcp_stream`."""
        here = HERE.get()
        self.dialled.add((here, host))
        await trio.sleep(2 * self.ticks_between(here, host) * TICK)
        while (here, host) in self._cuts or (host, here) in self._cuts:  # noqa: ASYNC110 - SYN again
            await trio.sleep(1.0)
        if host not in self.listeners:
            raise OSError("no connection") from ExceptionGroup("", [ConnectionRefusedError()])
        ours, theirs = Stream(self, here), Stream(self, host)
        ours.other, theirs.other = theirs, ours
        self.streams |= {ours: None, theirs: None}
        self.listeners[host].incoming.send_nowait(theirs)
        return ours

    def carry(self, to: Stream, data: bytes) -> None:
        """Send data to one end of a connection. A few messages are much slower."""
        jitter = 9 * self.ticks if self._random.random() < 0.01 else 0
        due = _tick() + self.ticks_between(to.host, to.other.host) + jitter
        to.on_the_way.append((due, data))
        heappush(self._arrivals, (due, next(self._numbers), to))
        if due * TICK < self._alarm.deadline:
            self._alarm.deadline = due * TICK

    async def run(self) -> None:
        """Deliver data when it is due, until cancelled."""
        arrivals = self._arrivals
        while True:
            deadline = arrivals[0][0] * TICK if arrivals else inf
            with trio.CancelScope(deadline=deadline) as self._alarm:
                await trio.sleep_forever()
            while arrivals and arrivals[0][0] <= _tick():
                self._deliver(heappop(arrivals)[2])

    def _deliver(self, to: Stream) -> None:
        if (to.other.host, to.host) not in self._cuts:
            while to.on_the_way and to.on_the_way[0][0] <= _tick():
                to.arrive(to.on_the_way.popleft()[1])


def _tick() -> int:
    return int(trio.current_time() / TICK + 1e-6)

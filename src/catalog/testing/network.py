"""One network in memory for gossip, Raft and requests, which can be partitioned.

Gossip and Raft use the networks of `rumor` and `quorum`. Requests use the real connections on
streams in memory, so every command and result is encoded as in production.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import AbstractAsyncContextManager
from functools import partial
from random import Random
from typing import Any, Final

import trio
from trio.testing import (
    MemoryReceiveStream,
    MemorySendStream,
    memory_stream_pair,
    memory_stream_pump,
)

import quorum
import quorum.net
import rumor
from catalog.port.channel import FAULTS, FrameStream
from catalog.port.connections import DIAL_SECONDS_MAX, Connection, SocketConnections
from catalog.port.errors import Unreachable
from catalog.port.frames import ANSWER_BYTES_MAX, CALL_BYTES_MAX, VERSIONS, Hello
from catalog.port.identity import ClusterIdentity
from catalog.rpc.request import Request
from catalog.port.serving import WAITING_TOTAL_MAX, Calls, Decoder, Dispatch, Greeting
from quorum.net.memory import MemoryLink
from quorumkit.addresses import Address, format_address
from rumor.trio.memory import MemoryNetwork, MemoryPort

DELAY_SECONDS: Final = 0.002
"""The time that a request, an answer or a message of Raft travels."""


class Network:
    """The links between all nodes."""

    def __init__(self, random: Random) -> None:
        self.gossip = _GossipNetwork(self, random)
        self.raft = _RaftNetwork(self, random)
        self.listening: dict[Address, trio.MemorySendChannel[trio.abc.Stream]] = {}
        """The nodes that accept connections."""
        self.identities: dict[Address, ClusterIdentity] = {}
        """The clusters that they would name in a handshake."""
        self._names: dict[Address, str] = {}
        self._cuts: set[tuple[str, str]] = set()

    def add(self, name: str) -> Address:
        """Return the address of a new node."""
        high, low = divmod(len(self._names) + 1, 256)
        address = f"127.1.{high}.{low}", 8300
        self._names[address] = name
        return address

    def name_at(self, address: Address) -> str:
        """Return the name of the node with an address; empty if there is none."""
        return self._names.get(address, "")

    def reaches(self, source: str, target: str) -> bool:
        """Return whether messages pass from one node to another."""
        return (source, target) not in self._cuts

    def cut(self, group: Iterable[str], *, one_way: bool) -> None:
        """Lose all that a group sends to the others, and unless `one_way` all that it is sent."""
        inside = set(group)
        pairs = {(one, other) for one in inside for other in set(self._names.values()) - inside}
        self._cuts |= pairs if one_way else pairs | {(other, one) for one, other in pairs}

    def lose(self, share: float) -> None:
        """Lose this share of gossip's datagrams and Raft's messages."""
        self.gossip.loss = self.raft.loss = share

    def heal(self) -> None:
        """Let everything pass again."""
        self._cuts.clear()
        self.lose(0.0)

    def connect(self, source: str, target: str) -> tuple[trio.abc.Stream, trio.abc.Stream]:
        """Return both ends of a stream. After data was lost in one direction, no more arrives."""
        near, far = memory_stream_pair()
        self._carry(near.send_stream, far.receive_stream, source, target)
        self._carry(far.send_stream, near.receive_stream, target, source)
        return near, far

    def _carry(
        self, sent: MemorySendStream, received: MemoryReceiveStream, source: str, target: str
    ) -> None:
        broken = False

        def pump() -> None:
            nonlocal broken
            broken = broken or not self.reaches(source, target)
            memory_stream_pump(sent, MemoryReceiveStream() if broken else received)

        async def travel() -> None:
            await trio.sleep(DELAY_SECONDS)
            pump()

        sent.send_all_hook, sent.close_hook = travel, pump


class _GossipNetwork(MemoryNetwork):
    def __init__(self, network: Network, random: Random) -> None:
        super().__init__(random)
        self._network = network

    def find(self, source: Address, to: Address) -> MemoryPort | None:
        names = map(self._network.name_at, (source, to))
        return super().find(source, to) if self._network.reaches(*names) else None


class _RaftNetwork(quorum.MemoryNetwork):
    def __init__(self, network: Network, random: Random) -> None:
        super().__init__(delay=DELAY_SECONDS, random=random)
        self._network = network

    def reach(self, source: str, target: str) -> MemoryLink | None:
        return super().reach(source, target) if self._network.reaches(source, target) else None


class _Connections(SocketConnections):
    def __init__(self, nursery: trio.Nursery, network: Network, name: str) -> None:
        hello = Hello(VERSIONS, "", name)
        super().__init__(nursery, hello, trust=None, claims=lambda *_: (), source=None)
        self._network = network
        self._name = name

    async def _dial(self, address: Address) -> Connection:
        network, where = self._network, format_address(address)
        source, target = self._name, network.name_at(address)
        passes = network.reaches(source, target) and network.reaches(target, source)
        await trio.sleep(DELAY_SECONDS if passes else DIAL_SECONDS_MAX)
        if not passes or address not in network.listening:
            raise Unreachable(f"no agent was reached at {where}")
        theirs = network.identities[address].id
        if not self.identity.accepts(theirs):
            raise Unreachable(f"the agent at {where} belongs to another cluster")
        near, far = network.connect(source, target)
        network.listening[address].send_nowait(far)
        return Connection(
            FrameStream(near, frame_bytes_max=ANSWER_BYTES_MAX), where, self.identity, theirs
        )


class Transports:
    """One node's end of the network; see `catalog.port.network.Network`."""

    incoming = waiting = 0

    def __init__(
        self, network: Network, address: Address, datacenter: str, nursery: trio.Nursery
    ) -> None:
        self._network = network
        self._address = address
        self._datacenter = datacenter
        self._name = network.name_at(address)
        self.connections = _Connections(nursery, network, self._name)

    def open_gossip(self, name: str, **settings: Any) -> AbstractAsyncContextManager[rumor.Agent]:
        """Open the gossip agent."""
        open_port = self._network.gossip.open_port
        return rumor.open_agent(name, bind=self._address, open_port=open_port, **settings)

    @property
    def expects_call(self) -> bool:
        """False: a node of the model never loses its disk."""
        return False

    def open_links(self) -> quorum.net.Link:
        """Return the links of the Raft server."""
        return self._network.raft.link(self._name)

    async def serve(self, answer: Dispatch, kinds: Iterable[type[Request[Any]]]) -> None:
        """Answer the requests of other nodes until cancelled."""
        arrivals, streams = trio.open_memory_channel[trio.abc.Stream](float("inf"))
        serve = partial(self._serve, answer, Decoder(kinds))
        self._network.listening[self._address] = arrivals
        self._network.identities[self._address] = self.connections.identity
        try:
            async with trio.open_nursery() as nursery:
                async for stream in streams:
                    nursery.start_soon(serve, stream)
        finally:
            del self._network.listening[self._address]

    async def _serve(self, answer: Dispatch, decoder: Decoder, stream: trio.abc.Stream) -> None:
        channel = FrameStream(stream, frame_bytes_max=CALL_BYTES_MAX)
        greeting = Greeting(channel, Hello(VERSIONS, "", self._name), self.connections.identity)
        limit = trio.CapacityLimiter(WAITING_TOTAL_MAX)
        try:
            async with stream, trio.open_nursery() as nursery:
                nursery.start_soon(channel.write)
                Calls(
                    channel,
                    greeting,
                    decoder,
                    answer,
                    nursery,
                    waiting=limit,
                    datacenter=self._datacenter,
                ).start()
        except* FAULTS:
            pass  # they only end this connection

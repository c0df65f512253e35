"""The network between the processes: its links, and the messages of Raft; `ports` has the rest.

It delays, loses and duplicates datagrams, and can be cut in one or both directions. A paused
process receives its messages when it continues.

All data centres use the same private addresses, as in real life: an address from one data centre
finds the wrong machine in another. Servers also have public addresses.

TLS, the listener and the encoding of Raft's messages are not part of the simulation. Other tests
cover them with random input and real sockets.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from random import Random
from typing import Any, Protocol

import trio
from attrs import define, field

from quorum._core.effects import Send
from quorum._core.events import Received
from quorum._core.messages import InstallSnapshot
from quorum.errors import QuorumError
from quorum.net._link import FindsCluster, Receiver
from quorum.storage import CHUNK_BYTES, StoredSnapshot
from quorumkit._net.addresses import Address
from tests.simulation.registry.loops import Process

__all__ = ["Link", "Machine", "Network", "Way", "address_of", "id_of"]

PORT = 8300
SNAPSHOT_SECONDS = 10.0
"""The time after which the sender of a snapshot gives up."""


class Machine(Protocol):
    """A place where processes run, one after the other."""

    name: str
    """Unique in its data centre only."""
    process: Process | None
    receiver: Receiver | None
    """Its Raft server, while that runs."""
    listeners: dict[Address, Any]
    """The ports for calls, by address, while the agent serves them."""
    ports: dict[Address, Any]
    """The ports for gossip, by address, while the process runs."""

    @property
    def datacenter(self) -> str:
        """The name of its data centre."""

    @property
    def id(self) -> str:
        """Its name in the world."""


def id_of(name: str, datacenter: str) -> str:
    """Return the name that a machine has in the world."""
    return f"{name}.{datacenter}"


def address_of(name: str, datacenter: str = "") -> Address:
    """Return the address of a machine: the private one, or with a data centre the public one."""
    network = f"198.{datacenter[2:]}" if datacenter else "10.0"
    return f"{network}.{ord(name[0])}.{int(name[1:])}", PORT


def is_public(address: Address) -> bool:
    """Return whether this is the address of a server for other data centres."""
    return address[0].startswith("198.")


@define
class Way:
    """The delay and loss within a data centre, or from one to another."""

    usual_delay: float = 0.002
    """The usual delay in seconds; each message draws a value around it."""
    shares: tuple[float, float] = (0.2, 2.0)
    straggler: float = 20.0
    """The extra delay of one message in a hundred."""
    usual_loss: float = 0.0
    delay: float = field(init=False)
    loss: float = field(init=False)
    repeats: float = 0.0
    cuts: dict[tuple[str, str], None] = field(factory=dict)
    """Between which machines nothing passes."""
    packets: int = 0
    """The number of packets of gossip and of calls, including lost ones."""
    bytes: int = 0
    """The size of these packets, with headers."""

    def __attrs_post_init__(self) -> None:
        self.heal()

    def heal(self) -> None:
        """Let everything pass again, at its usual pace."""
        self.cuts.clear()
        self.delay, self.loss, self.repeats = self.usual_delay, self.usual_loss, 0.0

    def count(self, size: int, headers: int, packets: int = 1) -> None:
        """Note that something was sent."""
        self.packets += packets
        self.bytes += size + packets * headers

    def pause(self, random: Random) -> float:
        """Draw the delay of one message."""
        slow = self.straggler if random.random() < 0.01 else 1
        return self.delay * random.uniform(*self.shares) * slow


@define
class Network:
    """The links between all machines."""

    random: Random
    true: Callable[[], float]
    """The world's time."""
    after: Callable[..., None]
    """Do something after this many seconds of the world."""
    wake: Callable[[Machine], None]
    """Let a machine run, unless it stands still."""
    machines: dict[str, Machine] = field(factory=dict)
    ways: dict[tuple[str, str], Way] = field(factory=dict)
    """From one data centre to another, or within one."""
    _places: dict[tuple[str, Address], str] = field(factory=dict)

    def add(self, machine: Machine) -> None:
        """Register a machine at its addresses."""
        here, name = machine.datacenter, machine.name
        self.machines[machine.id] = machine
        self._places[here, address_of(name)] = self._places["", address_of(name, here)] = machine.id

    def find(self, source: str, address: Address) -> str:
        """The machine at an address, as seen from another one; empty: there is none."""
        private = self._places.get((self.machines[source].datacenter, address))
        return private or self._places.get(("", address), "")

    def way(self, source: str, target: str) -> Way:
        """The way from one machine to another."""
        return self.ways[self.machines[source].datacenter, self.machines[target].datacenter]

    def cut(self, group: Iterable[str], others: Iterable[str], *, one_way: bool = False) -> None:
        """Lose everything between a group and others; `one_way`: only what the group says."""
        inside, outside = dict.fromkeys(group), dict.fromkeys(others)
        for name in inside:
            for other in outside:
                if other not in inside:
                    self.way(name, other).cuts[name, other] = None
                    if not one_way:
                        self.way(other, name).cuts[other, name] = None

    def reaches(self, source: str, target: str) -> bool:
        """Return whether messages can arrive now."""
        if target not in self.machines:
            return False
        return source == target or (source, target) not in self.way(source, target).cuts

    def pause(self, source: str, target: str) -> float:
        """Draw the delay of one message."""
        return self.way(source, target).pause(self.random)

    def deliver(self, source: str, target: str, act: Callable[[], object]) -> None:
        """Run a function reliably at another machine, unless that restarts first."""
        process = self.machines[target].process
        self.after(self.pause(source, target), self._arrive, source, target, process, act)

    def datagram(self, source: str, target: str, act: Callable[[], object]) -> None:
        """Deliver a datagram, which may be lost or duplicated."""
        way = self.way(source, target)
        copies = 0 if self.random.random() < way.loss else 1
        copies += self.random.random() < way.repeats
        if self.reaches(source, target):
            for _ in range(copies):
                self.deliver(source, target, act)

    def _arrive(
        self, source: str, target: str, process: Process | None, act: Callable[[], object]
    ) -> None:
        machine = self.machines[target]
        if process is not None and machine.process is process and self.reaches(source, target):
            process.post(act)
            self.wake(machine)


class Link(FindsCluster):
    """One server's end of the network, for Raft; see `quorum.net._link.Link`."""

    def __init__(self, network: Network, machine: Machine) -> None:
        self._network = network
        self._machine = machine

    async def run(
        self,
        receiver: Receiver,
        *,
        task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
    ) -> None:
        """Carry messages until cancelled."""
        self._machine.receiver = receiver
        task_status.started()
        try:
            await trio.sleep_forever()
        finally:
            self._machine.receiver = None

    def send(self, sends: Sequence[Send]) -> None:
        """Send these; the network may lose them."""
        server = self._machine.receiver
        if server is None:
            return
        for send in sends:
            event = Received(self._machine.name, send.message, server.identity)
            peer = self._find(send.to)
            self._network.datagram(self._machine.id, peer, partial(self._receive, peer, event))

    def _find(self, peer: str) -> str:
        return id_of(peer, self._machine.datacenter)

    def _receive(self, peer: str, event: Received) -> None:
        receiver = self._network.machines[peer].receiver
        if receiver is not None:
            receiver.received((event,))

    async def send_snapshot(
        self, to: str, message: InstallSnapshot, snapshot: StoredSnapshot
    ) -> None:
        """Deliver a snapshot; raise `OSError` if it may not have arrived."""
        chunks = [
            await snapshot.read(offset, CHUNK_BYTES)
            for offset in range(0, snapshot.size, CHUNK_BYTES)
        ]

        network, here, there = self._network, self._machine.id, self._find(to)
        process, arrived = network.machines[there].process, trio.Event()
        mine = self._machine.process

        async def take() -> None:
            if (receiver := network.machines[there].receiver) is None:
                return
            with suppress(OSError, QuorumError):
                incoming = await receiver.receive_snapshot(message.mark)
                try:
                    for chunk in chunks:
                        await incoming.write(chunk)
                    await receiver.snapshot_received(self._machine.name, message, incoming)
                finally:
                    incoming.discard()
                if self._machine.process is mine:
                    network.deliver(there, here, arrived.set)

        if process is None:
            await trio.sleep(network.pause(here, there))
            raise ConnectionRefusedError(f"{to} does not run")
        network.deliver(here, there, lambda: process.nursery.start_soon(take))
        with trio.move_on_after(SNAPSHOT_SECONDS):
            return await arrived.wait()
        raise ConnectionError(f"contact with {to} was lost before it answered")

    async def find_cluster(self, initial_voters: Sequence[str]) -> None:
        """Find none, because gossip has ruled out an existing cluster before this link runs."""

    def learn(self, peer: str, address: str) -> None:
        """Do nothing, because this network routes by name."""

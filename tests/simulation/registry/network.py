"""The network between the processes: datagrams, requests with their answers, and Raft messages.

It delays, loses and duplicates datagrams, and can be cut in one or both directions. A paused
process receives its messages when it continues. Requests behave as those of `catalog.rpc`: a
request arrives or not, and without an answer its caller does not know which.

All data centres use the same private addresses, as in real life: an address from one data centre
finds the wrong machine in another. Servers also have public addresses.

The encoding of messages, TLS and the listener are not part of the simulation. Other tests cover
them with random input and real sockets.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from random import Random
from typing import Any, Protocol

import trio
from attrs import define, field

from catalog.rpc import connections
from catalog.port.connections import DIAL_SECONDS_MAX
from catalog.port.errors import ConnectionLost, Unreachable, fault_of, raised
from catalog.rpc.request import Push, Request, Streaming
from catalog.port.serving import Dispatch
from catalog.unchecked import evolve_unchecked
from quorum.core.effects import Send
from quorum.core.events import Received
from quorum.core.messages import InstallSnapshot
from quorum.net.link import FindsCluster, Receiver
from quorum.storage import CHUNK_BYTES, StoredSnapshot
from quorumkit.addresses import Address
from tests.simulation.registry.loops import Process

__all__ = ["Connections", "Line", "Link", "Machine", "Network", "Way", "address_of", "id_of"]

PORT = 8300
KNOWN_CONNECTION = 0.5
"""The probability that a caller has a connection already, and sends into a link that is cut."""


class Machine(Protocol):
    """A place where processes run, one after the other."""

    name: str
    """Unique in its data centre only."""
    process: Process | None
    receiver: Receiver | None
    """Its Raft server, while that runs."""
    handlers: dict[Address, Dispatch]
    """The functions that answer requests, by address, while the process runs."""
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
    """The number of gossip packets, including lost ones."""
    bytes: int = 0
    """The size of these packets, with headers."""

    def __attrs_post_init__(self) -> None:
        self.heal()

    def heal(self) -> None:
        """Let everything pass again, at its usual pace."""
        self.cuts.clear()
        self.delay, self.loss, self.repeats = self.usual_delay, self.usual_loss, 0.0

    def count(self, size: int, headers: int, packets: int = 1) -> None:
        """Note that gossip sent something."""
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
        for one in inside:
            for other in outside:
                if other not in inside:
                    self.way(one, other).cuts[one, other] = None
                    if not one_way:
                        self.way(other, one).cuts[other, one] = None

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

    def in_order(self, source: str, target: str, due: float, act: Callable[[], object]) -> float:
        """Deliver after what was due before; return when, in seconds of the world."""
        due = max(due + 1e-6, self.true() + self.pause(source, target))
        process = self.machines[target].process
        self.after(due - self.true(), self._arrive, source, target, process, act)
        return due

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


@define(eq=False)
class _Answer:
    """A pending call."""

    changed: trio.Event = field(factory=trio.Event)
    done: bool = False
    value: Any = None
    error: Exception | None = None
    partials: list[Any] = field(factory=list)
    """The partial results that were sent. As with TCP, one that arrives brings all before it."""
    arrived: int = 0
    taken: int = 0

    def arrive(self, count: int) -> None:
        self.arrived = max(self.arrived, count)
        self.changed.set()

    def settle(self, value: Any, error: Exception | None) -> None:
        self.value, self.error, self.done = value, error, True
        self.arrive(len(self.partials))

    async def wait(self, push: Push | None) -> None:
        """Wait up to a second for anything to arrive, and pass on the partial results."""
        with trio.move_on_after(1.0):
            await self.changed.wait()
        self.changed = trio.Event()
        while push and self.taken < self.arrived:
            await push(self.partials[self.taken])
            self.taken += 1


class Line:
    """The outgoing calls of one process."""

    def __init__(self, network: Network, source: str) -> None:
        self._network = network
        self._source = source

    async def call(
        self,
        target: str,
        work: Callable[..., Awaitable[Any]],
        *,
        timeout: float,
        push: Push | None = None,
    ) -> Any:
        """Have some work done there, and return its value or raise its error.

        `work` takes the machine, and with `push` also a function that sends partial results to it.

        Raises:
            Unreachable: it was not begun.
            ConnectionLost: that is not known.

        """
        network, answer = self._network, _Answer()
        machine = network.machines.get(target)
        life = None if machine is None else machine.process
        known = network.random.random() < KNOWN_CONNECTION
        if machine is None or life is None or not (known or network.reaches(self._source, target)):
            is_silent = machine is None or not network.reaches(self._source, target)
            await trio.sleep(DIAL_SECONDS_MAX if is_silent else network.pause(self._source, target))
            raise Unreachable(f"no agent was reached at {target}")
        scope = trio.CancelScope()
        mine = network.machines[self._source].process
        assert mine is not None

        async def send_partial(value: Any) -> None:
            answer.partials.append(value)
            if network.machines[self._source].process is mine:
                network.deliver(target, self._source, partial(answer.arrive, len(answer.partials)))

        async def there() -> None:
            value, error = None, None
            with scope:
                try:
                    value = await (work(machine, send_partial) if push else work(machine))
                except Exception as caught:  # noqa: BLE001 - the caller gets any error
                    error = caught
                if network.machines[self._source].process is mine:
                    network.deliver(target, self._source, partial(answer.settle, value, error))

        begin = partial(network.deliver, self._source, target)
        begin(lambda: life.nursery.start_soon(there))
        with trio.move_on_after(timeout):
            while not answer.done:
                await answer.wait(push)
                if machine.process is not life and network.reaches(self._source, target):
                    break  # its kernel says that there is no such connection
        if not answer.done or answer.taken < answer.arrived:
            if machine.process is life:
                begin(scope.cancel)
            raise ConnectionLost(f"contact with {target} was lost before it answered")
        if answer.error is not None:
            raise answer.error
        return answer.value


class Connections(connections.Connections):
    """Requests over this network, to agents of one gossip pool."""

    def __init__(self, network: Network, source: str, *, wan: bool) -> None:
        self._network = network
        self._source = source
        self._line = Line(network, source)
        self._wan = wan

    def in_doubt(self, _address: Address) -> bool:
        """See `catalog.rpc.Connections.in_doubt`."""
        return False

    async def fetch(
        self, address: Address, request: Request[Any], *, no_forward: bool = False, timeout: float
    ) -> Any:
        """See `catalog.port.connections.Connections.fetch`."""

        async def answer(machine: Machine, push: Push | None = None) -> Any:
            handler = machine.handlers.get(address)
            if handler is None:
                raise Unreachable("it is only starting")
            if is_public(address) is not self._wan:
                raise Unreachable("its handshake names another pool")
            try:
                received = evolve_unchecked(request, push=push) if push else request
                return await handler(received, no_forward=no_forward)
            except Exception as error:
                raise raised(*fault_of(error)) from error

        target = self._network.find(self._source, address)
        push = request.push if isinstance(request, Streaming) else None
        return await self._line.call(target, answer, timeout=timeout, push=push)


class Link(FindsCluster):
    """One server's end of the network, for Raft; see `quorum.net.link.Link`."""

    def __init__(self, network: Network, machine: Machine) -> None:
        self._network = network
        self._machine = machine
        self._line = Line(network, machine.id)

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

        async def take(machine: Machine) -> None:
            receiver = machine.receiver
            if receiver is None:
                raise ConnectionError("it is only starting")
            incoming = await receiver.receive_snapshot(message.mark)
            try:
                for chunk in chunks:
                    await incoming.write(chunk)
                await receiver.snapshot_received(self._machine.name, message, incoming)
            finally:
                incoming.discard()

        try:
            await self._line.call(self._find(to), take, timeout=10.0)
        except (Unreachable, ConnectionLost) as error:
            raise ConnectionError(str(error)) from error

    async def find_cluster(self, founders: Sequence[str]) -> None:
        """Find none, because gossip has ruled out an existing cluster before this link runs."""

    def learn(self, peer: str, address: str) -> None:
        """Do nothing, because this network routes by name."""

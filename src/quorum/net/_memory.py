"""An in-process network for tests and embedding, with optional delay, loss and partitions.

With `delay=0` a message is in the receiver's inbox before `send` returns; with a delay it arrives
that many seconds later by trio's clock, so that tests under `trio.testing.MockClock` are exact.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Sequence
from logging import WARNING
from random import Random

import trio

from quorum._core.effects import Send
from quorum._core.events import Received
from quorum._core.extensions.lineage import check_clusters
from quorum._core.messages import ANONYMOUS, ClusterId, Identity, InstallSnapshot, NodeId
from quorum._log import log_event
from quorum.errors import QuorumError, WrongCluster
from quorum.net._link import FindsCluster, Receiver
from quorum.storage import CHUNK_BYTES, StoredSnapshot

BOOTSTRAP_WAIT = 1.5
"""How long an empty initial voter waits for the others to start, if its cluster has grown."""


class MemoryNetwork:
    """Connects servers within one process. Pass `network.link(name)` to each `open_server`."""

    def __init__(
        self, *, delay: float = 0.0, loss: float = 0.0, random: Random | None = None
    ) -> None:
        self.delay = delay
        """The one-way latency in seconds; may be changed at any time."""
        self.loss = loss
        """The probability of losing a message, from 0 to 1. Snapshots are never lost this way."""
        self._random = random or Random(0)
        self._links: dict[NodeId, MemoryLink] = {}
        self._partitions: dict[tuple[NodeId, NodeId], None] = {}

    def link(self, name: NodeId) -> MemoryLink:
        """Return a server's link, which stays the same when the server restarts."""
        return self._links.setdefault(name, MemoryLink(self, name))

    def cut(self, source: NodeId, target: NodeId) -> None:
        """Drop all traffic from `source` to `target`, in that direction only, until `heal`."""
        self._partitions[source, target] = None

    def isolate(self, *group: NodeId) -> None:
        """Partition these servers from all others known so far, both ways, until `heal`."""
        for other in self._links.keys() - set(group):
            for member in group:
                self.cut(member, other)
                self.cut(other, member)

    def heal(self) -> None:
        """Remove all partitions."""
        self._partitions.clear()

    def loses(self) -> bool:
        """Decide whether the next message is lost."""
        return self.loss > 0.0 and self._random.random() < self.loss

    def callers(self, target: NodeId) -> list[MemoryLink]:
        """Return the links of the servers that have ever tried to send to the target."""
        return [link for link in self._links.values() if target in link.contacts]

    def reach(self, source: NodeId, target: NodeId) -> MemoryLink | None:
        """Return the target's link if it is reachable now."""
        link = self._links.get(target)
        if link is None or link.receiver is None or (source, target) in self._partitions:
            return None
        return link


class MemoryLink(FindsCluster):
    """One server's end of a `MemoryNetwork`."""

    def __init__(self, network: MemoryNetwork, name: NodeId) -> None:
        self.name = name
        self.receiver: Receiver | None = None
        """The server at this end, while it runs."""
        self._network = network
        self._refused_identities: set[Identity] = set()
        """Servers of other clusters that were mentioned in the log."""
        self._in_flight: deque[tuple[float, Received]] = deque()
        self._message_queued = trio.Event()
        self.contacts: set[NodeId] = set()
        """The servers to which this one has ever tried to send."""

    async def run(
        self,
        receiver: Receiver,
        *,
        task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
    ) -> None:
        """See `Link.run`."""
        self.receiver = receiver
        task_status.started()
        try:
            while True:
                await self._message_queued.wait()
                while self._in_flight:
                    due, event = self._in_flight.popleft()
                    await trio.sleep_until(due)
                    receiver.received((event,))
                self._message_queued = trio.Event()
        finally:
            self.receiver = None
            self._in_flight.clear()
            self._message_queued = trio.Event()

    @property
    def identity(self) -> Identity:
        """The identity of the server at this end; see `Receiver.identity`."""
        return self.receiver.identity if self.receiver is not None else ANONYMOUS

    def _reachable_peer(self, name: NodeId) -> MemoryLink | None:
        """Return the peer's link, unless it is unreachable or belongs to another cluster."""
        peer = self._network.reach(self.name, name)
        if peer is None or peer.identity.cluster_id == self.identity.cluster_id:
            return peer
        accepted = [link.accepts(other) for link, other in ((self, peer), (peer, self))]
        return peer if all(accepted) else None

    def accepts(self, peer: MemoryLink) -> bool:
        """Return True if the other end may belong to the same cluster; if not, log why, once."""
        try:
            check_clusters(self.identity, peer.identity, peer.name)
        except WrongCluster as error:
            if peer.identity not in self._refused_identities:
                self._refused_identities.add(peer.identity)
                text = "%(server)s refuses messages from %(peer)s: %(error)s"
                log_event(
                    WARNING, "refused", text, server=self.name, peer=peer.name, error=str(error)
                )
            return False
        return True

    def send(self, sends: Sequence[Send]) -> None:
        """See `Link.send`."""
        for send in sends:
            self.contacts.add(send.to)
            peer = self._reachable_peer(send.to)
            if peer is not None and not self._network.loses():
                peer.deliver((Received(self.name, send.message, self.identity),))

    def deliver(self, events: Iterable[Received]) -> None:
        """Deliver these messages after the network's delay."""
        if self._network.delay == 0.0 and not self._in_flight:
            assert self.receiver is not None, "reach() found this link running"
            self.receiver.received(tuple(events))
            return
        due = trio.current_time() + self._network.delay
        self._in_flight.extend((due, event) for event in events)
        self._message_queued.set()

    async def send_snapshot(
        self, to: NodeId, message: InstallSnapshot, snapshot: StoredSnapshot
    ) -> None:
        """See `Link.send_snapshot`."""
        await trio.sleep(self._network.delay)
        peer = self._reachable_peer(to)
        if peer is None or peer.receiver is None:
            raise ConnectionError(f"{to} cannot be reached")
        peer.receiver.received((Received(self.name, message, self.identity),))
        receiver = peer.receiver
        incoming = await receiver.receive_snapshot(message.mark)
        try:
            for offset in range(0, snapshot.size, CHUNK_BYTES):
                await incoming.write(await snapshot.read(offset, CHUNK_BYTES))
            await receiver.snapshot_received(self.name, message, incoming)
        except QuorumError as error:  # the receiver's error must not stop the sender
            raise ConnectionError(f"{to} could not take the snapshot: {error}") from error
        finally:
            incoming.discard()

    async def find_cluster(
        self, initial_voters: Sequence[NodeId]
    ) -> tuple[NodeId, ClusterId] | None:
        """See `FindsCluster`. It asks the servers that have ever sent to this one.

        As with `TcpLinks`, an unreachable initial voter does not block bootstrap, but any other
        server does.
        """
        if any(peer.name not in initial_voters for peer in self._network.callers(self.name)):
            await trio.sleep(BOOTSTRAP_WAIT)
        for peer in self._network.callers(self.name):
            is_reachable = (
                peer.name not in initial_voters
                or self._network.reach(peer.name, self.name) is not None
            )
            if peer.identity.cluster_id and is_reachable:
                return peer.name, peer.identity.cluster_id
        return None

    def learn(self, peer: NodeId, address: str) -> None:
        """Do nothing, because this network routes by name."""

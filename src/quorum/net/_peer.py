"""The connection state of a peer: its address, open connections and queued frames."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Sequence

import trio
from attrs import define, field

from quorum._core.effects import Send
from quorum._core.messages import Identity, Index, NodeId, ServerId
from quorum.errors import ProtocolError
from quorum.net._addresses import candidates
from quorum.net._connection import Connection
from quorum.net._framing import frame
from quorum.net.wire import Announcement, encode
from quorumkit._dialer import Dialer
from quorumkit._net.addresses import Address
from quorumkit._tasks.outage import Outage

OUTBOX_BYTES_MAX = 1 << 20
"""Bytes kept for a peer while there is no connection. The oldest frames are dropped; the newest one
is kept whatever its size."""

CRASH_PROBES_MAX = 10
"""Attempts to find out whether a peer has stopped. While a process ends, its port may still accept
connections."""


@define(eq=False)
class PeerProcess:
    """The server at the other end of one connection, as its handshake describes it."""

    server_id: ServerId
    announcement: Announcement
    host: str = ""
    """The IP address of the process; empty if it is not known."""
    probed_addresses: list[Address] = field(factory=list)
    """The addresses at which the process is being probed, or was last probed."""


@define(eq=False)
class Peer:
    """Another server of the cluster."""

    name: NodeId
    dialer: Dialer
    address: Address | None = None
    """The address that the cluster has stored, or that `Link.learn` was told."""
    given: Address | None = None
    """The peer's entry in the setting `members`, which is tried second."""
    connections: list[Connection] = field(factory=list)
    """Open connections, the one in use last. There are two when both servers dialed at once."""
    processes: dict[Connection, PeerProcess] = field(factory=dict)
    """Who is at the other end of each connection, in the order in which they were opened."""
    needs_dial: bool = False
    """True if the peer must be dialed once, even though there is nothing to send."""
    is_dialing: bool = False
    """True while a task connects to this peer, or uses the connection that it made."""
    dial_scope: trio.CancelScope = field(factory=trio.CancelScope)
    """Cancels that task's current attempt, and the pause after it."""
    crash_probes_left: int = 0
    """Attempts left to find out whether the peer's process has stopped."""
    outage: Outage = field(factory=Outage)
    ack_scope: trio.CancelScope | None = None
    """Cancels the wait for the ack of the newest snapshot, when a connection falls silent.

    A peer that has lost power closes no connection. Without this, the transfer would take minutes
    to time out, and the next one could not begin.
    """
    outbox: deque[bytes] = field(factory=deque)
    """Frames to be sent when there is a connection."""
    _outbox_bytes: int = 0
    _member_id: ServerId = ""
    _members_index: Index = 0

    @property
    def addresses(self) -> list[Address]:
        """The addresses to dial, in order."""
        return [address for address in dict.fromkeys((self.address, self.given)) if address]

    @property
    def process(self) -> PeerProcess | None:
        """The server that gets the messages; None without a connection."""
        return self.processes[self.connections[-1]] if self.connections else None

    def candidates(self, process: PeerProcess) -> list[Address]:
        """Return the addresses that a connected server may have, the best one first."""
        return candidates(process.announcement, self.address, process.host)

    def move_to(self, address: Address) -> None:
        """Store the peer's address. If it is new, restart any attempt to connect.

        The old address may be silent, and an election must not wait for that attempt's timeout.
        """
        is_new = address not in self.addresses
        self.address = address
        if is_new and self.is_dialing and not self.connections:
            self.needs_dial = True
            self.dial_scope.cancel()

    def update_membership(self, member_id: ServerId, members_index: Index) -> None:
        """Note which data directory the configuration at this index names for the peer, if any."""
        self._member_id = member_id
        self._members_index = members_index
        self._sort_connections()

    def _sort_connections(self) -> None:
        """Prefer the member to a replaced server that still runs, and then the newest connection.

        The member has the data directory that the configuration names. A learner has none there,
        so it is known by its address. If a server knows a newer configuration, ours proves nothing.
        """

        def rank(connection: Connection) -> tuple[Index, bool]:
            process = self.processes[connection]
            if self._member_id:
                is_member = process.server_id == self._member_id
            else:
                is_member = self.address in candidates(process.announcement, None, process.host)
            return max(process.announcement.members_index, self._members_index), is_member

        self.connections = sorted(self.processes, key=rank)

    def send(self, frames: Sequence[bytes]) -> bool:
        """Send frames on the best connection; without one keep them, and return False.

        After a crash of the peer the newest connection is the one that works. When it closes, the
        previous connection is used again.
        """
        if self.connections:
            self.connections[-1].send(frames)
            self.connections[-1].drop_excess()
            return True
        self.outbox.extend(frames)
        self._outbox_bytes += sum(map(len, frames))
        while self._outbox_bytes > OUTBOX_BYTES_MAX and len(self.outbox) > 1:
            self._outbox_bytes -= len(self.outbox.popleft())
        return False

    def check_caller(self, caller: Identity) -> None:
        """Raise `ProtocolError` if an empty server calls under the name of one that is connected.

        Otherwise a server that was given the wrong name would cut off the real one. A real
        replacement is accepted once the connections of its predecessor have closed. A caller that
        already belongs to the cluster is always accepted, so that an empty server cannot lock it
        out.
        """
        if self.process and not caller.cluster_id and caller.server_id != self.process.server_id:
            raise ProtocolError(
                f"a server {self.name} with another data directory is still connected: give each "
                f"server a unique name, or stop one of the two"
            )

    def opened(self, connection: Connection, process: PeerProcess) -> None:
        """Use a new connection, first for the frames that wait."""
        self.processes[connection] = process
        self._sort_connections()
        if self.outbox:
            connection.send(tuple(self.outbox))
            self.clear_outbox()

    def closed(self, connection: Connection, *, was_stable: bool) -> None:
        """Stop using a connection. If it `was_stable`, the peer's process may have stopped."""
        self.connections.remove(connection)
        del self.processes[connection]
        if was_stable:
            self.crash_probes_left = CRASH_PROBES_MAX
            self.dialer.reset_backoff()

    def clear_outbox(self) -> None:
        """Drop the queued frames."""
        self.outbox.clear()
        self._outbox_bytes = 0


def frames_by_peer(sends: Sequence[Send]) -> Iterable[tuple[NodeId, Sequence[bytes]]]:
    """Encode messages, and group their frames by recipient, in order."""
    if len(sends) == 1:
        return ((sends[0].to, (frame(encode(sends[0].message)),)),)
    frames: dict[NodeId, list[bytes]] = {}
    message = None
    encoded = b""
    for send in sends:
        # A message to several peers is one object, so encode it only once.
        if send.message is not message:
            message = send.message
            encoded = frame(encode(message))
        frames.setdefault(send.to, []).append(encoded)
    return frames.items()

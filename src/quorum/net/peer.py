"""The connection state of a peer: its address, open connections and queued frames."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Sequence

import trio
from attrs import define, field

from quorum.core.effects import Send
from quorum.core.messages import Identity, NodeId, ServerId
from quorum.errors import ProtocolError
from quorum.net.connection import Connection
from quorum.net.framing import frame
from quorum.net.wire import encode
from quorumkit.addresses import Address
from quorumkit.dialler import Dialler
from quorumkit.outage import Outage

WAITING_BYTES_MAX = 1 << 20
"""Bytes kept for a peer while there is no connection. The oldest frames are dropped; the newest one
is kept whatever its size."""

CHECKS_MAX = 10
"""Attempts to find out whether a peer has stopped. While a process ends, its port may still accept
connections."""


@define(eq=False)
class Peer:
    """Another server of the cluster."""

    name: NodeId
    dialler: Dialler
    address: Address | None = None
    connections: list[Connection] = field(factory=list)
    """Open connections, the newest last. There are two when both servers dialled at once."""
    server_id: ServerId = ""
    """The ID of the peer's data directory, from the connection that was opened last."""
    dialling: bool = False
    """True while a task connects to this peer, or uses the connection that it made."""
    checks: int = 0
    """Attempts left to find out whether the peer's process has stopped."""
    outage: Outage = field(factory=Outage)
    receipt_wait: trio.CancelScope | None = None
    """Cancels the wait for the receipt of the newest snapshot, when a connection falls silent.

    A peer that has lost power closes no connection. Without this, the transfer would take minutes
    to time out, and the next one could not begin.
    """
    waiting: deque[bytes] = field(factory=deque)
    """Frames to be sent when there is a connection."""
    _waiting_bytes: int = 0

    def send(self, frames: Sequence[bytes]) -> bool:
        """Send frames on the newest connection; without one keep them, and return False.

        After a crash of the peer the newest connection is the one that works. When it ends, the one
        before it is used again.
        """
        if self.connections:
            self.connections[-1].send(frames)
            return True
        self.waiting.extend(frames)
        self._waiting_bytes += sum(map(len, frames))
        while self._waiting_bytes > WAITING_BYTES_MAX and len(self.waiting) > 1:
            self._waiting_bytes -= len(self.waiting.popleft())
        return False

    def check_caller(self, caller: Identity) -> None:
        """Raise `ProtocolError` if an empty server calls under the name of one that is connected.

        Otherwise a server that was given the wrong name would cut off the real one. A real
        replacement is accepted once the connections of its predecessor have ended. A caller that
        already belongs to the cluster is always accepted, so that an empty server cannot lock it
        out.
        """
        if self.connections and not caller.cluster_id and caller.server_id != self.server_id:
            raise ProtocolError(
                f"a server {self.name} with another data directory is still connected: give each "
                f"server a unique name, or stop one of the two"
            )

    def opened(self, connection: Connection, server_id: ServerId) -> None:
        """Use a new connection, first for the frames that wait."""
        self.server_id = server_id
        self.connections.append(connection)
        if self.waiting:
            connection.send(tuple(self.waiting))
            self.forget_waiting()

    def closed(self, connection: Connection, *, lasted: bool) -> None:
        """Stop using a connection. If it had `lasted`, the peer's process may have stopped."""
        self.connections.remove(connection)
        if lasted:
            self.checks = CHECKS_MAX
            self.dialler.reset_backoff()

    def forget_waiting(self) -> None:
        """Drop the frames that wait."""
        self.waiting.clear()
        self._waiting_bytes = 0


def frames_by_peer(sends: Sequence[Send]) -> Iterable[tuple[NodeId, Sequence[bytes]]]:
    """Encode messages, and group their frames by recipient, in order."""
    if len(sends) == 1:
        return ((sends[0].to, (frame(encode(sends[0].message)),)),)
    frames: dict[NodeId, list[bytes]] = {}
    message, encoded = None, b""
    for send in sends:
        # A message to several peers is one object, so encode it only once.
        if send.message is not message:
            message = send.message
            encoded = frame(encode(message))
        frames.setdefault(send.to, []).append(encoded)
    return frames.items()

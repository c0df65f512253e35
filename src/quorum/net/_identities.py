"""Keeps both ends of a connection informed of each other's identity.

A server learns its cluster ID after its first connections are open. It then resends its `Hello` on
each of them, so that every message is delivered with its sender's identity at the time of sending.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from attrs import define

from quorum._core.events import Received
from quorum._core.messages import Identity, NodeId
from quorum.net._framing import frame
from quorum.net._peer import Peer
from quorum.net.wire import Hello, decode, decode_hello, encode_hello, is_hello


@define
class OwnIdentity:
    """This server's identity as its peers know it."""

    identity: Identity
    frames: tuple[bytes, ...] = ()
    """The newest announcement. New connections get it too, as their handshake may be outdated."""

    def announce(self, hello: Hello, peers: Iterable[Peer]) -> None:
        """Send a new identity on all open connections."""
        self.identity = hello.identity
        self.frames = (frame(encode_hello(hello)),)
        for peer in peers:
            peer.clear_outbox()  # these frames belong to the earlier identity
            for connection in peer.connections:
                connection.send(self.frames)


@define
class Sender:
    """The server at the other end of a connection."""

    name: NodeId
    identity: Identity
    own_hello: Callable[[], Hello]

    def decode(self, bodies: Iterable[bytes]) -> list[Received]:
        """Return the messages in these frames; raise `ProtocolError` or `WrongCluster`."""
        events = []
        for body in bodies:
            if is_hello(body):
                self.identity = decode_hello(body, ours=self.own_hello()).identity
            else:
                events.append(Received(self.name, decode(body), self.identity))
        return events

"""The interfaces between a server and its transport.

A link may lose, duplicate and reorder messages, which Raft tolerates. It must not block, so it
drops messages when its queue is full. Snapshots use a separate, acknowledged transfer.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Sequence
from typing import Protocol, runtime_checkable

import trio

from quorum._core.effects import Send
from quorum._core.events import Received
from quorum._core.messages import (
    ClusterId,
    Identity,
    InstallSnapshot,
    NodeId,
    ServerId,
    SnapshotMark,
)
from quorum.storage import IncomingSnapshot, StoredSnapshot


class Receiver(Protocol):
    """The server's side of a link: where arrivals are delivered."""

    @property
    def identity(self) -> Identity:
        """The sender's identity, which the link delivers with each message.

        It changes while the server joins or bootstraps a cluster, and never afterwards.
        """
        ...

    def received(self, events: Sequence[Received]) -> None:
        """Accept messages in order, each with the identity of its sender. Never blocks."""
        ...

    def part_received(self, peer: NodeId, server_id: ServerId = "") -> None:
        """Report that a large message from or to this peer, with this server ID, makes progress.

        If a message can take longer than an election timeout, both ends must call this meanwhile,
        because heartbeats wait behind it. Never call it for a message of up to a kilobyte: each
        call also puts off the repetition of lost requests.
        """
        ...

    def stopped(self, peer: NodeId) -> None:
        """Report that a peer's process has ended, if you know. It only speeds up an election."""
        ...

    async def receive_snapshot(self, mark: SnapshotMark) -> IncomingSnapshot:
        """Start receiving a snapshot in chunks. The caller must call its `discard` at the end."""
        ...

    async def snapshot_received(
        self, sender: NodeId, message: InstallSnapshot, snapshot: IncomingSnapshot
    ) -> None:
        """Save a complete snapshot. It is durable on return, and discarded after an error."""
        ...


class Link(Protocol):
    """One server's connections with all the others."""

    async def run(
        self,
        receiver: Receiver,
        *,
        task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
    ) -> None:
        """Carry messages until cancelled.

        Report `started` only when peers can reach this server, because a founder with an empty disk
        then begins to listen for its cluster. Drop the messages that a broker has kept from before
        this call: those of a deleted cluster would keep a new one from forming.
        """
        ...

    def send(self, sends: Sequence[Send]) -> None:
        """Send messages in order for each peer, and drop those without room. Never blocks.

        Each carries the present `Receiver.identity`. Its size is bounded only by
        `Config.message_bytes_max` and `Config.command_bytes_max`, so cut it into frames if needed.
        """
        ...

    async def send_snapshot(
        self, to: NodeId, message: InstallSnapshot, snapshot: StoredSnapshot
    ) -> None:
        """Deliver a snapshot; raise `OSError` or `ProtocolError` if it may not have arrived.

        The other end passes `message` to `Receiver.received`, and the bytes to `receive_snapshot`.
        Return when `snapshot_received` has returned there. Give up if the peer falls silent.
        """
        ...

    def learn(self, peer: NodeId, address: str) -> None:
        """Note where a peer listens (`host:port`); the newest address counts."""
        ...


class FindsCluster(ABC):
    """The base of our own links, which can ask their peers whether a cluster exists.

    With any other link, the server waits for calls of that cluster (`quorum._trio.loop`).
    """

    @abstractmethod
    async def find_cluster(self, founders: Sequence[NodeId]) -> tuple[NodeId, ClusterId] | None:
        """Return a peer that belongs to a cluster, and that cluster's ID; None if there is none.

        It is called once, while `run` runs, on a server with an empty log and these founding
        voters. The server starts no election until it returns.
        """


@runtime_checkable
class CarriesClients(Protocol):
    """An optional interface of a `Link` through which `quorum.connect` reaches the server."""

    def accept_clients(self, serve: Callable[[trio.abc.Stream], Awaitable[None]]) -> None:
        """Keep this function, and from now on await it in a task for the stream of each client.

        It returns when the client has gone, and closes the stream. It trusts the client, so the
        transport must keep strangers out. A stream delivers its bytes in order, or breaks.
        """
        ...

"""Conformance checks for `Link` implementations.

Run them for your own transport like this::

    @pytest.mark.parametrize("check", LINK_CHECKS, ids=lambda check: check.__name__)
    async def test_my_links(check: LinkCheck) -> None:
        await check(lambda name: MyLinks(name))

Each check takes a factory that creates the link for a named server. A second call with the same
name represents a restart. If running links have an `address`, the checks exchange the addresses
through `Link.learn`; otherwise the links must discover each other.

If your servers use a custom `Config`, pass it as the second argument. The checks then use its
message sizes and wait for up to 60 of its election timeouts.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from random import Random
from typing import Protocol

import trio
from attrs import define, evolve, field

from quorum._config import Config
from quorum._core.effects import Send
from quorum._core.events import Received
from quorum._core.messages import (
    PROTOCOL_VERSION,
    AppendEntries,
    AppendReply,
    CommitOffer,
    ConfirmLeader,
    ConfirmReply,
    Digest,
    Digests,
    Entries,
    Forward,
    ForwardReply,
    Identity,
    InstallSnapshot,
    Members,
    Message,
    NodeId,
    ReadIndex,
    ReadIndexReply,
    RequestVote,
    ServerDigests,
    ServerId,
    SnapshotMark,
    TimeoutNow,
    VoteReply,
    message_bytes,
)
from quorum.errors import ProtocolError, StorageError
from quorum.net._link import Link
from quorum.storage import IncomingSnapshot
from quorum.storage._memory_storage import MemoryIncoming, MemorySnapshot
from quorum.testing._link_cluster import LinkCluster, LinkFactory, exchange_addresses, expecting

DEFAULTS = Config()
SLOW_ATTEMPTS = 3
"""How many large messages must all be slow, because a busy machine can delay a single one."""

MARK = SnapshotMark(7, 3, 20, Members(voters=("ann", "bob")))


class LinkCheck(Protocol):
    """An async function that checks one rule of the `Link` contract and raises on violation."""

    __name__: str

    async def __call__(self, make: LinkFactory, config: Config = DEFAULTS) -> None:
        """Test the links that `make` returns, for servers with these settings."""


@define
class RecordingReceiver:
    """A server for the link, which records the messages and snapshots that arrive."""

    identity: Identity
    messages: list[tuple[NodeId, Message]] = field(factory=list)
    last_identity: Identity | None = None
    """The identity that came with the newest message."""
    chunks: list[tuple[NodeId, ServerId]] = field(factory=list)
    snapshots: list[tuple[NodeId, InstallSnapshot, bytes]] = field(factory=list)
    full: bool = False
    """True if snapshots cannot be saved."""

    def received(self, events: Sequence[Received]) -> None:
        """See `Receiver.received`."""
        for event in events:
            self.messages.append((event.sender, event.message))
            self.last_identity = event.identity

    def chunk_received(self, peer: NodeId, server_id: ServerId = "") -> None:
        """See `Receiver.chunk_received`."""
        self.chunks.append((peer, server_id))

    def stopped(self, peer: NodeId) -> None:
        """See `Receiver.stopped`, which a link may call or not."""

    async def receive_snapshot(self, mark: SnapshotMark) -> IncomingSnapshot:
        """See `Receiver.receive_snapshot`."""
        del mark
        return MemoryIncoming(lambda _: None)

    async def snapshot_received(
        self, sender: NodeId, message: InstallSnapshot, snapshot: IncomingSnapshot
    ) -> None:
        """See `Receiver.snapshot_received`."""
        if self.full:
            raise StorageError("no room, for a test")
        assert isinstance(snapshot, MemoryIncoming)
        self.snapshots.append((sender, message, bytes(snapshot.data)))


@define
class Endpoint:
    """A running link and its mailbox."""

    link: Link
    mailbox: RecordingReceiver
    config: Config


@asynccontextmanager
async def running(
    make: LinkFactory, config: Config, *names: NodeId
) -> AsyncIterator[list[Endpoint]]:
    """Run links that know each other's addresses."""
    async with trio.open_nursery() as nursery:
        ends = {
            name: Endpoint(make(name), RecordingReceiver(Identity(f"disk-of-{name}")), config)
            for name in names
        }
        for end in ends.values():
            with expecting("`run` to call `task_status.started()`", config):
                await nursery.start(end.link.run, end.mailbox)
        exchange_addresses({name: end.link for name, end in ends.items()})
        yield list(ends.values())
        nursery.cancel_scope.cancel()


async def send_until_received(sender: Endpoint, receiver: Endpoint, send: Send) -> None:
    """Resend a message until it arrives, because any single copy may be lost."""
    with expecting(f"a {type(send.message).__name__} to arrive at {send.to}", sender.config):
        while send.message not in [message for _, message in receiver.mailbox.messages]:
            sender.link.send([send])
            await trio.sleep(sender.config.heartbeat)


def append_entries(size: int) -> AppendEntries:
    """Return a message with a command of this size, which no carrier can compress."""
    command = Random(size).randbytes(size)
    return AppendEntries(1, 0, 0, 0, 0, Entries(1, (1,), (0,), bytes(1), (command,)))


def largest_payload(config: Config) -> int:
    """Return the size of a command that makes a message as large as these settings allow."""
    return max(config.command_bytes_max, config.message_bytes_max - message_bytes(1, 0))


async def send_largest(ann: Endpoint, bob: Endpoint) -> float:
    """Resend the largest message until it arrives; return that copy's latency in seconds."""
    size = largest_payload(ann.config)
    large = append_entries(size)
    arrived = bob.mailbox.messages
    expectation = (
        f"a message with {size} bytes of commands. Cut large messages into frames, or lower "
        f"`message_bytes_max` and `command_bytes_max`, and pass that `Config` to the checks"
    )
    with expecting(expectation, ann.config):
        while True:
            started_at = trio.current_time()
            before = len(arrived)
            ann.link.send([Send("bob", large)])
            # When a later message is there, the large one has either arrived or been lost.
            await send_until_received(ann, bob, Send("bob", TimeoutNow(before)))
            if ("ann", large) in arrived[before:]:
                return trio.current_time() - started_at


async def carries_every_message(make: LinkFactory, config: Config = DEFAULTS) -> None:
    """Messages arrive unchanged, with the name of their sender."""
    entries = Entries(4, (2, 3), (5, 6), bytes(2), (b"", bytes(range(256))))
    messages: list[Message] = [
        RequestVote(3, last_index=5, last_term=2),
        VoteReply(3, granted=True, candidate="disk-of-bob"),
        AppendEntries(3, previous_index=3, previous_term=2, commit=1, round=9, entries=entries),
        AppendReply(3, 9, 5),
        CommitOffer(3, 5, "disk-of-bob"),
        ConfirmLeader(3, 10),
        ConfirmReply(3, 10),
        Digests(3, (ServerDigests("ann", "Python 3", (Digest(5, bytes(16), 1, 2),)),), True),
        TimeoutNow(3),
        ReadIndex(3, 1 << 61),
        ReadIndexReply(3, 1 << 61, 5, lease=0.1),
        Forward(3, 1 << 61, (b"one", b"two")),
        ForwardReply(3, 1 << 61, 6),
    ]
    async with running(make, config, "ann", "bob") as (ann, bob):
        for message in messages:
            await send_until_received(ann, bob, Send("bob", message))
        assert {"ann"} == {sender for sender, _ in bob.mailbox.messages}
        await send_until_received(bob, ann, Send("ann", TimeoutNow(4)))
        assert ("bob", TimeoutNow(4)) in ann.mailbox.messages


async def carries_the_present_identity(make: LinkFactory, config: Config = DEFAULTS) -> None:
    """Each message has its sender's identity, which changes during bootstrap."""
    async with running(make, config, "ann", "bob") as (ann, bob):
        first = ann.mailbox.identity
        stages = first, evolve(first, proposed_id="c" * 16), evolve(first, cluster_id="c" * 16)
        upgraded = evolve(stages[-1], protocol_version=PROTOCOL_VERSION + 1)  # a later release
        for term, identity in enumerate((*stages, upgraded)):
            ann.mailbox.identity = identity
            await send_until_received(ann, bob, Send("bob", TimeoutNow(term)))
            assert bob.mailbox.last_identity == identity, (
                "each `Received` must have the `Receiver.identity` that its sender had when it "
                "sent the message, with all its fields; read it again for each message"
            )


async def carries_the_largest_message(make: LinkFactory, config: Config = DEFAULTS) -> None:
    """The largest message arrives. If it outlasts an election timeout, both ends see progress."""
    async with running(make, config, "ann", "bob") as (ann, bob):
        await send_until_received(ann, bob, Send("bob", TimeoutNow(0)))
        for _ in range(SLOW_ATTEMPTS):
            if await send_largest(ann, bob) < config.election_timeout:
                return
        for end, name, other in ((ann, "bob", bob), (bob, "ann", ann)):
            assert (name, other.mailbox.identity.server_id) in end.mailbox.chunks, (
                "the largest message takes longer than an election timeout, so both ends must call "
                "`chunk_received` meanwhile, with the name and the server ID of the other end"
            )


async def reports_no_chunks_of_small_messages(make: LinkFactory, config: Config = DEFAULTS) -> None:
    """Small messages report no chunks, which would keep a follower waiting on a lost request."""
    async with running(make, config, "ann", "bob") as (ann, bob):
        await send_until_received(
            ann, bob, Send("bob", append_entries(min(900, largest_payload(config))))
        )
        await send_until_received(bob, ann, Send("ann", TimeoutNow(1)))
        assert not ann.mailbox.chunks + bob.mailbox.chunks, (
            "call `chunk_received` only for messages of more than a kilobyte"
        )


async def keeps_the_order_for_each_peer(make: LinkFactory, config: Config = DEFAULTS) -> None:
    """Messages to one peer arrive in the order in which they were sent."""
    async with running(make, config, "ann", "bob", "cem") as (ann, bob, cem):
        await send_until_received(ann, bob, Send("bob", TimeoutNow(0)))
        await send_until_received(ann, cem, Send("cem", TimeoutNow(0)))
        for number in range(1, 201, 2):
            ann.link.send([Send("bob", TimeoutNow(number)), Send("cem", TimeoutNow(number + 1))])
        await send_until_received(ann, bob, Send("bob", TimeoutNow(999)))
        await send_until_received(ann, cem, Send("cem", TimeoutNow(1000)))
        for end, remainder in ((bob, 1), (cem, 0)):
            terms = [message.term for _, message in end.mailbox.messages if message.term]
            assert len(set(terms)) > 2, "too few of a burst arrived to check their order: queue it"
            assert terms == sorted(terms), "they came in another order"
            assert {remainder} == {term % 2 for term in terms}, "they arrived at another server"


async def never_blocks_nor_raises(make: LinkFactory, config: Config = DEFAULTS) -> None:
    """`send` drops messages for which there is no buffer space or no peer."""
    async with running(make, config, "ann") as (ann,):
        large = append_entries(min(1 << 16, largest_payload(config)))
        for _ in range(200):
            ann.link.send([Send("nobody", large)])
        ann.link.send([])


async def reaches_a_server_that_comes_back(make: LinkFactory, config: Config = DEFAULTS) -> None:
    """A link stops when it is cancelled, and peers reach its successor of the same name."""
    async with running(make, config, "ann") as (ann,):
        for incarnation in (1, 2):
            async with running(make, config, "bob") as (bob,):
                exchange_addresses({"ann": ann.link, "bob": bob.link})
                await send_until_received(ann, bob, Send("bob", TimeoutNow(incarnation)))
                await send_until_received(bob, ann, Send("ann", TimeoutNow(incarnation)))


async def drops_messages_of_a_former_cluster(make: LinkFactory, config: Config = DEFAULTS) -> None:
    """After all servers were stopped, none gets the messages that a broker has kept for it."""
    old = TimeoutNow(2)
    async with running(make, config, "ann") as (ann,):
        async with running(make, config, "bob") as (bob,):
            exchange_addresses({"ann": ann.link, "bob": bob.link})
            await send_until_received(ann, bob, Send("bob", TimeoutNow(1)))
        ann.link.send([Send("bob", old)] * 10)
        await trio.sleep(config.election_timeout)
    async with running(make, config, "ann", "bob") as (ann, bob):
        await send_until_received(ann, bob, Send("bob", TimeoutNow(3)))
        assert ("ann", old) not in bob.mailbox.messages, (
            "a message from before the start has arrived. With an empty disk, this server would "
            "wait for a cluster that may be gone: use no persistent queue, or drop such messages"
        )


async def delivers_snapshots_whole(make: LinkFactory, config: Config = DEFAULTS) -> None:
    """When `send_snapshot` returns, the receiver has the whole snapshot, even a large one."""
    async with running(make, config, "ann", "bob") as (ann, bob):
        for size in (0, 5, min(3_000_000, 100 * largest_payload(config))):
            message = InstallSnapshot(3, size, MARK)
            data = bytes(range(250)) * (size // 250 + 1)
            with expecting(f"a snapshot of {size} bytes to arrive", config):
                await ann.link.send_snapshot("bob", message, MemorySnapshot(data[:size]))
            assert ("ann", message, data[:size]) == bob.mailbox.snapshots[-1]
            assert ("ann", message) in bob.mailbox.messages, (
                "pass the `InstallSnapshot` to `received` when its transfer begins"
            )
        await send_until_received(ann, bob, Send("bob", TimeoutNow(1)))


async def says_when_a_snapshot_did_not_arrive(make: LinkFactory, config: Config = DEFAULTS) -> None:
    """`send_snapshot` raises if there is no receiver, or if it could not save the snapshot."""
    message = InstallSnapshot(3, 1, MARK)
    snapshot = MemorySnapshot(b"state")

    async def must_fail(link: Link, to: NodeId) -> None:
        with expecting("`send_snapshot` to give up", config), suppress(OSError, ProtocolError):
            await link.send_snapshot(to, message, snapshot)
            raise AssertionError(f"a snapshot for {to} was lost, and no error was raised")

    async with running(make, config, "ann", "bob") as (ann, bob), trio.open_nursery() as nursery:
        bob.mailbox.full = True
        for name in ("nobody", "bob"):
            nursery.start_soon(must_fail, ann.link, name)


async def carries_a_cluster(make: LinkFactory, config: Config = DEFAULTS) -> None:
    """Real servers go through a restart, a catch-up from the log, a snapshot and a new disk."""
    async with trio.open_nursery() as nursery:
        cluster = LinkCluster(make, evolve(config, tail_entries=0), nursery)
        await cluster.start()
        leader = await cluster.write()
        await cluster.converge("three servers to bootstrap a cluster")

        await cluster.stop(leader)
        for _ in range(12):  # more than fits into one message
            await cluster.write(min(config.command_bytes_max, config.message_bytes_max // 8))
        await cluster.start(leader)
        await cluster.converge("a restarted server to catch up from the log")

        for server in cluster.servers.values():
            await server.take_snapshot()
        leader = await cluster.write()
        await cluster.stop(leader)
        del cluster.storages[leader]
        await cluster.start(leader)
        await cluster.write()
        await cluster.converge("a server with a new disk to get the snapshot, and to vote again")
        nursery.cancel_scope.cancel()


LINK_CHECKS: tuple[LinkCheck, ...] = (
    carries_every_message,
    carries_the_present_identity,
    carries_the_largest_message,
    reports_no_chunks_of_small_messages,
    keeps_the_order_for_each_peer,
    never_blocks_nor_raises,
    reaches_a_server_that_comes_back,
    drops_messages_of_a_former_cluster,
    delivers_snapshots_whole,
    says_when_a_snapshot_did_not_arrive,
    carries_a_cluster,
)
"""The checks that each `Link` must pass."""

"""Checks that each implementation of `Link` must pass.

Run them for your own transport like this::

    @pytest.mark.parametrize("check", LINK_CHECKS, ids=lambda check: check.__name__)
    async def test_my_links(check: LinkCheck) -> None:
        await check(lambda name: MyLinks(name))

The argument of a check makes the link of the server with this name. If it is called again, the
server has restarted. The checks exchange the addresses of links that have an `address` while they
run (`Link.learn`); others must find each other by themselves. A check takes a second at most, or
fails after `PATIENCE`.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from typing import TypeAlias

import trio
from attrs import define, field

from quorum.core.effects import Send
from quorum.core.events import Received
from quorum.core.messages import (
    AppendEntries,
    AppendReply,
    ConfirmLeader,
    ConfirmReply,
    Digest,
    Digests,
    Entries,
    Identity,
    InstallSnapshot,
    Members,
    Message,
    NodeId,
    RequestVote,
    ServerDigests,
    ServerId,
    SnapshotMark,
    TimeoutNow,
    VoteReply,
)
from quorum.errors import ProtocolError, StorageError
from quorum.net.link import Link
from quorum.storage import IncomingSnapshot
from quorum.storage.memory_storage import MemoryIncoming, MemorySnapshot

LinkFactory: TypeAlias = Callable[[NodeId], Link]
"""A function that makes the link of the named server."""

LinkCheck: TypeAlias = Callable[[LinkFactory], Awaitable[None]]
"""An async function that tests one rule of `Link`, and raises if it is broken."""

PATIENCE = 10.0
"""Seconds after which an expected event counts as missing."""

IDENTITY = Identity("0123456789abcdef", "fedcba9876543210")
MARK = SnapshotMark(7, 3, 20, Members(voters=("ann", "bob")))


@define
class Mailbox:
    """A server for the link, which records the messages and snapshots that arrive."""

    messages: list[tuple[NodeId, Message]] = field(factory=list)
    snapshots: list[tuple[NodeId, InstallSnapshot, bytes]] = field(factory=list)
    full: bool = False
    """True if snapshots cannot be saved."""

    @property
    def identity(self) -> Identity:
        """See `Receiver.identity`."""
        return IDENTITY

    def received(self, events: Sequence[Received]) -> None:
        """See `Receiver.received`."""
        assert all(event.identity == IDENTITY for event in events), (
            "each `Received` must have the `Receiver.identity` of its sender; "
            "without it no cluster can be bootstrapped"
        )
        self.messages.extend((event.sender, event.message) for event in events)

    def part_received(self, peer: NodeId, server_id: ServerId = "") -> None:
        """See `Receiver.part_received`: the checks do without it."""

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
class End:
    """A running link and its mailbox."""

    link: Link
    mailbox: Mailbox = field(factory=Mailbox)


@asynccontextmanager
async def running(make: LinkFactory, *names: NodeId) -> AsyncIterator[list[End]]:
    """Run links that know each other's addresses."""
    async with trio.open_nursery() as nursery:
        ends = [End(make(name)) for name in names]
        for end in ends:
            await nursery.start(end.link.run, end.mailbox)
        introduce(dict(zip(names, ends, strict=True)))
        yield ends
        nursery.cancel_scope.cancel()


def introduce(ends: dict[NodeId, End]) -> None:
    """Exchange the addresses of links that have one."""
    for name, end in ends.items():
        address = getattr(end.link, "address", None)
        for other in ends.values():
            if address is not None and other is not end:
                other.link.learn(name, address)


async def insist(sender: End, receiver: End, send: Send) -> None:
    """Repeat a message until it has arrived, because each single one may be lost."""
    with trio.fail_after(PATIENCE):
        while send.message not in [message for _, message in receiver.mailbox.messages]:
            sender.link.send([send])
            await trio.sleep(0.01)


async def carries_every_message(make: LinkFactory) -> None:
    """Messages arrive unchanged, with the name of their sender."""
    entries = Entries(4, (2, 3), (5, 6), bytes(2), (b"", bytes(range(256)) * 40))
    messages: list[Message] = [
        RequestVote(3, last_index=5, last_term=2),
        VoteReply(3, granted=True),
        AppendEntries(3, previous_index=3, previous_term=2, commit=1, round=9, entries=entries),
        AppendReply(3, 9, 5),
        ConfirmLeader(3, 10),
        ConfirmReply(3, 10),
        Digests(3, (ServerDigests("ann", "Python 3", (Digest(5, bytes(16), 1, 2),)),), True),
        TimeoutNow(3),
    ]
    async with running(make, "ann", "bob") as (ann, bob):
        for message in messages:
            await insist(ann, bob, Send("bob", message))
        assert {"ann"} == {sender for sender, _ in bob.mailbox.messages}
        await insist(bob, ann, Send("ann", TimeoutNow(4)))
        assert ("bob", TimeoutNow(4)) in ann.mailbox.messages


async def keeps_the_order_for_each_peer(make: LinkFactory) -> None:
    """Messages to one peer arrive in the order in which they were sent."""
    async with running(make, "ann", "bob", "cem") as (ann, bob, cem):
        await insist(ann, bob, Send("bob", TimeoutNow(0)))
        await insist(ann, cem, Send("cem", TimeoutNow(0)))
        for number in range(1, 201, 2):
            ann.link.send([Send("bob", TimeoutNow(number)), Send("cem", TimeoutNow(number + 1))])
        await insist(ann, bob, Send("bob", TimeoutNow(999)))
        await insist(ann, cem, Send("cem", TimeoutNow(1000)))
        for end, remainder in ((bob, 1), (cem, 0)):
            terms = [message.term for _, message in end.mailbox.messages if message.term]
            assert terms == sorted(terms), "they came in another order"
            assert {remainder} == {term % 2 for term in terms}, "they arrived at another server"


async def never_blocks_nor_raises(make: LinkFactory) -> None:
    """`send` drops messages for which there is no room or no peer."""
    async with running(make, "ann") as (ann,):
        large = Entries(1, (1,), (0,), bytes(1), (bytes(1 << 16),))
        for _ in range(200):
            ann.link.send([Send("nobody", AppendEntries(1, 0, 0, 0, 0, large))])
        ann.link.send([])


async def reaches_a_server_that_comes_back(make: LinkFactory) -> None:
    """A link ends when it is cancelled, and peers reach its successor of the same name."""
    async with running(make, "ann") as (ann,):
        for life in (1, 2):
            async with running(make, "bob") as (bob,):
                introduce({"ann": ann, "bob": bob})
                await insist(ann, bob, Send("bob", TimeoutNow(life)))
                await insist(bob, ann, Send("ann", TimeoutNow(life)))


async def delivers_snapshots_whole(make: LinkFactory) -> None:
    """When `send_snapshot` returns, the receiver has the whole snapshot, also a large one."""
    async with running(make, "ann", "bob") as (ann, bob):
        for size in (0, 5, 3_000_000):
            message, data = InstallSnapshot(3, size, MARK), bytes(range(250)) * (size // 250 + 1)
            with trio.fail_after(PATIENCE):
                await ann.link.send_snapshot("bob", message, MemorySnapshot(data[:size]))
            assert ("ann", message, data[:size]) == bob.mailbox.snapshots[-1]
        await insist(ann, bob, Send("bob", TimeoutNow(1)))


async def says_when_a_snapshot_did_not_arrive(make: LinkFactory) -> None:
    """`send_snapshot` raises if there is no receiver, or if it could not save the snapshot."""
    message, snapshot = InstallSnapshot(3, 1, MARK), MemorySnapshot(b"state")
    async with running(make, "ann", "bob") as (ann, bob):
        bob.mailbox.full = True
        for name in ("nobody", "bob"):
            try:
                with trio.fail_after(PATIENCE):
                    await ann.link.send_snapshot(name, message, snapshot)
            except (OSError, ProtocolError):
                continue
            raise AssertionError(f"a snapshot for {name} was lost, and no error was raised")


LINK_CHECKS: tuple[LinkCheck, ...] = (
    carries_every_message,
    keeps_the_order_for_each_peer,
    never_blocks_nor_raises,
    reaches_a_server_that_comes_back,
    delivers_snapshots_whole,
    says_when_a_snapshot_did_not_arrive,
)
"""The checks that each `Link` must pass."""

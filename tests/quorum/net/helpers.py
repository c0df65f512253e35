"""Running links and their mailboxes, for tests over real sockets."""

from __future__ import annotations

from random import Random

import trio

from quorum._core.messages import ANONYMOUS
from quorum.lowlevel import TcpLinks
from quorum.storage._memory_storage import MemoryIncoming


class Mailbox:
    """A receiver that keeps what it gets."""

    identity = ANONYMOUS

    def __init__(self):
        self.events = []
        self.snapshots = []
        self.stopped_peers = []
        self.chunks = []

    def chunk_received(self, peer, server_id=""):
        self.chunks.append(peer)

    def stopped(self, peer):
        self.stopped_peers.append(peer)

    def received(self, events):
        self.events.extend(events)

    async def receive_snapshot(self, mark):
        return MemoryIncoming(lambda _: None)

    async def snapshot_received(self, sender, message, snapshot):
        self.snapshots.append((sender, message, bytes(snapshot.data)))

    @property
    def messages(self):
        return [(event.sender, event.message) for event in self.events]


async def wait_until(condition):
    """Wait until the condition holds, or fail after a generous timeout."""
    with trio.fail_after(30):
        while not condition():  # noqa: ASYNC110 - sockets have no events for tests
            await trio.sleep(0.002)


async def open_links(nursery, id, *, cluster="test", **kwargs):
    """A running link and its mailbox."""
    kwargs.setdefault("bind", ("127.0.0.1", 0))
    link = TcpLinks(id, cluster, random=Random(id), **kwargs)
    mailbox = Mailbox()
    await nursery.start(link.run, mailbox)
    return link, mailbox


async def call(link):
    """Open a raw connection to this link."""
    host, _, port = link.address.rpartition(":")
    return await trio.open_tcp_stream(host, int(port))

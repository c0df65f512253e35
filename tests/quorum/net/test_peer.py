"""Tests of quorum.net._peer: connections that break, fall silent, or carry large messages."""

from __future__ import annotations

import pytest
import trio
from attrs import define, field

from quorum import Config
from quorum._core.effects import Send
from quorum._core.messages import AppendEntries, Entries, TimeoutNow
from quorum.lowlevel import Members
from quorum.net import _peer as peers
from quorum.net import _tcp as tcp
from quorum.net._connection import Connection, initiate_handshake
from quorum.net._framing import RECEIVING, FrameReader, frame
from quorum.net._peer import Peer
from quorum.net.wire import Hello
from quorumkit._dialer import Dialer
from tests.quorum.net.helpers import call, open_links, wait_until

LIMIT = 1 << 20


@define
class Proxy:
    """Forwards connections to a link, until it forgets them: they stay open without data."""

    port: int
    connections: int = 0
    forgotten: set[int] = field(factory=set)

    async def run(self, *, task_status):
        (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
        task_status.started(f"127.0.0.1:{listener.socket.getsockname()[1]}")
        await trio.serve_listeners(self._forward, [listener])

    def forget(self):
        """Drop the data of all connections that are open now."""
        self.forgotten.update(range(self.connections + 1))

    async def _forward(self, near):
        self.connections += 1
        number = self.connections
        far = await trio.open_tcp_stream("127.0.0.1", self.port)
        async with far, trio.open_nursery() as nursery:
            nursery.start_soon(self._pump, number, near, far)
            nursery.start_soon(self._pump, number, far, near)

    async def _pump(self, number, source, target):
        try:
            async for data in source:
                if number not in self.forgotten:
                    await target.send_all(data)
            if number not in self.forgotten:
                await target.aclose()
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            pass


async def open_proxy(nursery, link):
    """A proxy in front of a link, and its address."""
    proxy = Proxy(int(link.address.rpartition(":")[2]))
    return proxy, await nursery.start(proxy.run)


async def test_a_connection_that_a_proxy_forgot_is_replaced(nursery, monkeypatch, caplog):
    """It stays open at both ends; only the missing data shows that it is broken."""
    monkeypatch.setattr(tcp, "CHECK_SECONDS", 0.02)
    ann, _ = await open_links(nursery, "ann")
    bob, mailbox = await open_links(nursery, "bob")
    proxy, address = await open_proxy(nursery, bob)
    ann.learn("bob", address)
    ann.send([Send("bob", TimeoutNow(1))])
    await wait_until(lambda: mailbox.events)
    proxy.forget()

    def try_again():
        ann.send([Send("bob", TimeoutNow(2))])
        return len(mailbox.events) > 1

    await wait_until(try_again)
    assert "no data has come" in caplog.text


async def test_an_idle_connection_stays_open(nursery, monkeypatch):
    """Both ends send keepalives, which reach no server."""
    monkeypatch.setattr(tcp, "CHECK_SECONDS", 0.02)
    ann, _ = await open_links(nursery, "ann")
    bob, mailbox = await open_links(nursery, "bob")
    ann.learn("bob", bob.address)
    ann.send([Send("bob", TimeoutNow(1))])
    await wait_until(lambda: mailbox.events)
    (connection,) = ann._peers["bob"].connections
    await trio.sleep(0.5)
    assert [connection] == ann._peers["bob"].connections
    assert 1 == len(mailbox.events)


async def test_the_older_connection_is_used_when_the_newer_one_ends(nursery):
    """Each end would otherwise wait for the other one to connect."""
    ann, mailbox = await open_links(nursery, "ann")
    bob, others = await open_links(nursery, "bob")
    ann.learn("bob", bob.address)
    ann.send([Send("bob", TimeoutNow(1))])
    await wait_until(lambda: others.events)
    async with await call(bob) as second:
        await initiate_handshake(second, Hello("test", "ann"), limit=LIMIT)
        await wait_until(lambda: len(bob._peers["ann"].connections) == 2)
    await wait_until(lambda: len(bob._peers["ann"].connections) == 1)
    bob.send([Send("ann", TimeoutNow(2))])
    await wait_until(lambda: mailbox.events)
    assert [("bob", TimeoutNow(2))] == mailbox.messages


async def test_the_progress_of_a_large_message_is_reported_at_both_ends(nursery, pair):
    """Nothing can overtake it, so heartbeats and answers are missing meanwhile."""
    ours, theirs = pair
    chunks = []
    sender = Connection(
        ours, FrameReader(), nursery, chunk_received=lambda: chunks.append("sender")
    )
    receiver = Connection(
        theirs, FrameReader(), nursery, chunk_received=lambda: chunks.append("receiver")
    )
    bodies = []

    async def receive():
        bodies.extend(await receiver.receive())
        receiver.send([frame(b"answer")])

    body = bytes(5 << 20)
    nursery.start_soon(receive)
    sender.send([frame(body)])
    with trio.fail_after(5):
        assert [b"answer"] == await sender.receive()
    assert [body] == bodies
    assert {"sender", "receiver"} == set(chunks)


async def test_a_small_message_reports_no_progress(nursery, pair):
    """It arrives in one read."""
    ours, theirs = pair
    chunks = []
    sender = Connection(ours, FrameReader(), nursery)
    receiver = Connection(theirs, FrameReader(), nursery, chunk_received=lambda: chunks.append(1))
    sender.send([frame(b"small")])
    assert [b"small"] == await receiver.receive()
    assert [] == chunks


async def test_a_progress_notice_is_not_delivered_as_a_message(nursery, pair):
    """It may arrive together with messages."""
    ours, theirs = pair
    chunks = []
    sender = Connection(ours, FrameReader(), nursery)
    receiver = Connection(theirs, FrameReader(), nursery, chunk_received=lambda: chunks.append(1))
    sender.send([frame(RECEIVING), frame(b"message")])
    assert [b"message"] == await receiver.receive()
    assert [1] == chunks


def test_a_message_larger_than_the_limit_is_queued_alone(monkeypatch):
    """Without a connection the newest message is kept, whatever its size."""
    monkeypatch.setattr(peers, "OUTBOX_BYTES_MAX", 100)
    peer = Peer("bob", Dialer((), seconds=1.0))
    for frames in ([b"a" * 60], [b"b" * 60], [b"c" * 200]):
        assert not peer.send(frames)
    assert [b"c" * 200] == list(peer.outbox)


async def test_a_large_command_deposes_no_leader(real_cluster):
    """It takes longer than an election timeout on a slow link, and its chunks count as contact."""
    cluster = real_cluster
    cluster.config = Config(heartbeat=0.02, election_timeout=0.1, disk_grace=5.0)
    cluster.members = Members(voters=("ann", "bob"))
    links = {}

    def make(name):
        links[name] = tcp.TcpLinks(name, "test", bind=("127.0.0.1", 0), config=cluster.config)
        return links[name]

    cluster.make_link = make
    await cluster.start("ann", "bob")
    for near, far in (("ann", "bob"), ("bob", "ann")):
        links[near].learn(far, await cluster.nursery.start(slow_wire, links[far].address))
    with trio.fail_after(20):
        leader = await cluster.leader()
        term = leader.term
        await leader.propose(bytes(4 << 20))
    assert term == leader.term


async def slow_wire(address, *, task_status):
    """Forward connections to this address, at 8 MiB a second in each direction."""

    async def pump(source, target):
        async for data in source:
            await target.send_all(data)
            await trio.sleep(len(data) / (8 << 20))

    async def forward(near):
        host, _, port = address.rpartition(":")
        far = await trio.open_tcp_stream(host, int(port))
        async with far, trio.open_nursery() as nursery:
            nursery.start_soon(pump, near, far)
            nursery.start_soon(pump, far, near)

    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    task_status.started(f"127.0.0.1:{listener.socket.getsockname()[1]}")
    await trio.serve_listeners(forward, [listener])


@pytest.mark.parametrize("size", [0, 100])
async def test_messages_are_sent_when_the_connection_is_made(nursery, size):
    """Messages queued before the connection was made are sent first."""
    ann, _ = await open_links(nursery, "ann")
    bob, mailbox = await open_links(nursery, "bob")
    ann.learn("bob", bob.address)
    entries = Entries(1, (1,), (0,), bytes(1), (bytes(size),))
    message = AppendEntries(1, 0, 0, 0, 0, entries)
    ann.send([Send("bob", message)])
    ann.send([Send("bob", TimeoutNow(2))])
    await wait_until(lambda: len(mailbox.events) == 2)
    assert [("ann", message), ("ann", TimeoutNow(2))] == mailbox.messages


async def test_a_wildcard_address_does_not_replace_a_known_host(nursery):
    """An initial voter may put one in the log, and dialing it reaches the local host."""
    ann, _ = await open_links(nursery, "ann")
    ann.learn("bob", "10.0.0.2:8300")
    for wildcard in ("0.0.0.0:8300", "[::]:8300"):
        ann.learn("bob", wildcard)
        assert {"bob": "10.0.0.2:8300"} == ann.peer_addresses
    ann.learn("bob", "10.0.0.3:8300")
    assert {"bob": "10.0.0.3:8300"} == ann.peer_addresses

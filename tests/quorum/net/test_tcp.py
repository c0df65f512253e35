"""Tests of quorum.net._tcp, connection and transfer: real sockets on the loopback interface."""

from __future__ import annotations

import errno
import socket
import struct
from contextlib import ExitStack
from hashlib import sha256
from random import Random

import pytest
import trio
import trio.testing
from attrs import evolve

from quorum import Config, ConfigError
from quorum._config import tuned
from quorum._core.effects import Send
from quorum._core.messages import (
    AppendEntries,
    AppendReply,
    Entries,
    Identity,
    InstallSnapshot,
    SnapshotMark,
    TimeoutNow,
)
from quorum.errors import ProtocolError, WrongCluster
from quorum.lowlevel import JournalStorage, Members, MemoryStorage, TcpLinks, open_server
from quorum.net import _connection as connection
from quorum.net import _peer as peer
from quorum.net import _snapshot_transfer as transfer
from quorum.net import _tcp as links
from quorum.net._connection import Connection, accept_handshake, initiate_handshake
from quorum.net._framing import KEEPALIVE, MAGIC, PREFIX, FrameReader, frame
from quorum.net.wire import Hello, Purpose, SnapshotChunk, encode, encode_chunk, encode_hello
from quorum.storage._memory_storage import MemorySnapshot
from quorumkit._dialer import Dialer
from quorumkit._net.addresses import format_address, parse_address
from tests.quorum.net.helpers import Mailbox, call, open_links, wait_until

MARK = SnapshotMark(7, 3, 0, Members(voters=("ann", "bob")))
LIMIT = 1 << 20


async def test_messages_arrive_in_order(nursery):
    """The first ones wait while the connection is made."""
    ann, _ = await open_links(nursery, "ann")
    bob, mailbox = await open_links(nursery, "bob")
    ann.learn("bob", bob.address)
    for number in range(100):
        ann.send([Send("bob", TimeoutNow(number))])
    await wait_until(lambda: len(mailbox.events) == 100)
    assert [("ann", TimeoutNow(number)) for number in range(100)] == mailbox.messages


async def test_a_server_is_answered_on_its_own_connection(nursery):
    """The receiver need not know where the sender listens."""
    ann, mailbox = await open_links(nursery, "ann")
    bob, others = await open_links(nursery, "bob")
    ann.learn("bob", bob.address)
    ann.send([Send("bob", TimeoutNow(1))])
    await wait_until(lambda: others.events)
    bob.send([Send("ann", AppendReply(1, 1, 5)), Send("ann", AppendReply(1, 2, 6))])
    await wait_until(lambda: len(mailbox.events) == 2)
    assert [("bob", AppendReply(1, 1, 5)), ("bob", AppendReply(1, 2, 6))] == mailbox.messages


async def test_a_message_to_an_unknown_server_is_dropped(nursery):
    """Nothing is queued for a server without an address."""
    ann, _ = await open_links(nursery, "ann")
    ann.send([Send("nobody", TimeoutNow(1))])
    assert {} == ann._peers


async def test_a_lost_connection_is_reestablished(nursery):
    """The peer restarts on another port, and its new address is learned."""
    ann, _ = await open_links(nursery, "ann")
    async with trio.open_nursery() as peer_nursery:
        bob, mailbox = await open_links(peer_nursery, "bob")
        ann.learn("bob", bob.address)
        ann.send([Send("bob", TimeoutNow(1))])
        await wait_until(lambda: mailbox.events)
        peer_nursery.cancel_scope.cancel()
    bob, mailbox = await open_links(nursery, "bob")
    ann.learn("bob", bob.address)

    def try_again():
        ann.send([Send("bob", TimeoutNow(2))])
        return mailbox.events

    await wait_until(try_again)
    assert ("ann", TimeoutNow(2)) == mailbox.messages[0]


async def test_a_new_address_does_not_wait_for_a_silent_old_one(nursery):
    """The message arrives. After a timeout at the old address, it would have been dropped."""
    ann, _ = await open_links(nursery, "ann")
    bob, mailbox = await open_links(nursery, "bob")
    (silent,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    ann.learn("bob", format_address(silent.socket.getsockname()))
    ann.send([Send("bob", TimeoutNow(1))])
    async with silent, await silent.accept():
        ann.learn("bob", bob.address)
        await wait_until(lambda: mailbox.events)
    assert [("ann", TimeoutNow(1))] == mailbox.messages


async def test_a_new_address_does_not_end_a_working_connection(nursery):
    ann, _ = await open_links(nursery, "ann")
    bob, mailbox = await open_links(nursery, "bob")
    ann.learn("bob", bob.address)
    ann.send([Send("bob", TimeoutNow(1))])
    await wait_until(lambda: mailbox.events)
    ann.learn("bob", "127.0.0.1:1")
    await trio.testing.wait_all_tasks_blocked()
    ann.send([Send("bob", TimeoutNow(2))])
    await wait_until(lambda: len(mailbox.events) == 2)


async def test_a_peer_whose_process_has_ended_is_reported(nursery, monkeypatch):
    """Both ends of a connection report it, unless the port is still open."""
    monkeypatch.setattr(links, "STABLE_SECONDS", 0.05)
    ann, mailbox = await open_links(nursery, "ann")
    async with trio.open_nursery() as peer_nursery:
        bob, others = await open_links(peer_nursery, "bob")
        ann.learn("bob", bob.address)
        bob.learn("ann", ann.address)
        ann.send([Send("bob", TimeoutNow(1))])
        await wait_until(lambda: others.events)
        await trio.sleep(0.1)
        bob._peers["ann"].connections[-1]._stream.socket.shutdown(socket.SHUT_RDWR)
        await trio.sleep(0.1)
        assert [] == mailbox.stopped_peers
        ann.send([Send("bob", TimeoutNow(2))])
        await wait_until(lambda: len(others.events) > 1)
        await trio.sleep(0.1)
        peer_nursery.cancel_scope.cancel()
    await wait_until(lambda: mailbox.stopped_peers)
    assert ["bob"] == mailbox.stopped_peers


async def test_only_the_newest_messages_wait_for_a_connection(nursery, monkeypatch):
    """The queue during dialing has a limit in bytes."""
    monkeypatch.setattr(peer, "OUTBOX_BYTES_MAX", 100)
    ann, _ = await open_links(nursery, "ann")
    bob, mailbox = await open_links(nursery, "bob")
    ann.learn("bob", bob.address)
    ann.send([Send("bob", TimeoutNow(number)) for number in range(50)])
    await wait_until(lambda: mailbox.events)
    assert len(mailbox.events) < 10
    assert ("ann", TimeoutNow(49)) == mailbox.messages[-1]


async def test_a_wrong_address_is_detected(nursery, caplog):
    """At the address is another server of the cluster: nothing is sent to it."""
    ann, _ = await open_links(nursery, "ann")
    bob, mailbox = await open_links(nursery, "bob")
    ann.learn("cem", bob.address)
    ann.send([Send("cem", TimeoutNow(1))])
    await wait_until(lambda: f"{bob.address}: bob is there, not cem" in caplog.text)
    assert [] == mailbox.events


@pytest.mark.parametrize("address", ["nonsense", "host:", "no..host:7000", "127.0.0.1:70000"])
async def test_an_invalid_address_in_a_configuration_stops_no_server(nursery, caplog, address):
    """All servers have it in their logs, until the next configuration corrects it."""
    ann, _ = await open_links(nursery, "ann")
    bob, mailbox = await open_links(nursery, "bob")
    for _ in range(2):
        ann.learn("bob", address)
        ann.send([Send("bob", TimeoutNow(1))])
    assert 1 == caplog.text.count("ann cannot reach bob: its address is invalid")
    ann.learn("bob", bob.address)
    ann.send([Send("bob", TimeoutNow(2))])
    await wait_until(lambda: mailbox.events)


async def test_an_unknown_address_is_logged_once(nursery, caplog):
    """Without this log line a missing address would go unnoticed."""
    ann, _ = await open_links(nursery, "ann")
    for _ in range(2):
        ann.send([Send("bob", TimeoutNow(1))])
    assert 1 == caplog.text.count("ann cannot reach bob: its address is not known yet")


async def test_a_caller_with_our_own_name_is_refused(nursery, caplog):
    """Two servers were given the same name; neither must take the other for itself."""
    bob, mailbox = await open_links(nursery, "bob")
    async with await call(bob) as stream:
        await initiate_handshake(stream, Hello("test", "bob"), limit=LIMIT)
        await stream.send_all(frame(encode(TimeoutNow(1))))
        await wait_until(lambda: "our own name" in caplog.text)
    assert [] == mailbox.events


async def test_a_second_server_with_a_name_does_not_cut_off_the_first(nursery, caplog):
    """Its settings were copied. It is accepted once the first has gone, but cannot lock it out."""
    bob, mailbox = await open_links(nursery, "bob")

    async def call_as_ann(*identity):
        stream = await call(bob)
        await initiate_handshake(
            stream, Hello("test", "ann", identity=Identity(*identity)), limit=LIMIT
        )
        await stream.send_all(frame(encode(TimeoutNow(1))))
        return stream

    async with await call_as_ann("first") as first:
        await wait_until(lambda: mailbox.events)
        async with await call_as_ann("second"):
            await wait_until(lambda: "still connected" in caplog.text or mailbox.events[1:])
            assert 1 == len(mailbox.events)
            bob.send([Send("ann", TimeoutNow(2))])
            while encode(TimeoutNow(2)) not in (data := await first.receive_some()):
                assert data
    await wait_until(lambda: "ann" not in bob._peers)
    async with await call_as_ann("second"):
        await wait_until(lambda: len(mailbox.events) == 2)
        async with await call_as_ann("first", "bootstrapped"):
            await wait_until(lambda: len(mailbox.events) == 3)


async def test_open_server_reports_a_port_in_use(nursery, machine):
    """The error is not wrapped in an exception group."""
    bob, _ = await open_links(nursery, "bob")
    port = int(bob.address.rpartition(":")[2])
    links = TcpLinks("ann", "test", bind=("127.0.0.1", port))
    with pytest.raises(OSError, match=rf"cannot listen on 127.0.0.1:{port}: \w") as caught:
        async with open_server("ann", machine, storage=MemoryStorage(), links=links):
            pytest.fail("the server was opened")
    assert errno.EADDRINUSE == caught.value.errno


async def test_another_cluster_is_refused_on_both_sides(nursery, caplog):
    """Two clusters that were given each other's addresses do not mix."""
    ann, _ = await open_links(nursery, "ann", cluster="blue")
    bob, mailbox = await open_links(nursery, "bob", cluster="red")
    ann.learn("bob", bob.address)
    ann.send([Send("bob", TimeoutNow(1))])
    await wait_until(lambda: "'blue'" in caplog.text and "'red'" in caplog.text)
    assert [] == mailbox.events
    async with await call(bob) as stream:
        with pytest.raises(WrongCluster, match="'red'"):
            await initiate_handshake(stream, Hello("blue", "ann"), limit=LIMIT)


HELLO = MAGIC + frame(encode_hello(Hello("test", "mallory")))
GARBAGE = Random(1).randbytes(1000)


HANDSHAKES = {
    "another protocol": b"GET / HTTP/1.1\r\n\r\n",
    "magic, then another protocol": MAGIC + b"GET / HTTP/1.1\r\n\r\n",
    "magic, then garbage": MAGIC + GARBAGE,
    "a huge frame": MAGIC + struct.pack("<II", 1 << 31, 0),
    "a frame too large for a hello": MAGIC + struct.pack("<II", 2000, 0),
    "an empty frame": MAGIC + frame(b""),
    "a hello cut short": HELLO[:-3],
    "a message before the answer": HELLO + frame(encode(TimeoutNow(1))),
    "a message in place of the hello": MAGIC + frame(encode(TimeoutNow(1))),
}


@pytest.mark.parametrize("attack", HANDSHAKES.values(), ids=HANDSHAKES.keys())
async def test_an_invalid_handshake_ends_only_its_connection(nursery, attack, caplog):
    """The connection is closed, the reason logged, and others are served as before."""
    ann, _ = await open_links(nursery, "ann")
    bob, mailbox = await open_links(nursery, "bob")
    ann.learn("bob", bob.address)
    async with await call(bob) as stream:
        await stream.send_all(attack)
        await stream.send_eof()
        await wait_until(lambda: "closes" in caplog.text)
    ann.send([Send("bob", TimeoutNow(1))])
    await wait_until(lambda: mailbox.events)
    assert [("ann", TimeoutNow(1))] == mailbox.messages


FRAMES = {
    "garbage": GARBAGE,
    "a huge frame": struct.pack("<II", 1 << 31, 0),
    "a damaged frame": struct.pack("<II", 100, 0) + bytes(100),
    "an unknown message": frame(b"\xff" * 30),
    "a frame cut short": frame(encode(TimeoutNow(1)))[:-1],
}


@pytest.mark.parametrize("attack", FRAMES.values(), ids=FRAMES.keys())
async def test_a_hostile_frame_ends_its_connection_only(nursery, attack, caplog):
    """After a valid handshake the frame is oversized, damaged, unknown or truncated."""
    ann, _ = await open_links(nursery, "ann")
    bob, mailbox = await open_links(nursery, "bob")
    ann.learn("bob", bob.address)
    async with await call(bob) as stream:
        await initiate_handshake(stream, Hello("test", "mallory"), limit=LIMIT)
        await stream.send_all(attack)
        await stream.send_eof()
        await wait_until(lambda: "closes the connection from mallory" in caplog.text)
    assert {} == bob._peers
    ann.send([Send("bob", TimeoutNow(1))])
    await wait_until(lambda: mailbox.events)
    assert [("ann", TimeoutNow(1))] == mailbox.messages


async def test_a_foreign_peer_that_keeps_connecting_is_logged_once_with_its_address(
    nursery, caplog
):
    """A server with a retired secret calls several times in a second."""
    bob, _ = await open_links(nursery, "bob")
    for _ in range(3):
        async with await call(bob) as stream:
            await stream.send_all(HANDSHAKES["another protocol"])
            async for _ in stream:
                pass
    assert 1 == caplog.text.count("closes the connection from an unknown peer at 127.0.0.1")


async def test_a_silent_caller_is_disconnected(nursery, monkeypatch, caplog):
    """A connection without a Hello does not keep its place."""
    monkeypatch.setattr("quorumkit._net.shared_listener.PEEK_SECONDS_MAX", 0.05)
    bob, _ = await open_links(nursery, "bob")
    async with await call(bob) as stream:
        assert b"" == await stream.receive_some()
    assert "never said hello" in caplog.text


async def test_a_listener_that_never_answers_times_out(nursery, monkeypatch, caplog):
    """Dialing has a limit, too."""
    monkeypatch.setattr(links, "HANDSHAKE_TIMEOUT", 0.05)
    ann, _ = await open_links(nursery, "ann")
    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
    async with listeners[0]:
        ann.learn("bob", f"127.0.0.1:{listeners[0].socket.getsockname()[1]}")
        ann.send([Send("bob", TimeoutNow(1))])
        await wait_until(lambda: "no answer within" in caplog.text)


async def test_connections_have_a_limit(nursery, monkeypatch, caplog):
    """More callers than that are closed after their handshakes."""
    monkeypatch.setattr(links, "CONNECTIONS_MAX", 1)
    bob, _ = await open_links(nursery, "bob")
    async with await call(bob) as first:
        await initiate_handshake(first, Hello("test", "ann"), limit=LIMIT)
        async with await call(bob) as second:
            await initiate_handshake(second, Hello("test", "cem"), limit=LIMIT)
            assert b"" == await second.receive_some()
    assert "has 1 connections" in caplog.text


async def test_a_reader_that_is_slow_gets_everything(nursery, pair):
    """A task sends the data that the kernel did not accept, in order."""
    ours, theirs = pair
    sender = Connection(ours, FrameReader(), nursery)
    bodies = [b"%d" % number * 3000 for number in range(1000)]
    for body in bodies:
        sender.send([frame(body)])
    receiver = Connection(theirs, FrameReader(), nursery)
    received: list[bytes] = []
    with trio.fail_after(5):
        while len(received) < len(bodies):
            received += await receiver.receive()
    assert bodies == received
    sender.send([frame(b"last")])
    assert [b"last"] == await receiver.receive()


async def test_a_stalled_reader_loses_the_oldest_frames(nursery, pair, monkeypatch):
    """The outbox has a limit; whole frames are dropped, never parts of them."""
    monkeypatch.setattr(connection, "OUTBOX_BYTES_MAX", 200_000)
    ours, theirs = pair
    sender = peer.Peer("bob", Dialer((), seconds=1.0))
    sender.connections.append(Connection(ours, FrameReader(), nursery))
    sender.send([frame(bytes(10_000_000))])  # more than the kernel takes
    for number in range(1000):
        sender.send([frame(b"%d" % number * 300)])
    receiver = Connection(theirs, FrameReader(), nursery)
    received: list[bytes] = []
    with trio.fail_after(5):
        while not received or received[-1] != b"999" * 300:
            received += await receiver.receive()
    numbers = [int(body[:3]) for body in received[1:]]
    assert 100 < len(numbers) < 1000
    assert list(range(1000 - len(numbers), 1000)) == numbers


async def test_sending_on_a_broken_connection_is_harmless(nursery, pair):
    """The receiving side finds out; the loop that sends must not fail."""
    ours, theirs = pair
    sender = Connection(ours, FrameReader(), nursery)
    sender.send([frame(bytes(10_000_000))])
    assert sender.buffered
    await trio.aclose_forcefully(theirs)
    await wait_until(lambda: not sender.buffered)  # only a failed write can empty the buffer
    for _ in range(3):
        sender.send([frame(b"x")])
        await wait_until(lambda: not sender.buffered)
    await trio.aclose_forcefully(ours)
    sender.send([frame(b"x")])


@pytest.mark.parametrize("size", [0, 1, (1 << 20) - 1, 1 << 20, (3 << 20) + 5])
async def test_a_snapshot_arrives_whole(nursery, size):
    """The announcement arrives first, then the data, and then the receipt."""
    ann, _ = await open_links(nursery, "ann")
    bob, mailbox = await open_links(nursery, "bob")
    ann.learn("bob", bob.address)
    snapshot = Random(size).randbytes(size)
    message = InstallSnapshot(3, 9, MARK)
    await ann.send_snapshot("bob", message, MemorySnapshot(snapshot))
    assert [("ann", message)] == mailbox.messages
    assert [("ann", message, snapshot)] == mailbox.snapshots


async def test_a_snapshot_for_an_unknown_address_fails_at_once(nursery):
    """The core learns of the failure and retries later."""
    ann, _ = await open_links(nursery, "ann")
    with pytest.raises(OSError, match="not known"):
        await ann.send_snapshot("bob", InstallSnapshot(3, 9, MARK), MemorySnapshot(b"x"))


async def test_a_snapshot_that_cannot_be_saved_is_not_acknowledged(nursery, caplog):
    """The sender must not believe that it arrived."""
    ann, _ = await open_links(nursery, "ann")
    bob, mailbox = await open_links(nursery, "bob")

    async def refuse(sender, message, snapshot):
        raise OSError("disk full")

    mailbox.snapshot_received = refuse
    ann.learn("bob", bob.address)
    with pytest.raises((ProtocolError, OSError)):
        await ann.send_snapshot("bob", InstallSnapshot(3, 9, MARK), MemorySnapshot(b"x"))
    assert "disk full" in caplog.text


START = frame(encode(InstallSnapshot(3, 9, MARK)))
NOTHING = SnapshotChunk(0, 32, sha256().digest())


def chunk(offset, total, data):
    return frame(encode_chunk(SnapshotChunk(offset, total, data)))


SNAPSHOTS = {
    "no chunk": frame(b"x"),
    "a gap": chunk(5, 100, b"x"),
    "a repetition": chunk(0, 100, b"x") + chunk(0, 100, b"x"),
    "another total": chunk(0, 100, b"x") + chunk(1, 99, b"x"),
    "no progress": chunk(0, 100, b""),
    "too large": chunk(0, 1 << 40, b"x"),
    "an early end": chunk(0, 100, b"x"),
    "no beginning": b"",
}


@pytest.mark.parametrize("attack", SNAPSHOTS.values(), ids=SNAPSHOTS.keys())
async def test_a_malformed_snapshot_is_refused(nursery, pair, attack):
    """Chunks are out of order, have the wrong size, or end too late or too early."""
    ours, theirs = pair
    mailbox, problems = Mailbox(), []

    async def receive():
        with pytest.raises(ProtocolError) as caught:
            await transfer.receive(theirs, FrameReader(), "ann", mailbox, transfer.ResumeCache())
        problems.append(caught.value)

    nursery.start_soon(receive)
    await ours.send_all(START)
    assert frame(encode_chunk(NOTHING)) == await ours.receive_some()
    await ours.send_all(attack)
    await ours.send_eof()
    await wait_until(lambda: problems)
    assert [] == mailbox.snapshots


@pytest.mark.parametrize("attack", [frame(encode(TimeoutNow(1))), START + chunk(0, 1, b"x")])
async def test_a_snapshot_begins_with_its_announcement_alone(pair, attack):
    """The receiver then sends the resume offset."""
    ours, theirs = pair
    mailbox = Mailbox()
    await ours.send_all(attack)
    with pytest.raises(ProtocolError, match=r"begins with|did not wait"):
        await transfer.receive(theirs, FrameReader(), "ann", mailbox, transfer.ResumeCache())
    assert [] == mailbox.events


async def test_a_stalled_snapshot_transfer_times_out(pair, monkeypatch):
    """The timeout covers a missing chunk, resume offset or receipt."""
    monkeypatch.setattr(transfer, "STALL_SECONDS_MAX", 0.02)
    monkeypatch.setattr(transfer, "SAVE_SECONDS_MAX", 0.02)
    ours, theirs = pair
    await ours.send_all(START)
    with pytest.raises(ProtocolError, match="stopped sending"):
        await transfer.receive(theirs, FrameReader(), "ann", Mailbox(), transfer.ResumeCache())
    message = InstallSnapshot(3, 9, MARK)
    with pytest.raises(ProtocolError, match="no receipt"):  # the offer is there already
        await transfer.send(ours, FrameReader(), message, MemorySnapshot(b"x"))
    with pytest.raises(ProtocolError, match="resume offset"):
        await transfer.send(ours, FrameReader(), message, MemorySnapshot(b"x"))
    await theirs.send_all(frame(encode_chunk(NOTHING)))
    with pytest.raises(ProtocolError, match="stopped reading"):
        await transfer.send(ours, FrameReader(), message, MemorySnapshot(bytes(64 << 20)))


@pytest.mark.parametrize("is_resumed", [False, True])
async def test_the_timeouts_of_a_transfer_grow_with_the_snapshot(
    autojump_clock, monkeypatch, is_resumed
):
    """Before it resumes, the sender reads what has arrived. The receiver saves the whole."""
    monkeypatch.setattr(transfer, "DISK_BYTES_PER_SECOND", 1)
    data = bytes(1000)
    mailbox = Mailbox()
    cache = transfer.ResumeCache()
    snapshot = MemorySnapshot(data)
    read = MemorySnapshot.read
    save = mailbox.snapshot_received

    async def read_slowly(self, offset, size):
        await trio.sleep(500 if is_resumed and offset == 0 else 0)
        return await read(self, offset, size)

    async def save_slowly(*arguments):
        await trio.sleep(1000)
        await save(*arguments)

    monkeypatch.setattr(MemorySnapshot, "read", read_slowly)
    monkeypatch.setattr(mailbox, "snapshot_received", save_slowly)
    if is_resumed:
        await (await cache.open("ann", MARK, mailbox)).add(data[:500])
    ours, theirs = trio.testing.memory_stream_pair()
    message = InstallSnapshot(3, 9, MARK)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(transfer.receive, theirs, FrameReader(), "ann", mailbox, cache)
        await transfer.send(ours, FrameReader(), message, snapshot)

    assert [("ann", message, data)] == mailbox.snapshots


async def test_a_mismatched_snapshot_acknowledgement_is_rejected(nursery, pair):
    """Only a receipt for the whole snapshot confirms the transfer."""
    ours, theirs = pair
    await theirs.send_all(frame(encode_chunk(NOTHING)))

    async def answer():
        await trio.sleep(0.01)
        await theirs.send_all(chunk(1, 1, b""))

    nursery.start_soon(answer)
    with pytest.raises(ProtocolError, match="receipt"):
        await transfer.send(
            ours, FrameReader(), InstallSnapshot(3, 9, MARK), MemorySnapshot(b"xyz")
        )


async def test_an_invalid_resume_offer_is_refused(pair):
    """Without a digest the sender cannot verify the partial data."""
    ours, theirs = pair
    await theirs.send_all(chunk(1, 2, b"x"))
    with pytest.raises(ProtocolError, match="resume offset"):
        await transfer.send(
            ours, FrameReader(), InstallSnapshot(3, 9, MARK), MemorySnapshot(b"xyz")
        )


class Wire:
    """A proxy that counts bytes, and can cut the connection after a given number."""

    def __init__(self, target):
        self.target = target
        self.limit = 0
        self.passed = 0

    async def run(self, *, task_status):
        (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
        task_status.started(f"127.0.0.1:{listener.socket.getsockname()[1]}")
        await trio.serve_listeners(self._serve, [listener])

    async def _serve(self, caller):
        self.passed = 0
        async with await call(self.target) as callee, trio.open_nursery() as nursery:
            nursery.start_soon(self._back, callee, caller)
            async for data in caller:
                if self.passed + len(data) > self.limit:
                    break
                await callee.send_all(data)
                self.passed += len(data)
            nursery.cancel_scope.cancel()

    async def _back(self, callee, caller):
        async for data in callee:
            await caller.send_all(data)


async def cut_transfer(nursery, snapshot):
    """Cut a transfer of 3 MiB in the middle; return both ends, the wire and the mailbox."""
    ann, _ = await open_links(nursery, "ann")
    bob, mailbox = await open_links(nursery, "bob")
    wire = Wire(bob)
    ann.learn("bob", await nursery.start(wire.run))
    wire.limit = 2_500_000
    with pytest.raises((ProtocolError, OSError)):
        await ann.send_snapshot("bob", InstallSnapshot(3, 9, MARK), MemorySnapshot(snapshot))
    await wait_until(lambda: not bob._resume_cache.lock.locked())
    assert [] == mailbox.snapshots
    wire.limit = 1 << 30
    return ann, bob, wire, mailbox


async def test_an_interrupted_transfer_resumes(nursery):
    """The part that the receiver already has is not sent again."""
    snapshot = Random(1).randbytes(3 << 20)
    ann, bob, wire, mailbox = await cut_transfer(nursery, snapshot)
    again = InstallSnapshot(3, 10, MARK)
    await ann.send_snapshot("bob", again, MemorySnapshot(snapshot))
    assert [("ann", again, snapshot)] == mailbox.snapshots
    assert wire.passed < (1 << 20) + 1000
    assert bob._resume_cache.partial is None


async def test_a_partial_copy_of_another_snapshot_is_not_resumed(nursery):
    """If the bytes or the mark differ, the transfer starts from the beginning."""
    ann, _, wire, mailbox = await cut_transfer(nursery, Random(1).randbytes(3 << 20))
    message, other = InstallSnapshot(3, 10, MARK), Random(2).randbytes(3 << 20)
    await ann.send_snapshot("bob", message, MemorySnapshot(other))
    newer = InstallSnapshot(3, 11, evolve(MARK, index=8))
    await ann.send_snapshot("bob", newer, MemorySnapshot(other))
    assert [("ann", message, other), ("ann", newer, other)] == mailbox.snapshots
    assert wire.passed > 3 << 20


async def test_a_partial_snapshot_expires(nursery, monkeypatch):
    """The sender may never resume the transfer."""
    monkeypatch.setattr(links, "PARTIAL_SECONDS_MAX", 0.05)
    _, bob, _, _ = await cut_transfer(nursery, Random(1).randbytes(3 << 20))
    await wait_until(lambda: bob._resume_cache.partial is None)


@pytest.mark.parametrize(("sender", "mark"), [("bob", MARK), ("ann", evolve(MARK, index=8))])
async def test_only_one_partial_snapshot_is_kept(sender, mark):
    """It is resumed only for its sender and mark."""
    resume_cache, mailbox = transfer.ResumeCache(), Mailbox()
    older = await resume_cache.open("ann", MARK, mailbox)
    await older.add(b"x")
    assert older is await resume_cache.open("ann", MARK, mailbox)
    assert older is not await resume_cache.open(sender, mark, mailbox)
    assert 0 == older.data.size


async def test_a_transfer_takes_over_from_a_half_open_connection(nursery, monkeypatch):
    """The receiver still waits for data on it, for longer than a partial snapshot is kept."""
    monkeypatch.setattr(links, "PARTIAL_SECONDS_MAX", 1.0)
    data, message, stalled = Random(1).randbytes(3 << 20), InstallSnapshot(3, 9, MARK), trio.Event()
    ann, _, wire, mailbox = await cut_transfer(nursery, data)

    class Stalling(MemorySnapshot):
        async def read(self, offset, size):
            if offset > 2_800_000:
                stalled.set()
                await trio.sleep_forever()
            return await super().read(offset, size)

    nursery.start_soon(ann.send_snapshot, "bob", message, Stalling(data))
    await stalled.wait()
    await trio.sleep(1.1)
    with trio.fail_after(transfer.STALL_SECONDS_MAX / 2):
        await ann.send_snapshot("bob", message, MemorySnapshot(data))
    assert [("ann", message, data)] == mailbox.snapshots
    assert wire.passed < 400_000


async def test_a_handshake_works_byte_by_byte(nursery, pair):
    """The handshake does not depend on how the stream is split."""
    ours, theirs = pair
    greeted = []

    async def receive():
        greeted.append(await accept_handshake(theirs, Hello("test", "bob"), limit=LIMIT))

    nursery.start_soon(receive)
    for byte in MAGIC + frame(encode_hello(Hello("test", "ann", Purpose.SNAPSHOT))):
        await ours.send_all(bytes([byte]))
        await trio.lowlevel.checkpoint()
    await wait_until(lambda: greeted)
    assert Hello("test", "ann", Purpose.SNAPSHOT) == greeted[0][0]


async def test_streams_can_come_from_a_custom_listener(nursery):
    """One port can thus serve several protocols, which differ in their first bytes."""
    send_channel, receive_channel = trio.open_memory_channel(10)

    class Sorted(trio.abc.Listener[trio.SocketStream]):
        async def accept(self):
            return await receive_channel.receive()

        async def aclose(self):
            await receive_channel.aclose()

    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")

    async def sort():
        async with listener:
            while True:
                stream = await listener.accept()
                peeked = await stream.socket.recv(len(MAGIC), trio.socket.MSG_PEEK)
                assert peeked == MAGIC
                await send_channel.send(stream)

    nursery.start_soon(sort)
    bob, mailbox = await open_links(nursery, "bob", bind=None, listener=Sorted())
    ann, _ = await open_links(nursery, "ann")
    ann.learn("bob", f"127.0.0.1:{listener.socket.getsockname()[1]}")
    ann.send([Send("bob", TimeoutNow(1))])
    await wait_until(lambda: mailbox.events)
    with pytest.raises(RuntimeError):
        bob.address  # noqa: B018 - it raises


def test_settings_that_cannot_work_are_refused():
    """The error comes before anything is started."""
    with pytest.raises(ConfigError, match="bind"):
        TcpLinks("ann", "test", bind=("127.0.0.1", 0), listener=object())  # type: ignore[arg-type]
    with pytest.raises(ConfigError, match="a host and a port"):
        TcpLinks("ann", "test", bind="127.0.0.1:7000")  # type: ignore[arg-type]
    with pytest.raises(ConfigError, match="port 70000"):
        TcpLinks("ann", "test", bind=("127.0.0.1", 70000))
    with pytest.raises(ConfigError, match="not host:port"):
        TcpLinks("ann", "test", bind=("127.0.0.1", 0), addresses={"bob": "10.0.0.2"})
    huge = tuned(Config(), command_bytes_max=1 << 30, uncommitted_bytes_max=1 << 30)
    with pytest.raises(ConfigError, match="within a frame"):
        TcpLinks("ann", "test", bind=("127.0.0.1", 0), config=huge)


def tcp(cluster):
    """Let the servers of this cluster meet over TCP."""
    addresses: dict[str, str] = {}

    def make(name):
        host, port = "127.0.0.1", int(addresses.get(name, ":0").rpartition(":")[2])
        return TcpLinks(name, "test", bind=(host, port), addresses=addresses, random=Random(name))

    cluster.make_link = make
    return addresses


async def start_over_tcp(cluster, addresses, *names):
    """Start servers, and tell all of them where all listen."""
    for name in names:
        await cluster.start(name)
        addresses[name] = cluster.links[name].address
        for link in cluster.links.values():
            link.learn(name, addresses[name])


async def test_a_cluster_over_tcp_survives_its_leader(real_cluster):
    """The cluster continues without its leader, which then returns at the same address."""
    cluster = real_cluster
    addresses = tcp(cluster)
    await start_over_tcp(cluster, addresses, "ann", "bob", "cem")
    with trio.fail_after(20):
        leader = await cluster.leader()
        assert [1, 2] == await leader.propose_many([b"a", b"b"])
        await cluster.stop(leader.name)
        successor = await cluster.leader()
        assert 3 == await successor.propose(b"c")
        await start_over_tcp(cluster, addresses, leader.name)
        assert [b"a", b"b", b"c"] == await cluster.agree()


async def test_a_lagging_follower_gets_a_snapshot_over_tcp(real_cluster):
    """The snapshot is sent on a separate connection."""
    cluster = real_cluster
    cluster.config = tuned(cluster.config, snapshot_entries=10, tail_entries=0)
    addresses = tcp(cluster)
    await start_over_tcp(cluster, addresses, "ann", "bob", "cem")
    with trio.fail_after(20):
        leader = await cluster.leader()
        laggard = cluster.followers(leader)[0].name
        await cluster.stop(laggard)
        for number in range(30):
            await leader.propose(b"%d" % number)
        await start_over_tcp(cluster, addresses, laggard)
        assert [b"%d" % number for number in range(30)] == await cluster.agree()
    assert cluster.servers[laggard].statistics().snapshot_index > 0


async def test_a_large_snapshot_goes_from_disk_to_disk_and_a_cut_one_leaves_nothing(
    real_cluster, tmp_path
):
    """A server that is stopped in the middle of a transfer begins with a clean directory."""
    cluster = real_cluster
    cluster.config = tuned(cluster.config, snapshot_entries=10, tail_entries=0)
    cluster.make_storage = lambda name: JournalStorage(
        tmp_path / name, name=name, cluster="test", members=cluster.members, sync=False
    )
    addresses = tcp(cluster)
    await start_over_tcp(cluster, addresses, "ann", "bob", "cem")

    def drafts():
        return [path.name for path in (tmp_path / laggard).iterdir() if path.suffix == ".new"]

    async def add_and_stall(received, data):
        await received.data.write(data)
        await trio.sleep_forever()

    with trio.fail_after(30):
        leader = await cluster.leader()
        laggard = cluster.followers(leader)[0].name
        await cluster.stop(laggard)
        commands = [b"%d " % number + bytes(200_000).hex().encode() for number in range(11)]
        for command in commands:
            await leader.propose(command)
        await wait_until(lambda: leader.statistics().snapshot_index > 0)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(transfer.PartialSnapshot, "add", add_and_stall)
            await start_over_tcp(cluster, addresses, laggard)
            await wait_until(drafts)
            await cluster.stop(laggard)
        assert [] == drafts()
        await start_over_tcp(cluster, addresses, laggard)
        assert commands == await cluster.agree()
        assert 1 <= cluster.servers[laggard].counters().snapshots_received
        await wait_until(lambda: not drafts())  # it may be saving a snapshot of its own


async def test_addresses_are_propagated_in_the_configuration(real_cluster):
    """A newcomer is found by the others, and finds them, from the change of members alone."""
    cluster = real_cluster
    addresses = tcp(cluster)
    await start_over_tcp(cluster, addresses, "ann", "bob", "cem")
    known = dict(addresses)
    addresses.clear()  # the new server is given no addresses
    await cluster.start("dan", members=Members())
    known["dan"] = cluster.links["dan"].address
    with trio.fail_after(20):
        leader = await cluster.leader(among=("ann", "bob", "cem"))
        wanted = Members(voters=tuple(known), addresses=tuple(known.items()))
        await leader.change_members(wanted)
        await leader.propose(b"x")
        assert [b"x"] == await cluster.agree()
    peers = cluster.links["dan"]._peers
    assert known["ann"] == format_address(peers["ann"].address)


async def test_a_whole_cluster_can_change_addresses(real_cluster):
    """The addresses in the log are outdated, and there is no leader to correct them."""
    cluster = real_cluster
    before = [(name, "127.0.0.1:1") for name in ("ann", "bob")]
    cluster.members = Members(voters=("ann", "bob"), addresses=before)
    addresses = tcp(cluster)
    await cluster.start("ann")
    addresses["ann"] = cluster.links["ann"].address
    await cluster.start("bob")
    with trio.fail_after(20):
        await cluster.leader()


async def test_an_acceptor_may_send_right_after_its_hello(pair):
    """It had messages waiting for the caller: they follow in the same packet, and none is lost."""
    ours, theirs = pair
    message = frame(encode(TimeoutNow(1)))
    await theirs.send_all(frame(encode_hello(Hello("test", "bob"))) + message)

    hello, reader = await initiate_handshake(ours, Hello("test", "ann"), limit=LIMIT)

    assert "bob" == hello.sender
    assert [encode(TimeoutNow(1))] == reader.feed(await ours.receive_some())


async def test_a_new_identity_reaches_the_peers_on_open_connections(nursery):
    """A server learns its cluster ID after it has connected."""
    ann, at_ann = await open_links(nursery, "ann")
    bob, at_bob = await open_links(nursery, "bob")
    ann.learn("bob", bob.address)
    identities = [Identity("a"), Identity("a", proposed_id="x"), Identity("a", "x")]
    for count, at_ann.identity in enumerate(identities, 1):
        ann.send([Send("bob", TimeoutNow(1))])
        await wait_until(lambda count=count: len(at_bob.events) == count)

    assert identities == [event.identity for event in at_bob.events]


async def test_a_lower_limit_for_commands_does_not_keep_a_server_from_following(nursery):
    """The log may hold commands from before the limit was lowered."""
    ann, _ = await open_links(nursery, "ann")
    bob, at_bob = await open_links(nursery, "bob", config=Config(command_bytes_max=100))
    ann.learn("bob", bob.address)
    entries = Entries(1, (1,), (0,), bytes(1), (bytes(3 << 20),))
    ann.send([Send("bob", AppendEntries(1, 0, 0, 0, 1, entries))])

    await wait_until(lambda: at_bob.events)


async def test_a_peer_that_has_connected_is_not_logged_as_unreachable(nursery, caplog):
    """An attempt at its old address fails late. No later line would say that it is back."""
    ann, mailbox = await open_links(nursery, "ann")
    bob, _ = await open_links(nursery, "bob")
    async with (await trio.open_tcp_listeners(0, host="127.0.0.1"))[0] as old:
        ann.learn("bob", f"127.0.0.1:{old.socket.getsockname()[1]}")
        ann.send([Send("bob", TimeoutNow(1))])
        async with await old.accept():
            bob.learn("ann", ann.address)
            bob.send([Send("ann", TimeoutNow(1))])
            await wait_until(lambda: mailbox.events)
    await wait_until(lambda: not ann._peers["bob"].is_dialing)
    assert "cannot reach" not in caplog.text


async def test_a_server_does_not_wait_behind_clients(nursery):
    """Clients that dialed again and again kept the servers of a class from electing a leader."""
    bob, _ = await open_links(nursery, "bob")
    served = []

    async def serve(connection, _refusal):
        served.append(connection)

    bob.clients.serve = serve
    with ExitStack() as stack:
        for _ in range(100):
            client = stack.enter_context(socket.create_connection(parse_address(bob.address)))
            client.sendall(PREFIX + MAGIC + KEEPALIVE)
        async with await call(bob) as stream:
            await initiate_handshake(stream, Hello("test", "ann"), limit=LIMIT)
        assert len(served) < 50
        await wait_until(lambda: len(served) == 100)


async def test_a_keepalive_beyond_the_limit_displaces_no_reply(nursery, pair, monkeypatch):
    """Replies wait for capacity, but keepalives and reports of work do not."""
    monkeypatch.setattr(connection, "OUTBOX_BYTES_MAX", len(frame(b"reply")))
    ours, theirs = pair
    sender = Connection(ours, FrameReader(), nursery)
    for data in (frame(bytes(10_000_000)), frame(b"reply"), KEEPALIVE, frame(b"last")):
        sender.send([data])
    receiver = Connection(theirs, FrameReader(), nursery)
    received: list[bytes] = []
    while b"last" not in received:
        received += await receiver.receive()

    assert [b"reply", b"last"] == received[1:]

"""One port for several protocols."""

from __future__ import annotations

import socket
from contextlib import ExitStack, asynccontextmanager
from typing import Any

import pytest
import trio
import trio.testing

from quorumkit import background_tasks
from quorumkit._net import shared_listener as listener_module
from quorumkit._net.shared_listener import SharedListener, clients_max

MAGICS = (b"AAA1", b"BBB1")


@asynccontextmanager
async def open_listener(*, port=0, later=()):
    """Run a listener, which also has the attribute `address`."""
    (listener,) = await trio.open_tcp_listeners(port, host="127.0.0.1")
    shared: Any = SharedListener(
        [listener], MAGICS, later=later, on_refused=lambda *_: None, on_accept_failed=print
    )
    shared.address = listener.socket.getsockname()
    async with background_tasks() as nursery:
        nursery.start_soon(shared.run)
        yield shared


@pytest.fixture
def file_limits(monkeypatch):
    """The soft and the hard limit of open files that the process appears to have."""
    resource, limits = pytest.importorskip("resource"), []

    def set_limits(_kind, new):
        limits[:] = new

    monkeypatch.setattr(resource, "getrlimit", lambda _kind: tuple(limits))
    monkeypatch.setattr(resource, "setrlimit", set_limits)
    return limits


async def test_connections_are_dispatched_by_their_first_bytes():
    """Each protocol gets its own, unread, also when the bytes come one by one."""
    async with open_listener() as shared_listener:
        for magic in MAGICS:
            stream = await trio.open_tcp_stream(*shared_listener.address)
            for byte in magic:
                await stream.send_all(bytes([byte]))
            await stream.send_all(b"rest")
            with trio.fail_after(10):
                accepted = await shared_listener.protocol(magic).accept()
                data = b""
                while len(data) < 8:
                    data += await accepted.receive_some(8)

            assert magic + b"rest" == data
            await stream.aclose()
            await accepted.aclose()


@pytest.mark.parametrize("sent", [b"GET / HTTP/1.1\r\n", b"AA", b""])
async def test_unknown_protocols_are_closed(monkeypatch, sent):
    """Silent, incomplete and unknown connections are closed without affecting others."""
    monkeypatch.setattr(listener_module, "PEEK_SECONDS_MAX", 0.05)
    async with open_listener() as shared_listener:
        raw_peer = await trio.open_tcp_stream(*shared_listener.address)
        await raw_peer.send_all(sent)
        with trio.fail_after(10):
            assert await is_closed(raw_peer)
            friend = await trio.open_tcp_stream(*shared_listener.address)
            await friend.send_all(b"AAA1")
            await (await shared_listener.protocol(b"AAA1").accept()).aclose()
        await friend.aclose()
        await raw_peer.aclose()


async def test_connections_wait_for_a_protocol_that_is_not_ready():
    """They are accepted as soon as it is."""
    async with open_listener(later=[b"BBB1"]) as shared_listener:
        stream = await trio.open_tcp_stream(*shared_listener.address)
        await stream.send_all(b"BBB1")
        assert not await is_closed(stream, timeout=0.1)
        shared_listener.protocol(b"BBB1").ready.set()
        with trio.fail_after(10):
            accepted = await shared_listener.protocol(b"BBB1").accept()
        await accepted.aclose()
        await stream.aclose()


async def test_connections_that_are_not_accepted_are_closed(monkeypatch):
    """This happens if their protocol does not become ready, or if its queue is full."""
    monkeypatch.setattr(listener_module, "WAITING_MAX", 2)
    monkeypatch.setattr(listener_module, "OPEN_FILES", 100)
    monkeypatch.setattr(listener_module, "HOLD_SECONDS_MAX", 0.05)
    async with open_listener(later=[b"BBB1"]) as shared_listener:
        refused = await trio.open_tcp_stream(*shared_listener.address)
        await refused.send_all(b"BBB1")
        streams = [await trio.open_tcp_stream(*shared_listener.address) for _ in range(3)]
        for stream in streams:
            await stream.send_all(b"AAA1")
        with trio.fail_after(10):
            assert await is_closed(refused)
            closed = [await is_closed(stream, timeout=0.5) for stream in streams]

        assert 1 == sum(closed)
        for stream in (refused, *streams):
            await stream.aclose()


async def test_a_flood_of_one_protocol_does_not_delay_another(nursery):
    """After an outage, programs filled the system's queue, and the servers elected no leader."""
    async with open_listener() as shared_listener:
        with ExitStack() as stack:
            for magic in [b"AAA1"] * 100 + [b"BBB1"]:
                connect(stack, shared_listener.address).sendall(magic)
            handshakes = 0

            async def shake_hands(stream):
                nonlocal handshakes
                handshakes += 1
                await stream.aclose()

            programs = shared_listener.protocol(b"AAA1")
            nursery.start_soon(trio.serve_listeners, shake_hands, [programs])
            await (await shared_listener.protocol(b"BBB1").accept()).aclose()
            nursery.cancel_scope.cancel()

    assert handshakes < 20


async def test_the_newest_waiting_connection_is_accepted_first():
    """In a long queue, only its caller is sure to be still waiting."""
    async with open_listener() as shared_listener:
        with ExitStack() as stack:
            for data in (b"AAA1 old", b"AAA1 new", b"BBB1"):
                connect(stack, shared_listener.address).sendall(data)
                await trio.testing.wait_all_tasks_blocked(0.05)
            await (await shared_listener.protocol(b"BBB1").accept()).aclose()
            async with await shared_listener.protocol(b"AAA1").accept() as stream:
                assert b"AAA1 new" == await stream.receive_some()


async def test_a_server_raises_its_limit_of_open_files(file_limits):
    """With the usual soft limit, a server ran out of files at 500 providers."""
    file_limits[:] = 1024, 524_288
    async with open_listener():
        assert [listener_module.OPEN_FILES, 524_288] == file_limits


@pytest.mark.parametrize(("hard_limit", "expected"), [(1024, 512), (524_288, 8192)])
def test_clients_may_use_half_of_the_open_files(file_limits, hard_limit, expected):
    file_limits[:] = 1024, hard_limit
    assert expected == clients_max()


async def test_a_flood_leaves_most_files_of_a_low_hard_limit_free(file_limits):
    file_limits[:] = 100, 100
    async with (
        open_listener() as shared_listener,
        await trio.open_tcp_stream(*shared_listener.address) as oldest,
    ):
        await oldest.send_all(b"AAA1")
        await trio.testing.wait_all_tasks_blocked(0.05)
        with ExitStack() as stack:
            for _ in range(6):
                connect(stack, shared_listener.address).sendall(b"AAA1")
            assert await is_closed(oldest)


async def test_closing_the_listener_frees_the_port_and_fails_no_protocol():
    """A protocol's server may still be stopping cleanly, and closes its own listener."""
    async with open_listener() as shared_listener:
        protocol_listener = shared_listener.protocol(b"AAA1")
        address = shared_listener.address
    with trio.move_on_after(0.01):
        await protocol_listener.accept()
    await protocol_listener.aclose()
    with pytest.raises(trio.ClosedResourceError):
        await protocol_listener.accept()
    async with open_listener(port=address[1]) as shared_listener:
        assert address == shared_listener.address


def connect(stack, address):
    """Return a connection that the system has accepted, without running the event loop."""
    return stack.enter_context(socket.create_connection(address))


async def is_closed(stream, *, timeout=10.0):
    """Return whether the other end closes the stream."""
    with trio.move_on_after(timeout):
        try:
            return await stream.receive_some(1) == b""
        except trio.BrokenResourceError:
            return True
    return False

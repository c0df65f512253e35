"""Sending without a task, with TLS: all bytes arrive in order, and none is visible or forged."""

from __future__ import annotations

from collections.abc import AsyncIterator
from random import Random

import pytest
import trio

from quorumkit._net.streams import Encryption, TlsStream, encrypt_for, receive_next, send_now
from quorumkit._tls.certificates import secret_contexts
from quorumkit._tls.secret import new_secret

Ends = tuple[TlsStream, TlsStream]


@pytest.fixture
async def ends() -> AsyncIterator[Ends]:
    contexts = secret_contexts(new_secret())
    left, right = map(trio.SocketStream, trio.socket.socketpair())
    client = TlsStream(left, Encryption(contexts.client_context()))
    server = TlsStream(right, Encryption(contexts.server_context(), server_side=True))
    async with client, server:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(client.do_handshake)
            nursery.start_soon(server.do_handshake)
        yield client, server


async def test_a_small_message_is_sent_at_once_and_encrypted(ends: Ends) -> None:
    """No task is needed, and a reader may take a record in parts."""
    client, server = ends
    assert not send_now(client, b"the order of Ann")
    assert b"order" not in await server.raw.socket.recv(1000, trio.socket.MSG_PEEK)
    assert await server.receive_some(4) == b"the "
    assert await receive_next(server) == b"order of Ann"


async def test_the_rest_of_a_large_message_arrives_before_the_next_one(ends: Ends) -> None:
    """The rest is encrypted already, so it goes to the raw stream."""
    client, server = ends
    large = Random(1).randbytes(4 << 20)
    rest = send_now(client, large)
    assert 0 < len(rest) < len(large)

    async def finish() -> None:
        await client.raw.send_all(rest)
        await client.send_all(b"next")
        await client.aclose()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(finish)
        assert b"".join([data async for data in server]) == large + b"next"


async def test_a_lost_record_breaks_the_stream_and_later_sends_raise_nothing(ends: Ends) -> None:
    """Only the reader reports the error, because senders cannot handle one."""
    client, server = ends
    encrypt_for(client, b"lost")
    send_now(client, b"next")
    with pytest.raises(trio.BrokenResourceError):
        await server.receive_some()
    assert not send_now(server, b"an answer")


async def test_a_cancelled_read_keeps_the_beginning_of_a_record(ends: Ends) -> None:
    """A timeout does not break the stream."""
    client, server = ends
    record = encrypt_for(client, b"whole")
    await client.raw.send_all(record[:10])
    with trio.move_on_after(0.01):
        await server.receive_some()
    await client.raw.send_all(record[10:])
    assert await server.receive_some() == b"whole"


async def test_tls_interoperates_with_trio_ssl_streams() -> None:
    """Servers of both releases talk to each other during an upgrade."""
    contexts = secret_contexts(new_secret())
    left, right = map(trio.SocketStream, trio.socket.socketpair())
    old = trio.SSLStream(left, contexts.client_context(), https_compatible=True)
    new = TlsStream(right, Encryption(contexts.server_context(), server_side=True))
    async with old, new, trio.open_nursery() as nursery:
        nursery.start_soon(old.send_all, b"hello")
        await new.do_handshake()
        await new.send_all((await new.receive_some()).upper())
        assert await old.receive_some() == b"HELLO"

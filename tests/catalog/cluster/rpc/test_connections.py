"""Tests of calls between agents, and of invalid input on their connections."""

from __future__ import annotations

import logging
from contextlib import suppress
from functools import partial

import pytest
import trio
import trio.testing

from catalog._cluster.rpc import serving
from catalog._cluster.rpc.channel import CALL, CANCEL, FAILURE, RESULT, Frame, FrameStream
from catalog._cluster.rpc.codec import decode_result, encode_call
from catalog._cluster.rpc.connections import Connections
from catalog._cluster.rpc.errors import ConnectionLost, Unreachable
from catalog._cluster.rpc.handshake import MAGIC, Handshake, Hello
from catalog._cluster.rpc.offers import call_of
from catalog.errors import (
    NoLeader,
    NoPath,
    NoServers,
    Overloaded,
    ProtocolError,
    QuorumError,
    Refused,
)
from quorumkit._net.versions import Versions
from tests.catalog.cluster.rpc.sample_api import SampleApi, found, serve

HELLO = Hello("", "").to_frame().to_bytes()
OUTDATED_HELLO = Hello("c", "old", versions=Versions(3, 3)).to_frame().to_bytes()


def get(number: int, key: str) -> bytes:
    """Return the frame of a call."""
    return Frame(
        CALL, number, "SampleApi.get", encode_call(call_of(SampleApi.get, (key,), {}))
    ).to_bytes()


@pytest.fixture
async def raw_peer(address):
    """A connection of which the test sends every byte."""
    async with await trio.open_tcp_stream(*address) as stream:
        yield FrameStream(stream, 1 << 20)


async def read_all(channel):
    """Return all frames until the other end closes."""
    frames = []
    with trio.fail_after(10):
        try:
            while frame := await channel.receive():
                frames.append(frame)
        except (OSError, trio.BrokenResourceError):
            pass
    return frames


async def send_hello(channel):
    """Say hello, and read the answer."""
    await channel.stream.send_all(MAGIC + HELLO)
    assert Hello("c", "a") == Hello.from_frame(await channel.receive())


async def test_many_calls_share_a_connection(connections, address):
    """Each answer reaches its caller when it is ready."""
    answers = {}

    async def ask(key: str) -> None:
        answers[key] = await connections.call(address, SampleApi.get, key)

    async with trio.open_nursery() as nursery:
        for key in ("none", *map(str, range(50))):
            nursery.start_soon(ask, key)

    assert {key: found(key) for key in answers} == answers
    assert 51 == len(answers)
    assert 1 == len(connections._open_connections)


async def test_errors_keep_their_class_and_text(connections, address, caplog):
    """An unexpected exception is logged at the agent, and the caller gets an error."""
    fail = partial(connections.call, address, SampleApi.fail)
    with pytest.raises(NoLeader, match="nobody leads"):
        await fail("outage")
    with pytest.raises(Refused, match="not today") as refused:
        await fail("refusal")
    with pytest.raises(QuorumError, match="a fault of ours"):
        await fail("fault")
    with pytest.raises(QuorumError):
        await fail("type")

    assert found("k") == await connections.call(address, SampleApi.get, "k")
    assert ("closed", True) == (refused.value.code, isinstance(refused.value, QuorumError))
    assert "a fault of ours" in caplog.text


async def test_cancelling_a_call_cancels_its_handler(connections, api, address, monkeypatch):
    """The other end receives a cancellation, and the connection stays open."""
    monkeypatch.setattr("catalog._cluster.rpc.connections.LATE_SECONDS", 1000.0)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(connections.call, address, SampleApi.get, "held")
        await api.entered.wait()
        nursery.cancel_scope.cancel()
    with trio.fail_after(10):
        await api.cancelled.wait()
    before = dict(connections._open_connections)
    await connections.call(address, SampleApi.get, "k")

    assert before == connections._open_connections


async def test_a_disconnect_cancels_the_handler(api, raw_peer):
    """Its connection ends without a cancellation."""
    await send_hello(raw_peer)
    await raw_peer.stream.send_all(get(1, "held"))
    await api.entered.wait()
    await raw_peer.stream.aclose()
    with trio.fail_after(10):
        await api.cancelled.wait()


async def test_a_call_to_an_unresponsive_agent_times_out(connections, address, monkeypatch):
    """After its caller's timeout, the next call tries a new connection."""
    monkeypatch.setattr("catalog._cluster.rpc.connections.LATE_SECONDS", 0.0)
    await connections.reach([address])
    with trio.move_on_after(0.05):
        await connections.call(address, SampleApi.get, "held")
    before = dict(connections._open_connections)
    await connections.call(address, SampleApi.get, "k")

    assert before != connections._open_connections


async def test_a_broken_connection_fails_all_pending_calls(connections, nursery):
    """Pending calls have an unknown outcome, and later ones find the agent unreachable."""
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    address = listener.socket.getsockname()

    async def serve_and_break() -> None:
        stream = await listener.accept()
        await listener.aclose()
        await stream.send_all(Hello("c", "a").to_frame().to_bytes())
        while b"SampleApi.get" not in await stream.receive_some(65536):
            pass
        await trio.aclose_forcefully(stream)

    nursery.start_soon(serve_and_break)
    with pytest.raises(ConnectionLost, match="may have happened"):
        await connections.call(address, SampleApi.get, "x")
    with pytest.raises(Unreachable, match="no agent was reached"):
        await connections.call(address, SampleApi.get, "x")


async def test_an_old_connection_is_replaced(connections, address, monkeypatch):
    """It is closed before the other end would do that."""
    monkeypatch.setattr("catalog._cluster.rpc.connections.IDLE_SECONDS_MAX", 0.05)
    monkeypatch.setattr("catalog._cluster.rpc.connections.PING_SECONDS", 0.02)
    await connections.reach([address])
    with trio.fail_after(10):
        await connections.wait_end(address)
    monkeypatch.undo()

    assert found("k") == await connections.call(address, SampleApi.get, "k")


async def test_a_connection_to_another_cluster_is_refused(address, nursery):
    """Both ends learn that the other belongs to another cluster."""
    with pytest.raises(NoServers, match="belongs to cluster 'c'"):
        await Connections(nursery, Handshake("other", "b")).reach([address])


async def test_an_agent_or_a_client_of_release_0_5_learns_why_it_is_refused(raw_peer):
    """It can read the frame."""
    await raw_peer.stream.send_all(MAGIC + OUTDATED_HELLO)
    (refusal,) = await read_all(raw_peer)

    assert (FAILURE, "bad-request") == (refusal.kind, refusal.label)
    assert b"upgrade agent 'old'" in refusal.body


async def test_a_request_that_is_too_big_is_not_sent(connections, api, address):
    """The caller's mistake does not cost the connection."""
    with pytest.raises(ProtocolError, match="the limit is"):
        await connections.call(address, SampleApi.get, "x" * (2 << 20))
    assert [] == api.asked


@pytest.mark.parametrize(
    "sent",
    [
        b"",
        b"CAT",
        b"GET / HTTP/1.1\r\n\r\n",
        MAGIC,
        MAGIC + b"\xff\xff\xff\xff",
        MAGIC + b"\x00\x00\x00\x03abc",
        MAGIC + HELLO[:-1],
        MAGIC + get(1, "k"),
        MAGIC + Hello("", "", versions=Versions(99, 99)).to_frame().to_bytes(),
        MAGIC + Hello("", "", purpose="unknown").to_frame().to_bytes(),
    ],
)
async def test_malicious_handshakes_close_only_their_own_connection(
    connections, address, raw_peer, caplog, sent
):
    """It is closed, with one line in the log; others are served as before."""
    caplog.set_level(logging.INFO, logger="catalog")
    await raw_peer.stream.send_all(sent)
    with suppress(trio.BrokenResourceError):  # it may be closed already
        await raw_peer.stream.send_eof()
    frames = await read_all(raw_peer)

    assert found("k") == await connections.call(address, SampleApi.get, "k")
    assert [] == [frame for frame in frames if frame.kind != FAILURE]
    assert 1 == len([record for record in caplog.records if "was closed" in record.message])


@pytest.mark.parametrize(
    "sent",
    [b"\x7f\xff\xff\xff", Frame(RESULT, 1).to_bytes(), HELLO, 2 * get(1, "held"), get(1, "k")[:-1]],
)
async def test_malicious_calls_close_only_their_own_connection(
    connections, address, raw_peer, caplog, sent
):
    """A caller can still send invalid data after its handshake."""
    await send_hello(raw_peer)
    await raw_peer.stream.send_all(sent)
    await raw_peer.stream.send_eof()
    await read_all(raw_peer)

    assert found("k") == await connections.call(address, SampleApi.get, "k")
    assert 1 == len([record for record in caplog.records if "was closed" in record.message])


async def test_invalid_requests_get_an_error_response(raw_peer):
    """An invalid call fails alone, and the connection continues."""
    await send_hello(raw_peer)
    bad = Frame(CALL, 1, "SampleApi.get", b"\xff"), Frame(CALL, 2, "nonsense"), Frame(CANCEL, 77)
    await raw_peer.stream.send_all(b"".join(frame.to_bytes() for frame in bad) + get(3, "k"))
    answers = {frame.number: frame for frame in [await raw_peer.receive() for _ in range(3)]}

    assert ("bad-request", "bad-request") == (answers[1].label, answers[2].label)
    assert found("k") == decode_result(call_of(SampleApi.get, ("k",), {}).offer, answers[3].body)


async def test_calls_and_connections_are_bounded(nursery, api, address, raw_peer, monkeypatch):
    """One too many is refused, with an error that says so, and the others go on."""
    monkeypatch.setattr(serving, "CALLS_MAX", 2)
    monkeypatch.setattr(serving, "clients_max", lambda: 1)
    await send_hello(raw_peer)
    await raw_peer.stream.send_all(b"".join(get(number, "held") for number in range(3)))
    busy = await raw_peer.receive()
    with pytest.raises(Unreachable, match="1 connections already"):
        await Connections(nursery, Handshake("", "")).reach([address])
    api.released.set()

    assert (FAILURE, 2, "busy") == busy[:3]
    assert {0, 1} == {(await raw_peer.receive()).number for _ in range(2)}


async def test_waiting_requests_are_bounded_over_all_connections(
    connections, api, address, raw_peer, monkeypatch
):
    """Otherwise many connections could fill the memory."""
    monkeypatch.setattr(serving, "MEMORY_BYTES_MAX", serving.CALL_BYTES)
    await send_hello(raw_peer)
    await raw_peer.stream.send_all(get(1, "held"))
    await api.entered.wait()
    with pytest.raises(Overloaded, match="at this agent"):
        await connections.call(address, SampleApi.get, "k")
    api.released.set()
    await raw_peer.receive()

    assert found("k") == await connections.call(address, SampleApi.get, "k")


async def test_a_stream_is_handed_over_to_another_protocol_or_refused(connections, nursery):
    """The refusal keeps its class, and no byte of the other protocol is lost."""

    async def shout(hello, accept):
        if hello.detail == "nowhere":
            raise NoPath("no way there")
        await (await accept()).send_all(hello.detail.upper().encode())

    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    address, served = listener.socket.getsockname(), serving.Serving(Handshake("c", "a"))
    served.purposes["shout"] = shout
    nursery.start_soon(trio.serve_listeners, partial(serve, served, SampleApi()), [listener])

    async with await connections.open_stream(address, "shout", "hey") as stream:
        assert b"HEY" == await stream.receive_some()
    with pytest.raises(NoPath, match="no way there"):
        await connections.open_stream(address, "shout", "nowhere")

"""An agent that hangs: it keeps its connections open, and neither reads nor answers."""

from __future__ import annotations

import pytest
import trio
import trio.testing

from catalog._cluster.rpc.channel import PING, RESULT, Frame, FrameStream
from catalog._cluster.rpc.connections import Connection, Connections
from catalog._cluster.rpc.errors import ConnectionLost, Unreachable
from catalog._cluster.rpc.handshake import Handshake, Hello
from catalog._cluster.rpc.identity import ClusterIdentity
from catalog._cluster.rpc.offers import call_of
from catalog._cluster.rpc.serving import Serving
from catalog.errors import Indeterminate, NoServers, QuorumError
from tests.catalog.cluster.rpc.sample_api import SampleApi, found, serve

LARGE = bytes(600_000)


@pytest.fixture
async def pair(nursery):
    """A connection, and its other end that no task serves."""
    ours, theirs = trio.testing.lockstep_stream_pair()
    connection = Connection(ours, "a:1", ClusterIdentity(), "")
    nursery.start_soon(connection.run)
    return connection, theirs


async def test_calls_time_out_if_the_peer_reads_nothing(pair, autojump_clock):
    """This includes callers whose request no longer fits into the connection's buffer."""
    connection, _ = pair
    errors = []

    async def call() -> None:
        with pytest.raises(QuorumError) as caught:
            await connection.call("SampleApi.get", LARGE)
        errors.append(type(caught.value))

    async with trio.open_nursery() as nursery:
        for _ in range(10):
            nursery.start_soon(call)

    assert trio.current_time() <= 10.0
    assert {ConnectionLost, Unreachable} == set(errors)


async def test_a_connection_ends_when_pings_are_not_answered(pair, nursery, autojump_clock):
    """While they are, an agent may take any time for an answer."""
    connection, theirs = pair

    async def answer_pings() -> None:
        channel = FrameStream(theirs, 1000)
        while trio.current_time() < 60:
            if (await channel.receive()).kind == PING:
                await theirs.send_all(Frame(PING).to_bytes())

    nursery.start_soon(answer_pings)
    with pytest.raises(ConnectionLost):
        await connection.call("SampleApi.get", b"")

    assert 60 < trio.current_time() < 75


async def test_a_pause_of_this_process_does_not_end_a_connection(pair, nursery, autojump_clock):
    """The agent was silent only because it got no ping."""
    connection, theirs = pair

    async def answer_after_pause() -> None:
        await trio.sleep(1)
        autojump_clock.jump(10)
        await trio.sleep(1)
        await theirs.send_all(Frame(RESULT, 1).to_bytes())

    nursery.start_soon(answer_after_pause)
    await connection.call("SampleApi.get", b"")


async def test_another_agent_is_dialed_while_the_first_one_hangs(connections, address, monkeypatch):
    """The request does not wait until the attempt at the hanging one has failed."""
    monkeypatch.setattr("catalog._cluster.rpc.connections.DIAL_SECONDS_MAX", 1000.0)
    (hanging,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    addresses, call = [hanging.socket.getsockname(), address], call_of(SampleApi.get, ("k",), {})
    async with hanging:
        with trio.fail_after(20):
            assert found("k") == await connections.send_to_any(lambda: addresses, call, 7.0)


async def test_a_slow_answer_that_makes_progress_outlasts_the_timeout(
    pair, nursery, autojump_clock
):
    """A repetition would be just as slow, so the answer would never arrive."""
    connection, theirs = pair
    answer = Frame(RESULT, 1, body=LARGE).to_bytes()

    async def trickle() -> None:
        for start in range(0, len(answer), 30_000):
            await trio.sleep(1)
            await theirs.send_all(answer[start : start + 30_000])

    nursery.start_soon(trickle)
    assert LARGE == await connection.call("SampleApi.get", b"")


async def test_a_slow_request_that_makes_progress_outlasts_the_timeout(nursery, autojump_clock):
    """Only the agent knows that bytes still arrive, and pings wait behind the request."""
    near, far = trio.testing.memory_stream_pair()

    async def open_stream(_address):
        return near

    async def trickle() -> None:
        while True:
            await trio.sleep(1)
            trio.testing.memory_stream_pump(near.send_stream, far.receive_stream, max_bytes=5_000)

    nursery.start_soon(serve, Serving(Handshake("c", "a")), SampleApi(), far)
    connections = Connections(nursery, Handshake("c", "b"), open_stream=open_stream)
    await connections.reach([("127.0.0.1", 1)])
    near.send_stream.send_all_hook = None
    nursery.start_soon(trickle)

    assert LARGE == await connections.call(("127.0.0.1", 1), SampleApi.echo, LARGE)


async def test_a_client_retries_only_idempotent_requests(nursery, autojump_clock):
    """Each connection hangs after its handshake. The retries end after the hold time."""
    opened = []

    async def open_stream(_address):
        near, far = trio.testing.memory_stream_pair()
        await far.send_all(Hello("c", "a").to_frame().to_bytes())
        opened.append(far)
        return near

    connections = Connections(nursery, Handshake("c", "b"), open_stream=open_stream)
    addresses = [("127.0.0.1", 1)]
    with pytest.raises(Indeterminate):
        await connections.send_to_any(lambda: addresses, call_of(SampleApi.echo, (b"",), {}), 7.0)
    assert 1 == len(opened)
    with pytest.raises(NoServers, match="was lost"):
        await connections.send_to_any(lambda: addresses, call_of(SampleApi.get, ("k",), {}), 7.0)
    assert 3 == len(opened)

"""An agent that hangs: it keeps its connections open, and neither reads nor answers."""

from __future__ import annotations

from random import Random
from types import SimpleNamespace
from typing import Any

import pytest
import trio
import trio.testing

from catalog.errors import CatalogError
from catalog.features.kv.queries import Get
from catalog.port.channel import FrameStream
from catalog.rpc.codec import dumps, unpacked
from catalog.port.connections import Connection, open_connections
from catalog.port.errors import ConnectionLost, Unreachable
from catalog.rpc.forward import Forwarder
from catalog.port.frames import (
    MAGIC,
    VERSIONS,
    FrameReader,
    Hello,
    Ping,
    RequestFrame,
    Result,
    encode,
)
from catalog.port.identity import ClusterIdentity
from catalog.port.serving import Calls, Greeting
from catalog.store.query import Reply

LARGE = bytes(600_000)


@pytest.fixture
async def pair(nursery):
    """A connection, and its other end that no task serves."""
    ours, theirs = trio.testing.lockstep_stream_pair()
    connection = Connection(
        FrameStream(ours, frame_bytes_max=10_000_000), "a:1", ClusterIdentity(), ""
    )
    nursery.start_soon(connection.run)
    return connection, theirs


async def test_callers_end_in_time_if_nothing_is_read(pair, autojump_clock):
    """This includes callers whose request no longer fits into the connection's buffer."""
    connection, _ = pair
    errors = []

    async def call() -> None:
        with pytest.raises(CatalogError) as caught:
            await connection.call("Get", LARGE, no_forward=False, timeout=5.0)
        errors.append(type(caught.value))

    async with trio.open_nursery() as nursery:
        for _ in range(10):
            nursery.start_soon(call)

    assert 5.0 == trio.current_time()
    assert {ConnectionLost, Unreachable} == set(errors)


async def test_a_connection_ends_when_pings_are_not_answered(pair, nursery, autojump_clock):
    """While they are, an agent may take any time for an answer."""
    connection, theirs = pair
    reader = FrameReader(frame_bytes_max=1000)

    async def answer_pings() -> None:
        while trio.current_time() < 60:
            for frame in reader.feed(await theirs.receive_some()):
                if isinstance(frame, Ping):
                    await theirs.send_all(encode(Result(frame.id, b"")))

    nursery.start_soon(answer_pings)
    with pytest.raises(ConnectionLost):
        await connection.call("Get", b"", no_forward=False, timeout=1000.0)

    assert 60 < trio.current_time() < 75


async def test_a_pause_of_this_process_does_not_end_a_connection(pair, nursery, autojump_clock):
    """The agent was silent only because it got no ping."""
    connection, theirs = pair

    async def answer_after_pause() -> None:
        await trio.sleep(1)
        autojump_clock.jump(10)
        await trio.sleep(1)
        await theirs.send_all(encode(Result(1, b"")))

    nursery.start_soon(answer_after_pause)
    await connection.call(Get("key"), b"", no_forward=False, timeout=1000.0)


async def answer_all(stream: trio.SocketStream) -> None:
    """Serve a connection of an agent that has no keys."""
    reader = FrameReader(frame_bytes_max=1000)
    await stream.send_all(encode(Hello(VERSIONS, "c", "a")))
    await stream.receive_some(len(MAGIC))
    async for data in stream:
        for frame in reader.feed(bytes(data)):
            if isinstance(frame, RequestFrame):
                await stream.send_all(encode(Result(frame.id, dumps(Reply(None, 1)))))


async def test_another_agent_is_dialled_while_the_first_one_hangs(nursery, monkeypatch):
    """The request does not wait until the attempt at the hanging one has failed."""
    monkeypatch.setattr("catalog.port.connections.DIAL_SECONDS_MAX", 1000.0)
    hanging, healthy = [(await trio.open_tcp_listeners(0, host="127.0.0.1"))[0] for _ in range(2)]
    nursery.start_soon(trio.serve_listeners, answer_all, [healthy])
    addresses = [one.socket.getsockname()[:2] for one in (hanging, healthy)]
    async with hanging, open_connections(cluster="c", name="b") as connections:
        forwarder = Forwarder(connections, lambda: addresses, hold=7.0, random=Random(1))
        with trio.fail_after(20):
            assert 1 == unpacked(await forwarder.ask(Get("k"))).index

    nursery.cancel_scope.cancel()


async def test_a_slow_answer_that_makes_progress_outlasts_the_timeout(
    pair, nursery, autojump_clock
):
    """A repetition would be just as slow, so the answer would never arrive."""
    connection, theirs = pair
    answer = encode(Result(1, LARGE))

    async def trickle() -> None:
        for start in range(0, len(answer), 30_000):
            await trio.sleep(1)
            await theirs.send_all(answer[start : start + 30_000])

    nursery.start_soon(trickle)
    request = Get("k")
    assert LARGE == (await connection.call(request, b"", no_forward=False, timeout=5.0)).data


async def test_a_slow_request_that_makes_progress_outlasts_the_timeout(nursery, autojump_clock):
    """Only the agent knows that bytes still arrive, and pings wait behind the request."""
    near, far = trio.testing.memory_stream_pair()
    near.send_stream.send_all_hook = None

    async def trickle() -> None:
        while True:
            await trio.sleep(1)
            trio.testing.memory_stream_pump(near.send_stream, far.receive_stream, max_bytes=5_000)

    async def answer(_request, *, no_forward):
        return Reply(None, 1)

    identity, channel = ClusterIdentity(), FrameStream(far, frame_bytes_max=10_000_000)
    greeting = Greeting(channel, Hello(VERSIONS, "c", "a"), identity)
    decoder: Any = SimpleNamespace(request_of=lambda _call: Get("k"))
    waiting = trio.CapacityLimiter(1)
    Calls(channel, greeting, decoder, answer, nursery, waiting=waiting, datacenter="").start()
    connection = Connection(FrameStream(near, frame_bytes_max=1000), "a:1", identity, "")
    for task in (trickle, channel.write, connection.run):
        nursery.start_soon(task)

    reply = await connection.call(Get("k"), LARGE, no_forward=False, timeout=5.0)
    assert 1 == unpacked(reply).index

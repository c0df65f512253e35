"""Tests of calls between agents, and of invalid input on their connections."""

from __future__ import annotations

import logging
from functools import partial

import pytest
import trio
import trio.testing

from catalog.members import Members
from catalog.errors import CatalogError, NoLeader, NoServers, Overloaded, ProtocolError
from catalog.features.kv.queries import Get, Keys
from catalog.registry.keys.values import KeyValue
from catalog.features.services.queries import GetNode, Lookup
from catalog.rpc import serving
from catalog.rpc.codec import Packed, dumps, unpacked
from catalog.port.connections import open_connections
from catalog.port.errors import ConnectionLost, Unreachable
from catalog.port.frames import (
    MAGIC,
    VERSIONS,
    Cancel,
    Failure,
    FrameReader,
    Hello,
    RequestFrame,
    Result,
    encode,
)
from catalog.rpc.request import PUSHES_MAX
from catalog.port.serving import Serving
from catalog.unchecked import evolve_unchecked
from catalog.store.query import Reply
from catalog.watch.requests import WatchBatch, WatchMany
from quorumkit.versions import Versions
from tests.catalog.standard import REQUESTS

HELLO = encode(Hello(VERSIONS, "", ""))


NOTHING: Reply[KeyValue | None] = Reply(None, 1)


def found(key: str) -> Reply[KeyValue | None]:
    """Return the reply to a request for a key."""
    return Reply(KeyValue(key, b"value"), 2)


class Handler:
    """Answers what the tests ask."""

    def __init__(self) -> None:
        self.cancelled = trio.Event()
        self.asked: list[tuple[object, bool]] = []
        self.released = trio.Event()

    async def __call__(self, request, no_forward):
        self.asked.append((request, no_forward))
        match request:
            case Get("slow"):
                try:
                    await trio.sleep_forever()
                finally:
                    self.cancelled.set()
            case Get("held"):
                await self.released.wait()
                return NOTHING
            case Get("none"):
                return NOTHING
            case Get(key):
                return found(key)
            case WatchMany(poll=count):
                for number in range(count):
                    if request.push:
                        await request.push(WatchBatch(held=float(number)))
                return WatchBatch(known=False)
            case Keys():
                raise NoLeader("nobody leads")
            case Lookup():
                raise RuntimeError("a fault of ours")
            case _:
                return "of the wrong type"


@pytest.fixture
async def handler():
    """A fresh handler."""
    return Handler()


@pytest.fixture
async def address(handler, nursery):
    """The address of an agent with that handler."""
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    served = Serving(cluster="c", name="a")
    nursery.start_soon(served.run, listener, handler, REQUESTS)
    return listener.socket.getsockname()


@pytest.fixture
async def stranger(address):
    """A connection of which the test sends every byte."""
    stream = await trio.open_tcp_stream(*address)
    yield stream
    await stream.aclose()


async def read_all(stream):
    """Return all frames until the other end closes."""
    reader, frames = FrameReader(frame_bytes_max=1 << 20), []
    with trio.fail_after(10):
        try:
            while data := await stream.receive_some(65536):
                frames += reader.feed(data)
        except trio.BrokenResourceError:
            pass
    return frames


async def greet(stream):
    """Say hello, and read the answer."""
    await stream.send_all(MAGIC + HELLO)
    reader, frames = FrameReader(frame_bytes_max=1 << 20), []
    with trio.fail_after(10):
        while not frames:
            frames = reader.feed(await stream.receive_some(65536))
    assert [Hello(VERSIONS, "c", "a")] == frames


async def test_many_calls_share_a_connection(handler, address):
    """Each answer reaches its caller when it is ready, and `no_forward` is transmitted."""
    async with open_connections(cluster="c", name="b") as connections:
        answers = {}

        async def ask(key: str) -> None:
            answers[key] = await connections.call(address, Get(key), no_forward=True, timeout=10)

        async with trio.open_nursery() as nursery:
            for number in range(50):
                nursery.start_soon(ask, f"key-{number}")
            nursery.start_soon(ask, "none")

        assert NOTHING == answers.pop("none")
        assert {key: found(key) for key in answers} == answers
        assert 50 == len(answers)
        assert {True} == {no_forward for _, no_forward in handler.asked}
        assert 1 == len(connections._open)


async def test_a_forwarded_answer_is_not_decoded(address, nursery):
    """The bytes pass through unchanged, and only the original caller decodes them."""
    unreadable = Packed(b"of another version", Get.RESULT)
    async with open_connections(cluster="c", name="b") as connections:

        async def relay(request, no_forward):
            if request == Get("new"):
                return unreadable
            return await connections.fetch(address, request, no_forward=no_forward, timeout=10)

        (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
        nursery.start_soon(Serving(cluster="c", name="r").run, listener, relay, REQUESTS)
        between = listener.socket.getsockname()
        assert found("k") == await connections.call(between, Get("k"), timeout=10)
        with pytest.raises(NoLeader, match="nobody leads"):
            await connections.call(between, Keys(), timeout=10)
        assert unreadable == await connections.fetch(between, Get("new"), timeout=10)
        with pytest.raises(ProtocolError, match="not a valid Reply"):
            await connections.call(between, Get("new"), timeout=10)


async def test_errors_keep_their_class_and_text(handler, address, caplog):
    """An unexpected exception is logged at the agent, and the caller gets an error."""
    async with open_connections(cluster="c", name="b") as connections:
        with pytest.raises(NoLeader, match="nobody leads"):
            await connections.call(address, Keys(), timeout=10)
        with pytest.raises(CatalogError, match="a fault of ours"):
            await connections.call(address, Lookup("web"), timeout=10)
        with pytest.raises(CatalogError):
            await connections.call(address, Members(), timeout=10)
        assert found("k") == await connections.call(address, Get("k"), timeout=10)
    assert "a fault of ours" in caplog.text


async def test_a_caller_who_gives_up_stops_the_work(handler, address):
    """The other end receives a cancellation, and the connection stays open."""
    async with open_connections(cluster="c", name="b") as connections:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(partial(connections.call, address, Get("slow"), timeout=60))
            while not handler.asked:  # noqa: ASYNC110
                await trio.sleep(0.01)
            nursery.cancel_scope.cancel()
        with trio.fail_after(10):
            await handler.cancelled.wait()
        before = dict(connections._open)
        await connections.call(address, Get("k"), timeout=10)

        assert before == connections._open


async def test_an_agent_that_does_not_answer_is_given_up(handler, address):
    """The outcome of the request is unknown then; the next one tries a new connection."""
    async with open_connections(cluster="c", name="b") as connections:
        with pytest.raises(ConnectionLost):
            await connections.call(address, Get("slow"), timeout=0.05)
        before = dict(connections._open)
        await connections.call(address, Get("k"), timeout=10)

        assert before != connections._open


async def test_a_broken_connection_fails_all_pending_calls(nursery):
    """Pending calls have an unknown outcome, and later ones find the agent unreachable."""
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    address = listener.socket.getsockname()

    async def serve_and_break() -> None:
        stream = await listener.accept()
        await listener.aclose()
        await stream.send_all(encode(Hello(VERSIONS, "c", "a")))
        while b"GetNode" not in await stream.receive_some(65536):
            pass
        await trio.aclose_forcefully(stream)

    nursery.start_soon(serve_and_break)
    async with open_connections(cluster="c", name="b") as connections:
        with pytest.raises(ConnectionLost, match="may have happened"):
            await connections.call(address, GetNode("x"), timeout=10)
        with pytest.raises(Unreachable, match="no agent was reached"):
            await connections.call(address, GetNode("x"), timeout=10)


async def test_an_old_connection_is_replaced(handler, address, monkeypatch):
    """One that was idle may have been closed meanwhile."""
    monkeypatch.setattr("catalog.port.connections.IDLE_SECONDS_MAX", 0.0)
    async with open_connections(cluster="c", name="b") as connections:
        await connections.call(address, Get("k"), timeout=10)
        before = dict(connections._open)
        await connections.call(address, Get("k"), timeout=10)

        assert before != connections._open


async def test_clusters_do_not_mix(address):
    """Both ends learn that the other belongs to another cluster."""
    async with open_connections(cluster="other", name="b") as connections:
        with pytest.raises(NoServers, match="belongs to cluster 'c'"):
            await connections.reach([address])


async def test_a_request_that_is_too_big_is_not_sent(handler, address):
    """The caller's mistake does not cost the connection."""
    async with open_connections(cluster="c", name="b") as connections:
        with pytest.raises(ProtocolError, match="the limit is"):
            await connections.call(address, Keys("x" * (2 << 20)), timeout=10)
    assert [] == handler.asked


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
        MAGIC + HELLO + HELLO,
        MAGIC + encode(RequestFrame(1, "Get", False, b"")),
        MAGIC + encode(Hello(Versions(99, 99), "", "")),
    ],
)
async def test_hostile_greetings_end_their_own_connection_only(
    handler, address, stranger, caplog, sent
):
    """It is closed, with one line in the log; others are served as before."""
    caplog.set_level(logging.INFO, logger="catalog")
    await stranger.send_all(sent)
    await stranger.send_eof()
    frames = await read_all(stranger)
    async with open_connections(cluster="c", name="b") as connections:
        assert found("k") == await connections.call(address, Get("k"), timeout=10)
    assert [] == [frame for frame in frames if not isinstance(frame, Failure)]
    assert 1 == len([one for one in caplog.records if "was closed" in one.message])


@pytest.mark.parametrize(
    "sent",
    [
        b"\x7f\xff\xff\xff",
        encode(Result(1, b"")),
        HELLO,
        2 * encode(RequestFrame(1, "Get", False, dumps(Get("slow")))),
        encode(RequestFrame(1, "Get", False, b""))[:-1],
    ],
)
async def test_hostile_calls_end_their_own_connection_only(
    handler, address, stranger, caplog, sent
):
    """A caller can still send invalid data after its handshake."""
    await greet(stranger)
    await stranger.send_all(sent)
    await stranger.send_eof()
    await read_all(stranger)
    async with open_connections(cluster="c", name="b") as connections:
        assert found("k") == await connections.call(address, Get("k"), timeout=10)
    assert 1 == len([one for one in caplog.records if "was closed" in one.message])


async def test_bad_requests_are_answered_as_such(stranger):
    """An invalid request fails alone, and the connection continues."""
    await greet(stranger)
    await stranger.send_all(encode(RequestFrame(1, "Get", False, b"\xff")))
    await stranger.send_all(encode(RequestFrame(2, "nonsense", False, b"")))
    await stranger.send_all(
        encode(RequestFrame(3, "Get", False, dumps(Get("k")))) + encode(Cancel(77))
    )
    reader, frames = FrameReader(frame_bytes_max=1 << 20), []
    with trio.fail_after(10):
        while len(frames) < 3:
            frames += reader.feed(await stranger.receive_some(65536))
    answers = {frame.id: frame for frame in frames}

    assert ("bad-request", "bad-request") == (answers[1].code, answers[2].code)
    assert Result(3, dumps(found("k"))) == answers[3]


async def test_calls_and_connections_are_bounded(handler, address, stranger, monkeypatch):
    """One too many is refused, with an error that says so, and the others go on."""
    monkeypatch.setattr(serving, "CALLS_MAX", 2)
    monkeypatch.setattr(serving, "CONNECTIONS_MAX", 1)
    held = [encode(RequestFrame(number, "Get", False, dumps(Get("held")))) for number in range(3)]
    await greet(stranger)
    await stranger.send_all(b"".join(held))
    reader, frames = FrameReader(frame_bytes_max=1 << 20), []
    with trio.fail_after(10):
        while not frames:
            frames += reader.feed(await stranger.receive_some(65536))
        second = await trio.open_tcp_stream(*address)
        await second.send_all(MAGIC + HELLO)
        assert [] == await read_all(second)
        handler.released.set()
        while len(frames) < 3:
            frames += reader.feed(await stranger.receive_some(65536))
    await second.aclose()

    busy = frames[0]
    assert isinstance(busy, Failure)
    assert (2, "busy") == (busy.id, busy.code)
    assert {0, 1} == {frame.id for frame in frames[1:]}


@pytest.mark.parametrize("held", [Get("held", after=1), Get("held", datacenter="dc2")])
async def test_waiting_requests_are_counted_separately(handler, address, monkeypatch, held):
    """Blocking queries and WAN requests have a limit of their own."""
    monkeypatch.setattr(serving, "CALLS_MAX", 1)
    monkeypatch.setattr(serving, "WAITING_MAX", 3)
    async with open_connections(cluster="c", name="b") as connections:

        async def wait() -> None:
            await connections.call(address, held, timeout=10)

        async with trio.open_nursery() as nursery:
            for _ in range(3):
                nursery.start_soon(wait)
            await trio.testing.wait_all_tasks_blocked(0.05)
            assert found("k") == await connections.call(address, Get("k"), timeout=10)
            with pytest.raises(Overloaded, match="3 requests wait for news on this connection"):
                await wait()
            handler.released.set()
        await wait()  # they have given their places back


async def test_waiting_requests_are_bounded_over_all_connections(handler, nursery, monkeypatch):
    """Otherwise many connections could fill the memory."""
    monkeypatch.setattr(serving, "WAITING_TOTAL_MAX", 1)
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    nursery.start_soon(Serving(cluster="c", name="a").run, listener, handler, REQUESTS)
    address = listener.socket.getsockname()
    held = Get("held", after=1)
    async with open_connections(cluster="c", name="b") as one:
        nursery.start_soon(partial(one.call, address, held, timeout=10))
        await trio.testing.wait_all_tasks_blocked(0.05)
        async with open_connections(cluster="c", name="d") as other:
            with pytest.raises(Overloaded, match="1 requests wait for news at this agent"):
                await other.call(address, held, timeout=10)
            handler.released.set()
            await trio.testing.wait_all_tasks_blocked(0.05)
            assert NOTHING == await other.call(address, held, timeout=10)


async def test_partial_results_arrive_in_order_and_are_limited(address):
    """Only a caller that accepts them gets any, even if it takes them slowly."""
    seen = []

    async def push(result):
        await trio.lowlevel.checkpoint()
        seen.append(unpacked(result).held)

    async with open_connections(cluster="c", name="") as connections:
        call = partial(connections.call, address, timeout=30)
        assert not (await call(WatchMany("a", 3))).known
        assert not (await call(evolve_unchecked(WatchMany("a", PUSHES_MAX), push=push))).known
        assert list(range(PUSHES_MAX)) == seen
        with pytest.raises(ConnectionLost):
            await call(evolve_unchecked(WatchMany("a", PUSHES_MAX + 1), push=push))

"""The HTTP server on a loopback port."""

from __future__ import annotations

import logging
import socket
from contextlib import suppress
from functools import partial

import httpx
import pytest
import trio

import catalog_agent.http.connection
from catalog._cluster.config.agent import AgentConfig
from catalog.errors import StartError
from catalog_agent.http.app import build_app
from catalog_agent.http.endpoint import Site
from catalog_agent.http.server import serve_http
from catalog_agent.http.settings import HttpSettings
from catalog_agent.registry import open_agent
from quorum import Config


@pytest.fixture
async def agent():
    """A server that is the leader."""
    config = AgentConfig(
        "n1",
        server=True,
        bind="127.0.0.1:0",
        bootstrap_expect=1,
        raft=Config(heartbeat=0.02, election_timeout=0.15, disk_grace=2.0),
    )
    async with open_agent(config) as agent:
        await agent.wait_leader()
        yield agent


@pytest.fixture
async def address(agent, nursery):
    """The address of its HTTP server."""
    return await nursery.start(serve_http, build_app(Site(agent, "n1", "dc1")), "127.0.0.1:0")


CLOSING = b"GET /v1/status/leader HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n"


def client(address) -> httpx.AsyncClient:
    host, port = address
    return httpx.AsyncClient(
        base_url=f"http://{host}:{port}/v1/", trust_env=False, verify=False, timeout=10.0
    )


async def exchange(address, data: bytes) -> bytes:
    """Send bytes over a new connection, and return the response."""
    answer = b""
    async with await trio.open_tcp_stream(*address) as stream, trio.open_nursery() as nursery:
        nursery.start_soon(send, stream, data)
        with trio.move_on_after(5), suppress(trio.BrokenResourceError):
            while part := await stream.receive_some():
                answer += part
        nursery.cancel_scope.cancel()
    return answer


async def send(stream: trio.SocketStream, data: bytes) -> None:
    with suppress(trio.BrokenResourceError):  # the server does not read all of it
        await stream.send_all(data)


@pytest.mark.parametrize("query", ["", "&logjson"])
async def test_the_log_is_streamed(address, query):
    """It has the requested level. A client that disconnects leaves nothing behind."""
    log, before = logging.getLogger("catalog"), list(logging.getLogger().handlers)
    log.setLevel(logging.INFO)
    async with await trio.open_tcp_stream(*address) as stream:
        ask = f"GET /v1/agent/monitor?loglevel=warn{query} HTTP/1.1\r\nhost: x\r\n\r\n"
        await stream.send_all(ask.encode())
        found = await stream.receive_some()
        assert b"200" in found
        log.info("quiet")
        log.warning("loud")
        while b"loud" not in found:
            found += await stream.receive_some()
        assert b"quiet" not in found
        assert not query or b'"@level": "warning"' in found
    with trio.fail_after(5):
        while before != logging.getLogger().handlers:  # noqa: ASYNC110
            await trio.sleep(0.01)


@pytest.mark.long
async def test_a_connection_is_closed_after_its_idle_timeout(agent, nursery, monkeypatch):
    """The time starts after the last response: a blocking query is not idle."""
    monkeypatch.setattr(catalog_agent.http.connection, "IDLE_SECONDS", 0.3)
    address = await nursery.start(serve_http, build_app(Site(agent, "n1", "dc1")), "127.0.0.1:0")
    index = await agent.put("a", b"1")
    waiting = f"GET /v1/kv/a?raw&wait=1s&index={index} HTTP/1.1\r\nhost: x\r\n\r\n".encode()
    begun = trio.current_time()
    answer = await exchange(address, waiting)

    assert answer.startswith(b"HTTP/1.1 200")
    assert answer.endswith(b"\r\n\r\n1")
    assert 1.3 <= trio.current_time() - begun < 5


async def test_a_connection_survives_an_early_response(address):
    """The rest of a short body is dropped. After a long one, the connection ends."""
    head = "POST /v1/status/leader HTTP/1.1\r\nhost: x\r\ncontent-length: {}\r\n\r\n"
    async with await trio.open_tcp_stream(*address) as stream:
        await stream.send_all(head.format(4).encode() + b"ab")
        await trio.sleep(0.1)
        await stream.send_all(b"cd")
        assert (await stream.receive_some()).startswith(b"HTTP/1.1 405")
        await stream.send_all(CLOSING)
        assert (await stream.receive_some()).startswith(b"HTTP/1.1 200")
    answer = await exchange(address, head.format(10**9).encode() + bytes(200_000))
    assert b"connection: close" in answer.lower()


async def test_one_connection_serves_many_requests(address):
    """Keys are written and read."""
    async with client(address) as web:
        for number in range(20):
            assert (await web.put("kv/a", content=b"%d" % number)).json() is True
        assert b"19" == (await web.get("kv/a?raw")).content


@pytest.mark.parametrize(
    ("path", "size"), [("kv/a", 524289), ("session/create", 3 * 1024 * 1024)], ids=["kv", "json"]
)
async def test_a_large_body_is_refused(address, path, size):
    """The status is 413 for values and for JSON, before the whole body has arrived."""
    head = f"PUT /v1/{path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\ncontent-length: {size}"

    answer = await exchange(address, head.encode() + b"\r\n\r\n" + bytes(size))

    assert answer.startswith(b"HTTP/1.1 413")


async def test_a_blocking_query_ends_with_its_connection(agent, address):
    """Other clients can use its place."""
    async with client(address) as web:
        index = (await web.get("kv/x")).headers["X-Consul-Index"]
        with trio.move_on_after(0.1):
            await web.get("kv/x", params={"index": index, "wait": "600s"})
    with trio.fail_after(5):
        async with client(address) as web:
            assert (await web.put("kv/x", content=b"1")).json() is True


@pytest.mark.parametrize(
    "data",
    [
        b"\x00\x01\x02\r\n\r\n",
        b"GET /v1/kv/a HTTP/1.1\r\n" + b"x: " + b"y" * 40_000 + b"\r\n\r\n",
        b"PUT /v1/kv/a HTTP/1.1\r\nhost: x\r\ncontent-length: -5\r\n\r\n",
    ],
)
async def test_an_invalid_request_closes_its_connection(address, data):
    """Other connections are not affected."""
    answer = await exchange(address, data)

    assert answer == b"" or answer.startswith(b"HTTP/1.1 4")
    async with client(address) as web:
        assert 200 == (await web.get("status/leader")).status_code


PUT = b"PUT /v1/kv/a HTTP/1.1\r\nhost: x\r\n"
GET = b"GET /v1/kv/a?raw HTTP/1.1\r\nhost: x\r\n"
LAST = GET + b"connection: close\r\n\r\n"
CHUNKED = PUT + b"transfer-encoding: chunked\r\n\r\n"


@pytest.mark.parametrize(
    ("data", "statuses"),
    [
        (PUT + b"content-length: 2\r\n\r\nab" + GET + b"\r\n" + LAST, [200, 200, 200]),
        (CHUNKED + b"1\r\na\r\n1\r\nb\r\n0\r\norigin: a trailer\r\n\r\n" + LAST, [200, 200]),
        (
            PUT + b"connection: upgrade\r\nupgrade: h2c\r\ncontent-length: 2\r\n\r\nab" + LAST,
            [200, 200],
        ),
        (PUT + b"expect: 100-continue\r\ncontent-length: 2\r\n\r\nab" + LAST, [100, 200, 200]),
        (PUT + b"content-length: 2\r\n\r\nabGET http://x/v1/kv/a?raw HTTP/1.0\r\n\r\n", [200, 200]),
        (GET + b"\r\nnonsense\r\n\r\n" + LAST, [404, 400]),
        (CHUNKED + b"1\r\na\r\nnonsense\r\n" + LAST, [400]),
        (PUT + b"content-length: 1\r\ntransfer-encoding: chunked\r\n\r\n0\r\n\r\n", [400]),
        (GET + b"host: y\r\n\r\n", [400]),
        (b"CONNECT x:80 HTTP/1.1\r\nhost: x\r\n\r\n", [400]),
        (GET + b"x: " + b"y" * 200_000, [431]),
        (CHUNKED + b"0\r\nx: " + b"y" * 200_000, [431]),
    ],
    ids=range(12),
)
async def test_requests_are_answered_in_order_until_one_is_invalid(agent, address, data, statuses):
    """A value is written completely or not at all, however its body is sent."""
    answer = await exchange(address, data)

    assert statuses == [
        int(response[:3]) for response in answer.split(b"HTTP/1.1 ")[1:] if response[:3].isdigit()
    ]
    if statuses[-1] == 200:
        assert answer.endswith(b"\r\n\r\nab")
    else:
        assert await agent.get("a") is None


async def test_the_connections_of_one_client_are_limited(agent, nursery):
    """One more gets status 429, and is closed."""
    serve = partial(serve_http, settings=HttpSettings(connections_per_client_max=3))
    address = await nursery.start(serve, build_app(Site(agent, "n1", "dc1")), "127.0.0.1:0")
    streams = [await trio.open_tcp_stream(*address) for _ in range(3)]
    await trio.sleep(0.1)

    assert (await exchange(address, b"")).startswith(b"HTTP/1.1 429")

    for stream in streams:
        await stream.aclose()
    answers = []
    for _ in range(100):
        answers.append(await exchange(address, CLOSING))
        if answers[-1].startswith(b"HTTP/1.1 200"):
            return
        await trio.sleep(0.05)
    pytest.fail(f"no place became free: {answers[-1]!r}")


async def test_the_server_stops_at_once(agent):
    """Connections are closed, also those of blocking queries and of clients that do not read."""
    async with trio.open_nursery() as nursery:
        app = build_app(Site(agent, "n1", "dc1"))
        address = await nursery.start(serve_http, app, "127.0.0.1:0")
        async with client(address) as web:
            await web.put("kv/a", content=bytes(500_000))
            index = (await web.get("kv/a")).headers["X-Consul-Index"]
        waiting = await trio.open_tcp_stream(*address)
        await waiting.send_all(f"GET /v1/kv/a?index={index} HTTP/1.1\r\nhost: x\r\n\r\n".encode())
        lazy = await trio.open_tcp_stream(*address)
        await lazy.send_all(b"GET /v1/kv/a?raw HTTP/1.1\r\nhost: x\r\n\r\n" * 40)
        await trio.sleep(0.3)
        with trio.fail_after(2):
            nursery.cancel_scope.cancel()
            await trio.lowlevel.checkpoint_if_cancelled()
    await waiting.aclose()
    await lazy.aclose()


async def test_a_port_in_use_is_an_error_with_the_address(agent, address):
    """The server does not start."""
    app = build_app(Site(agent, "n1", "dc1"))

    with pytest.raises(StartError, match=str(address[1])):
        await serve_http(app, f"127.0.0.1:{address[1]}")


async def test_a_snapshot_can_be_saved_and_restored(address):
    """It is compressed. An invalid one changes nothing."""
    async with client(address) as web:
        await web.put("kv/a", content=b"before")
        saved = await web.get("snapshot")
        assert b"\x1f\x8b" == saved.content[:2]
        await web.put("kv/a", content=b"after")

        assert 200 == (await web.put("snapshot", content=saved.content)).status_code
        assert b"before" == (await web.get("kv/a?raw")).content
        for garbage in (b"", b"garbage", saved.content[:-9]):
            assert 400 == (await web.put("snapshot", content=garbage)).status_code
        assert b"before" == (await web.get("kv/a?raw")).content


async def test_a_change_ends_a_blocking_query(address):
    """It does not wait for its full time."""
    answers = []
    async with client(address) as web, trio.open_nursery() as nursery:
        index = (await web.get("kv/new")).headers["X-Consul-Index"]

        async def wait():
            answers.append(await web.get("kv/new", params={"index": index, "wait": "9s"}))

        nursery.start_soon(wait)
        await trio.sleep(0.1)
        began = trio.current_time()
        await web.put("kv/new", content=b"1")

    assert trio.current_time() - began < 2.0
    assert 200 == answers[0].status_code


async def test_many_blocking_queries_do_not_delay_others(address):
    """Each has a connection of its own."""
    async with trio.open_nursery() as nursery:
        for number in range(30):
            web = await _entered(client(address))
            index = (await web.get(f"kv/other{number}")).headers["X-Consul-Index"]
            nursery.start_soon(partial(web.get, f"kv/other{number}?index={index}&wait=60s"))
        await trio.sleep(0.3)
        async with client(address) as web:
            with trio.fail_after(5):
                assert 200 == (await web.get("catalog/nodes")).status_code
        nursery.cancel_scope.cancel()


async def _entered(web: httpx.AsyncClient) -> httpx.AsyncClient:
    await web.__aenter__()
    return web


async def test_a_unix_socket_serves_the_same_api(agent, socket_path):
    """A file that a stopped process left behind is replaced, and the socket's is removed."""
    path = socket_path
    app = build_app(Site(agent, "n1", "dc1"))
    with socket.socket(socket.AF_UNIX) as old:
        old.bind(str(path))
    async with trio.open_nursery() as nursery:
        await nursery.start(serve_http, app, f"unix://{path}")
        with pytest.raises(StartError, match="in use"):
            await serve_http(app, f"unix://{path}")
        async with await trio.open_unix_socket(str(path)) as stream:
            await stream.send_all(CLOSING)
            assert (await stream.receive_some()).startswith(b"HTTP/1.1 200")
        nursery.cancel_scope.cancel()
    assert not path.exists()


async def test_all_addresses_include_ipv4(agent, nursery):
    """`[::]` means all addresses of the machine."""
    _, port = await nursery.start(serve_http, build_app(Site(agent, "n1", "dc1")), "[::]:0")

    for host in ("127.0.0.1", "::1"):
        assert (await exchange((host, port), CLOSING)).startswith(b"HTTP/1.1 200")


async def test_a_client_that_stops_reading_is_disconnected(address, monkeypatch, caplog):
    """Its response would otherwise stay in memory forever."""
    monkeypatch.setattr(catalog_agent.http.connection, "SEND_SECONDS_MAX", 0.5)
    async with client(address) as web:
        for number in range(16):
            await web.put(f"kv/{number}", content=bytes(500_000))
    async with await trio.open_tcp_stream(*address) as stream:
        await stream.send_all(b"GET /v1/kv/?recurse HTTP/1.1\r\nhost: x\r\n\r\n")
        with trio.fail_after(60), caplog.at_level("INFO"):
            while "does not read its response" not in caplog.text:  # noqa: ASYNC110
                await trio.sleep(0.05)
        received = 0
        with trio.fail_after(60), suppress(trio.BrokenResourceError):
            while part := await stream.receive_some():
                received += len(part)

    assert 0 < received < 8_000_000

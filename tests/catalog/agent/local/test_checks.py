"""Health checks against real sockets."""

from __future__ import annotations

import sys
from contextlib import suppress
from random import Random

import pytest
import trio
from attrs import evolve

from catalog import HttpCheck, Service, Status, TcpCheck
from catalog._agent.local.checks import CheckRunner
from catalog._cluster.callers import UNRESTRICTED as ANYONE
from catalog.errors import NoLeader
from tests.catalog.agent.local.fake_catalog import Catalog, registrar_for

ANSWERS = {
    "/fine": b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok",
    "/busy": b"HTTP/1.1 429 Too Many\r\nContent-Length: 0\r\n\r\n",
    "/away": b"HTTP/1.1 302 Found\r\nLocation: /fine\r\nContent-Length: 0\r\n\r\n",
    "/circle": b"HTTP/1.1 302 Found\r\nLocation: /circle\r\nContent-Length: 0\r\n\r\n",
    "/broken": b"HTTP/1.1 500 Oops\r\nContent-Length: 0\r\n\r\n",
    "/chatty": b"HTTP/1.1 200 OK\r\nContent-Length: 100000\r\n\r\n" + b"x" * 100_000,
    "/rude": b"nonsense\r\n\r\n",
}


@pytest.fixture
async def checker():
    """A checker whose registrar never reaches a catalog."""
    catalog = Catalog()
    catalog.down, catalog.seconds = True, 0.0
    return CheckRunner(registrar_for(catalog), random=Random(1))


@pytest.fixture
async def server(nursery):
    """The base URL of a minimal HTTP server."""

    async def serve(stream: trio.SocketStream) -> None:
        request = b""
        while b"\r\n\r\n" not in request:
            request += await stream.receive_some(65536)
        path = request.split()[1].decode()
        if path == "/silent":
            await trio.sleep_forever()
        with suppress(trio.BrokenResourceError):
            await stream.send_all(ANSWERS[path])

    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    nursery.start_soon(trio.serve_listeners, serve, [listener])
    return f"127.0.0.1:{listener.socket.getsockname()[1]}"


@pytest.mark.long
@pytest.mark.parametrize(
    ("path", "status", "says"),
    [
        ("/fine", Status.PASSING, "200 OK: ok"),
        ("/busy", Status.WARNING, "429"),
        ("/away", Status.PASSING, "200 OK: ok"),
        ("/circle", Status.CRITICAL, "redirects"),
        ("/broken", Status.CRITICAL, "500 Oops"),
        ("/chatty", Status.PASSING, "xxx"),
        ("/rude", Status.CRITICAL, "GET http://"),
        ("/silent", Status.CRITICAL, "no answer within 0.2 s"),
    ],
)
async def test_the_http_status_decides_the_check_status(checker, server, path, status, says):
    """2xx passes, 429 warns, all else is critical; redirects are followed, but not for ever."""
    timeout = 0.2 if path == "/silent" else 10.0
    found, output = await checker.probe(HttpCheck(f"http://{server}{path}", timeout=timeout))

    assert status is found
    assert says in output
    assert len(output) < 5000


async def test_a_tcp_check_tests_whether_the_port_is_open(checker, server, unused_address):
    """It passes if the connection opens, and is critical otherwise."""
    assert Status.PASSING is (await checker.probe(TcpCheck(server)))[0]
    assert Status.CRITICAL is (await checker.probe(TcpCheck(unused_address)))[0]
    for impossible in ("nonsense", "no..host:80"):
        assert Status.CRITICAL is (await checker.probe(TcpCheck(impossible)))[0]


async def test_invalid_urls_are_critical(checker, unused_address):
    """An invalid URL fails the check instead of raising."""
    for url in ("ftp://x/", "http://", "no-url", f"http://{unused_address}/"):
        assert Status.CRITICAL is (await checker.probe(HttpCheck(url)))[0]


async def test_without_httpx_a_check_says_what_to_install(checker, monkeypatch):
    """The extra is optional."""
    monkeypatch.setitem(sys.modules, "httpx", None)

    status, output = await checker.probe(HttpCheck("http://127.0.0.1/"))

    assert Status.CRITICAL is status
    assert "pip install 'quorumkit[checks]'" in output


async def test_checks_run_while_their_service_is_registered(
    checker, server, nursery, eventually, unused_address
):
    """Results reach the record; a new definition replaces the old; removal ends them."""
    local = checker._registrar.local
    nursery.start_soon(checker.run)

    async def register(address: str) -> None:
        check = TcpCheck(address, interval=0.02, id="c")
        with pytest.raises(NoLeader):
            await checker._registrar.register(ANYONE, Service("web", checks=[check]))

    async def passes() -> bool:
        return local.states["c"].status is Status.PASSING

    async def fails() -> bool:
        return local.states["c"].status is Status.CRITICAL

    await register(server)
    await eventually(passes)
    await register(unused_address)
    await eventually(fails)
    with pytest.raises(NoLeader):
        await checker._registrar.deregister(ANYONE, "web")
    assert {} == local.states
    nursery.cancel_scope.cancel()


async def test_each_probe_opens_a_connection_without_cookies(checker, nursery):
    """A check must notice if no new connections are accepted; and cookies belong to one service."""
    requests = []

    async def serve(stream: trio.SocketStream) -> None:
        async for data in stream:
            requests.append((stream, data))
            await stream.send_all(
                b"HTTP/1.1 200 OK\r\nSet-Cookie: id=1; Path=/\r\nContent-Length: 0\r\n\r\n"
            )

    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    nursery.start_soon(trio.serve_listeners, serve, [listener])
    check = HttpCheck(f"http://127.0.0.1:{listener.socket.getsockname()[1]}/")
    for _ in range(3):
        assert Status.PASSING is (await checker.probe(check))[0]
    nursery.cancel_scope.cancel()

    assert 3 == len({stream for stream, _ in requests})
    assert not [data for _, data in requests if b"cookie" in data.lower()]


@pytest.mark.long
async def test_checks_do_not_wait_for_services_that_hang(checker, server, nursery, eventually):
    """Two hundred probes without an answer delay no other."""
    checks = [HttpCheck(f"http://{server}/silent", interval=0.01, timeout=60.0)] * 200
    checks = [evolve(check, id=f"stuck {number}") for number, check in enumerate(checks)]
    checks.append(HttpCheck(f"http://{server}/fine", interval=0.01, id="well"))
    for check in checks:
        with pytest.raises(NoLeader):
            await checker._registrar.register_check(ANYONE, check)
    nursery.start_soon(checker.run)

    async def passes() -> bool:
        return checker._registrar.local.states["well"].status is Status.PASSING

    await eventually(passes)
    nursery.cancel_scope.cancel()


async def test_registering_again_does_not_postpone_a_probe(checker, server, nursery, eventually):
    """Some clients register their services every few seconds."""
    nursery.start_soon(checker.run)
    service = Service("web", checks=[TcpCheck(server, interval=0.2, id="c")])

    async def passes() -> bool:
        with pytest.raises(NoLeader):
            await checker._registrar.register(ANYONE, service)
        return checker._registrar.local.states["c"].status is Status.PASSING

    await eventually(passes)
    nursery.cancel_scope.cancel()

"""Probes against real sockets and programs: datagrams, gRPC, scripts, requests of other kinds."""

from __future__ import annotations

import ssl
import sys
from contextlib import suppress
from random import Random

import pytest
import trio
import trustme

from catalog import Node, Status
from catalog._agent.local.checks import CheckRunner, alias_result
from catalog._agent.local.probes import PROBES
from catalog._registry.services.checks import (
    AliasCheck,
    GrpcCheck,
    HttpCheck,
    ScriptCheck,
    UdpCheck,
)
from catalog._registry.services.values import CheckState, Instance, NodeView, Service
from tests.catalog.agent.local.fake_catalog import Catalog, registrar_for

SERVING = b"\0\0\0\0\2\x08\x01"
"""gRPC's health message: not compressed, two bytes, state 1."""


@pytest.fixture
async def checker():
    """A checker that may run scripts."""
    checker = CheckRunner(registrar_for(Catalog()), random=Random(1), scripts=True)
    async with checker._clients.closing():
        yield checker


def program(text: str) -> tuple[str, ...]:
    """Return the arguments that run a line of Python."""
    return (sys.executable, "-c", text)


@pytest.mark.parametrize(
    ("text", "status", "says"),
    [
        ("print('fine')", Status.PASSING, "fine"),
        ("print('so so'); raise SystemExit(1)", Status.WARNING, "so so"),
        ("raise SystemExit(2)", Status.CRITICAL, ""),
        ("import sys; print('x' * 100_000); sys.stderr.write('y')", Status.PASSING, "xxx"),
    ],
)
async def test_a_scripts_exit_code_is_the_state(checker, text, status, says):
    """0 passes, 1 warns, any other is critical; the output is kept as far as it fits."""
    found, output = await checker.probe(ScriptCheck(program(text)))

    assert status is found
    assert says in output
    assert len(output) <= 4096


@pytest.mark.parametrize(("needed", "status"), [(1.0, Status.PASSING), (2.1, Status.CRITICAL)])
async def test_an_agent_stall_does_not_fail_the_check(
    autojump_clock, checker, monkeypatch, needed, status
):
    """The agent stalls for longer than the timeout. A slow service still fails."""

    async def probe(*_):
        await trio.sleep(0.1)
        autojump_clock.jump(30)
        await trio.sleep(needed)
        return Status.PASSING, ""

    monkeypatch.setitem(PROBES, ScriptCheck, probe)
    assert status is (await checker.probe(ScriptCheck(("any",), timeout=2.0)))[0]


@pytest.mark.long
async def test_a_script_that_takes_too_long_is_killed(checker):
    """A missing script, or one on an agent without scripts, is critical too."""
    with trio.fail_after(20):
        slow = ScriptCheck(program("import time; time.sleep(60)"), timeout=0.3)
        found, output = await checker.probe(slow)
    assert (Status.CRITICAL, "no answer within 0.3 s") == (found, output)
    assert "cannot run" in (await checker.probe(ScriptCheck(("/does/not/exist",))))[1]

    careful = CheckRunner(checker._registrar, random=Random(1))
    found, output = await careful.probe(ScriptCheck(program("print('fine')")))
    assert (Status.CRITICAL, True) == (found, "enable_script_checks" in output)


@pytest.mark.long
async def test_a_slow_script_is_killed_with_its_children(checker, tmp_path):
    """Otherwise they would accumulate, one with every interval."""
    sign = tmp_path / "alive"
    child = f"while true; do touch {sign}; sleep 0.05; done"
    script = ScriptCheck(("/bin/sh", "-c", f"sh -c '{child}' & echo begun; wait"), timeout=0.5)
    with trio.fail_after(20):
        assert "no answer within 0.5 s" == (await checker.probe(script))[1]
    await trio.sleep(0.2)
    sign.unlink(missing_ok=True)
    await trio.sleep(0.3)

    assert not sign.exists()


@pytest.mark.long
async def test_a_script_ends_before_its_background_processes(checker, tmp_path):
    """They keep its output open, and neither delay the result nor change it."""
    sign = tmp_path / "ended"
    child = f"until test -e {sign}; do sleep 0.05; done"
    script = ScriptCheck(("/bin/sh", "-c", f"({child}) & echo fine"), timeout=20.0)
    try:
        with trio.fail_after(15):
            assert (Status.PASSING, "fine\n") == await checker.probe(script)
    finally:
        sign.touch()


async def test_a_udp_check_is_critical_only_if_the_port_is_closed(checker, unused_address):
    """Silence is no fault: many servers do not answer an empty datagram."""
    with trio.socket.socket(type=trio.socket.SOCK_DGRAM) as socket:
        await socket.bind(("127.0.0.1", 0))
        port = socket.getsockname()[1]
        found, _ = await checker.probe(UdpCheck(f"127.0.0.1:{port}"))
    assert Status.PASSING is found
    for dead in (unused_address, "no..host:80"):
        assert Status.CRITICAL is (await checker.probe(UdpCheck(dead)))[0]


async def http2_server(task_status, body: bytes, status: bytes = b"200") -> None:
    """Answer gRPC calls on a free port; reports its address."""
    h2 = pytest.importorskip("h2.connection", reason="HTTP/2 is an extra of httpx")
    from h2.config import H2Configuration  # noqa: PLC0415
    from h2.events import StreamEnded  # noqa: PLC0415

    async def serve(stream: trio.SocketStream) -> None:
        connection = h2.H2Connection(H2Configuration(client_side=False))
        connection.initiate_connection()
        await stream.send_all(connection.data_to_send())
        async for data in stream:
            for event in connection.receive_data(data):
                if isinstance(event, StreamEnded):
                    headers = [(b":status", status), (b"content-type", b"application/grpc")]
                    connection.send_headers(event.stream_id, headers)
                    connection.send_data(event.stream_id, body)
                    connection.send_headers(
                        event.stream_id, [(b"grpc-status", b"0")], end_stream=True
                    )
            await stream.send_all(connection.data_to_send())

    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
    task_status.started(f"127.0.0.1:{listeners[0].socket.getsockname()[1]}")
    await trio.serve_listeners(serve, listeners)


@pytest.mark.parametrize(
    ("body", "status", "expected"),
    [
        (SERVING, b"200", Status.PASSING),
        (SERVING[:-1] + b"\x02", b"200", Status.CRITICAL),
        (b"", b"200", Status.CRITICAL),
        (SERVING, b"503", Status.CRITICAL),
    ],
)
async def test_a_grpc_check_uses_the_health_checking_protocol(
    checker, nursery, body, status, expected
):
    """SERVING passes; another state, none, or an error is critical."""

    async def serve(task_status) -> None:
        await http2_server(task_status, body, status)

    with trio.fail_after(20):
        address = await nursery.start(serve)
        found, output = await checker.probe(GrpcCheck(f"{address}/web"))
    assert (expected, address in output) == (found, True)
    nursery.cancel_scope.cancel()


async def test_grpc_without_a_server_is_critical(checker, unused_address):
    """The output explains the error."""
    found, output = await checker.probe(GrpcCheck(unused_address))

    assert Status.CRITICAL is found
    assert output.startswith("gRPC check")


async def test_an_http_check_sends_the_configured_request(checker, nursery):
    """Method, headers and body are those of the check."""
    heard = []

    async def serve(stream: trio.SocketStream) -> None:
        request = b""
        while not request.endswith(b"hello"):
            request += await stream.receive_some(65536)
        heard.append(request)
        await stream.send_all(b"HTTP/1.1 204 No\r\nContent-Length: 0\r\n\r\n")

    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    nursery.start_soon(trio.serve_listeners, serve, [listener])
    url = f"http://127.0.0.1:{listener.socket.getsockname()[1]}/health"
    check = HttpCheck(url, method="POST", headers={"X-Who": "me"}, body="hello")
    found, output = await checker.probe(check)

    assert (Status.PASSING, True) == (found, output.startswith(f"POST {url}: 204"))
    assert heard[0].startswith(b"POST /health")
    assert b"x-who: me" in heard[0].lower()
    nursery.cancel_scope.cancel()


def test_an_alias_check_copies_its_target():
    """It has the worst status of the service and its node, and is critical without a target."""
    node, sick = Node("n", "h"), CheckState("c", Status.WARNING)
    mirror = CheckState("m", Status.CRITICAL)
    web = Instance(node, Service("web"), None, (sick, mirror), 1, 1)
    view = NodeView(node, CheckState("serfHealth", Status.PASSING), 1, 1, (web,), (mirror,))

    assert Status.WARNING is alias_result(AliasCheck("web"), view, "m")[0]
    assert Status.PASSING is alias_result(AliasCheck(node="n"), view, "m")[0]
    assert Status.CRITICAL is alias_result(AliasCheck("db"), view, "m")[0]
    assert Status.CRITICAL is alias_result(AliasCheck("web"), None, "m")[0]


async def test_a_check_may_name_its_server_and_refuse_redirects(checker, nursery):
    """Services are checked by address, but their certificates have names."""
    context, names = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), []
    trustme.CA().issue_cert("web.example").configure_cert(context)
    context.sni_callback = lambda _socket, name, _context: names.append(name)

    async def serve(stream):
        with suppress(trio.BrokenResourceError):
            await stream.receive_some()
            await stream.send_all(b"HTTP/1.1 302 Go\r\nLocation: /\r\nContent-Length: 0\r\n\r\n")

    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    nursery.start_soon(trio.serve_listeners, serve, [trio.SSLListener(listener, context)])
    url = f"https://127.0.0.1:{listener.socket.getsockname()[1]}/"
    check = HttpCheck(
        url, tls_skip_verify=True, tls_server_name="web.example", follow_redirects=False
    )

    assert (Status.CRITICAL, f"GET {url}: 302 Go: ") == await checker.probe(check)
    assert ["web.example"] == names


async def test_a_silent_udp_service_passes_with_a_short_timeout(checker, autojump_clock):
    """Silence is not an error."""
    with trio.socket.socket(type=trio.socket.SOCK_DGRAM) as silent:
        await silent.bind(("127.0.0.1", 0))
        check = UdpCheck(f"127.0.0.1:{silent.getsockname()[1]}", timeout=0.5)
        assert Status.PASSING is (await checker.probe(check))[0]


async def test_an_unexpected_error_of_a_probe_does_not_stop_the_agent(checker, monkeypatch):
    """The check is on the agent's disk, so it would stop the agent after each restart."""
    monkeypatch.setitem(PROBES, UdpCheck, lambda *_: 1 / 0)
    status, output = await checker.probe(UdpCheck("127.0.0.1:1"))

    assert Status.CRITICAL is status
    assert "ZeroDivisionError" in output


async def test_custom_headers_do_not_follow_a_redirect_to_another_host(checker, nursery):
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    port, has_header = listener.socket.getsockname()[1], []
    targets = iter([b"/same", b"http://localhost:%d/other" % port, b"/further"])

    async def serve(stream):
        has_header.append(b"private" in await stream.receive_some())
        status = b"302 Go\r\nLocation: " + target if (target := next(targets, b"")) else b"200 OK"
        await stream.send_all(b"HTTP/1.1 %b\r\nContent-Length: 0\r\n\r\n" % status)

    nursery.start_soon(trio.serve_listeners, serve, [listener])
    check = HttpCheck(f"http://127.0.0.1:{port}/", headers={"X-Api-Key": "private"})

    assert Status.PASSING is (await checker.probe(check))[0]
    assert [True, True, False, False] == has_header

"""All adapters follow the same rules, against small HTTP servers with scripted faults."""

import asyncio
import copy
import io
import socket
import ssl
import subprocess
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import aiohttp
import httpx
import httpx2
import pytest
import requests
import trio
import trio.testing
import trustme
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from urllib3 import Retry

from apps.balancer.tests.conftest import (
    ADAPTERS,
    ERRORS,
    TEST_TIMEOUT,
    by_aiohttp,
    by_async_httpx,
    by_async_httpx2,
    by_httpx,
    by_httpx2,
    by_requests,
    by_streaming_requests,
    wait_until,
)
from catalog import Service
from catalog_balancer import BalancerConfig, Balancers
from catalog_balancer.aiohttp import Middleware
from catalog_balancer.balancer import DEADLINE_SECONDS_MIN
from catalog_balancer.httpx import AsyncTransport, Transport
from catalog_balancer.requests import Adapter
from quorumkit import free_ports

IN_TURN = BalancerConfig(
    policy="round_robin", key_header="User", wait=60, ejection=600, ejection_max=600
)
RAW_ANSWERS = {
    "silence": b"",
    "half": b"HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\na",
    "half of a stream": b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n",
    "half of a large body": b"HTTP/1.1 200 OK\r\nContent-Length: 9999999\r\n\r\na",
    "stream": b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\na",
    "upgrade": b"HTTP/1.1 101 OK\r\nUpgrade: chat\r\nContent-Length: 0\r\n\r\n",
    "other protocol": b"220 mail ready\r\n\r\n",
}
UNFINISHED_ANSWERS = {
    "endless stream": RAW_ANSWERS["half of a stream"],
    "slow body": RAW_ANSWERS["half"],
}


class Handler(BaseHTTPRequestHandler):
    server: Any
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self):
        self.server.opened.append(self)
        with suppress(OSError):
            super().handle()
        self.server.closed.append(self)

    def handle_expect_100(self):
        if self.server.fault != 503:
            return super().handle_expect_100()
        self.send_error(503)
        return False

    def answer(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        fault = self.server.fault
        self.server.seen.append((self.command, self.headers["Host"], self.path, body))
        self.server.headers.append(self.headers)
        if fault == "closes idle" and self in self.server.used:
            self.close_connection = True
            return
        self.server.used.append(self)
        if fault in UNFINISHED_ANSWERS:
            self.wfile.write(UNFINISHED_ANSWERS[fault])
            self.server.may_close.wait(TEST_TIMEOUT)
            self.close_connection = True
            return
        if fault == "frozen":
            self.rfile.read()
        if fault == "TLS error":
            socket.socket.sendall(self.connection, b"This is not encrypted.")
        if fault in ("frozen", "TLS error") or fault in RAW_ANSWERS:
            self.wfile.write(RAW_ANSWERS.get(fault, b""))
            self.close_connection = True
            return
        moved = self.path == "/old"
        self.send_response(fault if isinstance(fault, int) else 302 if moved else 200)
        self.send_header("Location", "/new")
        self.send_header("Content-Length", str(len(self.server.name)))
        self.end_headers()
        self.wfile.write(self.server.name.encode())

    do_GET = do_PUT = do_POST = do_CONNECT = answer  # noqa: N815

    def log_message(self, *_):
        pass


@pytest.fixture
def serve():
    """Start a server that answers with its name."""
    with ExitStack() as stack:

        def serve(name, fault=None, tls=None):
            server = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Handler))
            if tls is not None:
                server.socket = tls.wrap_socket(server.socket, server_side=True)
            vars(server).update(name=name, fault=fault, seen=[], opened=[], closed=[])
            vars(server).update(headers=[], used=[], may_close=threading.Event())
            threading.Thread(target=server.serve_forever, args=[0.01]).start()
            stack.callback(server.shutdown)
            return server

        yield serve


@pytest.fixture
def provide(agent, serve):
    """Start an instance of `web`, and register it."""

    def provide(name, fault=None, tls=None):
        server = None if fault == "closed" else serve(name, fault, tls)
        port = server.server_port if server else free_ports(1)[0]
        agent.register(Service("web", id=name, port=port))
        return server

    return provide


def outcome(send, *request):
    """Return the status of a request, or `error`."""
    try:
        return send(*request)[0]
    except ERRORS:
        return "error"


def ejected(balancers):
    """Return the IDs of the ejected instances."""
    found = balancers["web"].statistics()
    return "".join(stats.endpoint.row.service.id for stats in found if stats.ejected)


@pytest.fixture
def balancers(agent):
    with Balancers(agent.address, config=IN_TURN, services={"none": BalancerConfig(wait=0.5)}) as b:
        yield b


def test_a_request_keeps_its_host_path_and_body(adapter, balancers, provide):
    """Redirects stay with the service, and other hosts are called as usual."""
    a = provide("a")
    with adapter(balancers) as send:
        assert (200, "a") == send("PUT", "http://web/x%20y?q=1", b"text")
        send("GET", "http://web.service.consul/old")
        send("GET", f"http://127.0.0.1:{a.server_port}/direct")

    assert [
        ("PUT", "web", "/x%20y?q=1", b"text"),
        ("GET", "web.service.consul", "/old", b""),
        ("GET", "web.service.consul", "/new", b""),
        ("GET", f"127.0.0.1:{a.server_port}", "/direct", b""),
    ] == a.seen


FAILURES = {
    # The fault; what the caller gets for an idempotent request and for another; if it ejects.
    "closed": (200, 200, True),
    "silence": (200, "error", True),
    "other protocol": (200, "error", True),
    "half": (200, "error", True),
    "frozen": (200, "error", True),
    503: (200, 503, False),
    500: (500, 500, False),
    404: (404, 404, False),
}


@pytest.mark.parametrize(
    "fault",
    [
        pytest.param(failure, marks=[pytest.mark.long] * (failure == "frozen"))
        for failure in FAILURES
    ],
)
@pytest.mark.parametrize(
    "kind", ["PUT", "POST", pytest.param("POST with a key", marks=pytest.mark.long)]
)
def test_a_failed_request_is_retried_only_if_that_is_safe(adapter, balancers, provide, fault, kind):
    """Of two requests one goes to the faulty instance first. Only a safe one is retried."""
    a, b = provide("a", fault), provide("b")
    method, headers = kind.split()[0], {"Idempotency-Key": "1"} if "key" in kind else {}
    expected, ejects = FAILURES[fault][kind == "POST"], FAILURES[fault][2]
    with adapter(balancers, timeout=1.0 if fault == "frozen" else TEST_TIMEOUT) as send:
        found = [outcome(send, method, "http://web/", b"text", headers) for _ in range(2)]

    assert {200, expected} == set(found)
    assert found.count(200) * [(method, "web", "/", b"text")] == b.seen
    assert a is None or 1 == len(a.seen)
    assert "a" * ejects == ejected(balancers)
    assert not any(stats.in_flight for stats in balancers["web"].statistics())


@pytest.mark.parametrize("adapter", [*ADAPTERS, by_streaming_requests], ids=lambda a: a.__name__)
@pytest.mark.parametrize("fault", ["half of a stream", "half of a large body", "stream"])
def test_the_outcome_of_a_request_is_recorded_when_its_body_ends(
    adapter, balancers, provide, fault
):
    """The caller has the response by then, so the request is not retried."""
    provide("a", fault)
    provide("b")
    with adapter(balancers, TEST_TIMEOUT) as send:
        found = {outcome(send, "POST", "http://web/") for _ in range(2)}

    assert (({200}, "") if fault == "stream" else ({200, "error"}, "a")) == (
        found,
        ejected(balancers),
    )
    assert not any(stats.in_flight for stats in balancers["web"].statistics())


@pytest.mark.parametrize("adapter", [*ADAPTERS, by_streaming_requests], ids=lambda a: a.__name__)
@pytest.mark.parametrize("body", UNFINISHED_ANSWERS)
def test_the_head_of_a_response_decides_a_probe(adapter, agent, provide, body, caplog):
    """The instance is back while the body is still open, and ejected again when that breaks."""
    a = provide("a", "silence")
    with (
        Balancers(agent.address, config=BalancerConfig(wait=60, ejection=0.001)) as balancers,
        adapter(balancers, TEST_TIMEOUT) as send,
        ThreadPoolExecutor() as threads,
    ):
        assert ("error", "a") == (outcome(send, "POST", "http://web/"), ejected(balancers))
        a.fault = body
        probe = threads.submit(outcome, send, "POST", "http://web/")
        wait_until(lambda: not ejected(balancers))
        assert not probe.done()

        a.may_close.set()
        assert ("error", "a") == (probe.result(), ejected(balancers))

    events = [record.event for record in caplog.records if hasattr(record, "instance")]
    assert {"instance_ejected": 2, "instance_returned": 1} == Counter(events)
    assert all(":" not in getattr(record, "reason", "") for record in caplog.records)  # no URL


@pytest.mark.long
def test_an_instance_whose_body_has_stalled_does_not_return_with_a_head(adapter, agent, provide):
    """It returns once a whole response has arrived."""
    a = provide("a", "endless stream")
    config = BalancerConfig(wait=TEST_TIMEOUT, ejection=0.001)
    with Balancers(agent.address, config=config) as balancers:
        with adapter(balancers, timeout=1.0) as send:
            assert "error" == outcome(send, "POST", "http://web/")
        with adapter(balancers) as send, ThreadPoolExecutor() as threads:
            probe = threads.submit(outcome, send, "POST", "http://web/")
            wait_until(lambda: len(a.seen) == 2)
            time.sleep(0.1)  # for its head to arrive
            while_streaming = ejected(balancers)
            a.may_close.set()
            assert ("a", "error") == (while_streaming, probe.result())

            a.fault = None
            assert 200 == outcome(send, "POST", "http://web/")
            assert "" == ejected(balancers)


def test_an_instance_that_answers_with_errors_is_ejected(adapter, balancers, provide):
    """It takes several errors, while the other instance has none."""
    provide("a", 500)
    provide("b")
    with adapter(balancers) as send:
        found = [outcome(send, "GET", "http://web/") for _ in range(30)]

    assert 5 <= found.count(500) <= 8
    assert "a" == ejected(balancers)


async def test_an_instance_that_misses_the_callers_deadlines_is_ejected(balancers, provide):
    """The library has no timeout, so each request to the frozen instance is cancelled."""
    frozen, _ = provide("a", "frozen"), provide("b")

    async def cancel_when_frozen(scope, before):
        while len(frozen.seen) == before:  # noqa: ASYNC110 - a thread changes it
            await trio.sleep(0.01)
        await trio.sleep(DEADLINE_SECONDS_MIN)
        scope.cancel()

    async with httpx.AsyncClient(transport=AsyncTransport(balancers), timeout=None) as http:
        for _ in range(20):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(cancel_when_frozen, nursery.cancel_scope, len(frozen.seen))
                await http.get("http://web/")
                nursery.cancel_scope.cancel()

    assert "a" == ejected(balancers)


@pytest.mark.parametrize("kind", [ConnectionResetError, ValueError])
def test_an_error_in_the_callers_upload_ejects_no_instance(adapter, balancers, provide, kind):
    """A gateway passes on the body of a client that goes away."""
    provide("a", "frozen")
    provide("b", "frozen")

    def upload():
        yield b"text"
        raise kind

    async def async_upload():
        for chunk in upload():
            yield chunk

    is_async = adapter.func in (by_async_httpx, by_async_httpx2, by_aiohttp)
    with adapter(balancers) as send, pytest.raises((kind, *ERRORS)):
        send("POST", "http://web/", async_upload() if is_async else upload())

    assert "" == ejected(balancers)


@pytest.mark.parametrize(
    ("adapter", "error"),
    [
        (by_async_httpx, httpx.ConnectTimeout("", request=httpx.Request("GET", "http://source/"))),
        (
            by_async_httpx2,
            httpx2.ConnectTimeout("", request=httpx2.Request("GET", "http://source/")),
        ),
        (by_async_httpx, ssl.SSLError()),
        (by_aiohttp, aiohttp.ConnectionTimeoutError()),
    ],
)
def test_the_rest_of_an_upload_goes_to_no_other_instance(adapter, error, balancers, provide):
    """The caller gets its parts with the same library, so the error is that of another request."""
    provide("a", "frozen")
    provide("b", "frozen")
    parts = [b"first", error, b"last"]

    class Upload:
        async def __aiter__(self):
            while parts:
                if isinstance(part := parts.pop(0), Exception):
                    raise part
                yield part

    with adapter(balancers, 5.0) as send, pytest.raises(ERRORS):
        send("POST", "http://web/", Upload())

    assert ([b"last"], "") == (parts, ejected(balancers))


def test_aiohttp_sends_the_body_after_another_instance_has_refused_it(balancers, provide):
    """With `Expect: 100-continue` each attempt waits for a permission of its own."""
    provide("a", 503)
    b = provide("b")
    with by_aiohttp(balancers, TEST_TIMEOUT) as send:
        for _ in range(2):
            send("PUT", "http://web/", b"text", {"Expect": "100-continue"})

    assert 2 * [("PUT", "web", "/", b"text")] == b.seen


def session_with_retries(balancers, retries):
    session = requests.Session()
    session.mount("http://", Adapter(balancers, max_retries=retries))
    return session


def test_the_retries_of_urllib3_hide_no_error_responses(balancers, provide):
    """They stay with one instance, and end with an exception."""
    provide("a", 503)
    provide("b")
    with session_with_retries(balancers, Retry(1, status_forcelist=[503])) as session:
        assert {"b"} == {session.get("http://web/").text for _ in range(30)}

    assert "a" == ejected(balancers)


def test_a_stream_that_urllib3_could_not_send_goes_to_another_instance(balancers, provide):
    """None of its tries has had a connection."""
    provide("a", "closed")
    b = provide("b")
    with session_with_retries(balancers, 1) as session:
        for _ in range(2):
            session.post("http://web/", data=io.BytesIO(b"text"), timeout=TEST_TIMEOUT)

    assert 2 * [("POST", "web", "/", b"text")] == b.seen


def test_a_stream_that_urllib3_has_used_up_goes_to_no_other_instance(agent, balancers, provide):
    """The instance dies during the upload, so the last error is a refused connection."""
    others = []
    with socket.create_server(("127.0.0.1", 0)) as dying:
        agent.register(Service("web", id="a", port=dying.getsockname()[1]))

        def upload():
            yield b"text"
            others.append(provide("b"))
            wait_until(lambda: len(balancers["web"].endpoints) == 2)
            dying.close()

        with (
            session_with_retries(balancers, 1) as session,
            pytest.raises(requests.ConnectionError, match="may have been carried out"),
        ):
            session.put("http://web/", data=upload(), timeout=TEST_TIMEOUT)

    assert [] == others[0].seen


def test_a_stream_whose_source_refuses_a_connection_is_not_retried(balancers, provide):
    """The error belongs to another request; this request has already been sent."""
    provide("a")
    provide("b")

    def upload():
        yield b"text"
        yield session.get(f"http://127.0.0.1:{free_ports(1)[0]}/").content

    with session_with_retries(balancers, 0) as session, pytest.raises(ERRORS, match="carried out"):
        session.post("http://web/", data=upload(), timeout=TEST_TIMEOUT)


async def test_a_probe_succeeds_if_the_caller_cancels_its_stream(balancers, provide):
    """A stream of events has no other end."""
    provide("a", "stream")
    with suppress(OSError), balancers["web"].pick():
        raise ConnectionResetError
    async with httpx.AsyncClient(transport=AsyncTransport(balancers), timeout=TEST_TIMEOUT) as http:
        with trio.CancelScope() as scope:
            async with http.stream("GET", "http://web/") as response:
                scope.cancel()
                await response.aread()

    assert "" == ejected(balancers)


def test_a_request_that_crashes_every_instance_has_three_attempts(adapter, balancers, provide):
    """The library adds no retries of its own, and the instances are not to blame."""
    servers = [provide(name, "silence") for name in "abcdefg"]
    with adapter(balancers) as send, pytest.raises(ERRORS, match="it has had its 3 attempts"):
        send("GET", "http://web/")

    assert (3, "") == (sum(len(server.seen) for server in servers), ejected(balancers))


def test_aiohttp_still_retries_a_request_whose_idle_connection_was_closed(balancers, provide):
    """It does so without the middleware, and no other instance could take the request."""
    provide("a", "closes idle")
    with by_aiohttp(balancers, TEST_TIMEOUT) as send:
        assert [200, 200, "error"] == [
            outcome(send, method, "http://web/") for method in ("GET", "GET", "POST")
        ]


def test_an_error_says_why_the_request_is_not_retried(adapter, balancers, provide):
    """It names the service, the reason, and what happened at the instance."""
    provide("a", "silence")
    with adapter(balancers) as send, pytest.raises(ERRORS) as raised:
        send("POST", "http://web/", b"text")

    raised.match(r"service 'web' failed, .* it may have been carried out: .*/a at ")


def test_the_proxy_of_the_environment_is_for_other_hosts(
    adapter, balancers, provide, serve, monkeypatch
):
    """`NO_PROXY` holds too."""
    a, proxy = provide("a"), serve("proxy")
    monkeypatch.setenv("HTTP_PROXY", f"http://127.0.0.1:{proxy.server_port}")
    monkeypatch.setenv("NO_PROXY", "example.org, localhost")
    urls = ["web", f"localhost:{a.server_port}", f"127.0.0.1:{a.server_port}"]
    with adapter(balancers) as send:
        assert ["a", "a", "proxy"] == [send("GET", f"http://{url}/")[1] for url in urls]


def test_no_instance_gets_the_password_of_the_proxy(adapter, balancers, provide, monkeypatch):
    """The library requests adds it to a request that follows a redirect."""
    a = provide("a")
    monkeypatch.setenv("HTTP_PROXY", "http://ann:secret@127.0.0.1:1")
    with adapter(balancers) as send:
        send("GET", "http://web/old")

    assert [None, None] == [headers["Proxy-Authorization"] for headers in a.headers]


def test_a_proxy_that_the_program_names_gets_the_whole_url(adapter, balancers, provide, serve):
    """The URL contains the instance's address and the path; a trace sees the same URL."""
    a, proxy = provide("a"), serve("proxy")
    with adapter(balancers, proxy=f"http://127.0.0.1:{proxy.server_port}") as send:
        send("GET", "http://web/x?q=1")

    assert [("GET", "web", f"http://127.0.0.1:{a.server_port}/x?q=1", b"")] == proxy.seen


def test_a_request_whose_proxy_tunnel_fails_goes_to_another_instance(
    adapter, balancers, provide, serve
):
    """A failed tunnel is how a proxy reports an instance that refuses the connection."""
    servers, proxy = [provide("a"), provide("b")], serve("proxy", 502)
    with (
        adapter(balancers, proxy=f"http://127.0.0.1:{proxy.server_port}") as send,
        pytest.raises(ERRORS, match="no other instance is left"),
    ):
        send("POST", "https://web/", b"text")

    assert {f"127.0.0.1:{server.server_port}" for server in servers} == {
        request[2] for request in proxy.seen
    }


def test_a_request_that_a_proxy_has_got_is_not_retried(adapter, balancers, provide, serve):
    """The connection to the proxy may come from a request for another host."""
    provide("a")
    provide("b")
    proxy = serve("proxy")
    with adapter(balancers, proxy=f"http://127.0.0.1:{proxy.server_port}") as send:
        send("GET", "http://example.org/")
        proxy.fault = "silence"
        assert "error" == outcome(send, "POST", "http://web/", b"text")

    assert ["GET", "POST"] == [request[0] for request in proxy.seen]


@pytest.mark.long
def test_connections_are_reused_until_their_instance_leaves(adapter, agent, balancers, provide):
    """There are more instances than the idle connections that httpx keeps by default."""
    first, *others = servers = [provide(f"i{number}") for number in range(24)]
    with adapter(balancers) as send:
        for _ in range(2 * len(servers)):
            send("GET", "http://web/")
        assert {(2, 1)} == {(len(server.seen), len(server.opened)) for server in servers}

        agent.deregister(first.name)
        wait_until(lambda: first.closed)
        assert not any(server.closed for server in others)


def preempt_often():
    """Let other threads overtake this one, as on a busy machine."""

    def pause(_frame, event, function):
        if event == "c_call" and function.__name__ in ("poll", "recv"):
            time.sleep(0.01)
        elif event == "c_return" and function.__name__ == "release":
            time.sleep(0.001)

    sys.setprofile(pause)


@pytest.mark.parametrize("adapter", [by_httpx, by_httpx2, by_requests], ids=lambda a: a.__name__)
def test_threads_do_not_close_each_others_connections(adapter, balancers, provide):
    """A shared pool of httpcore 1.0.9 mistakes another thread's response for a disconnect."""
    a = provide("a")
    a.name *= 300_000  # so that the socket stays readable for a while
    with (
        adapter(balancers, TEST_TIMEOUT) as send,
        ThreadPoolExecutor(4, initializer=preempt_often) as threads,
    ):
        statuses = set(threads.map(lambda _: send("POST", "http://web/")[0], range(40)))

        assert ({200}, []) == (statuses, a.closed)
        assert len(a.opened) <= 4


@pytest.mark.parametrize(
    ("limits", "closed"),
    [
        (httpx.Limits(max_keepalive_connections=2, keepalive_expiry=None), 3),
        (httpx.Limits(keepalive_expiry=0.1), 4),
    ],
    ids=["count", "expiry"],
)
def test_httpx_closes_the_spare_connections_after_a_burst(balancers, provide, limits, closed):
    """Its limits on idle connections apply to each instance."""
    a = provide("a")
    a.name *= 2_000_000  # too long to be buffered
    with httpx.Client(transport=Transport(balancers, limits=limits), timeout=TEST_TIMEOUT) as http:
        burst = [http.send(http.build_request("GET", "http://web/"), stream=True) for _ in range(5)]
        for response in burst:
            response.read()

        wait_until(lambda: http.get("http://web/") and len({*a.opened[:5]} & {*a.closed}) >= closed)


@pytest.mark.long
@pytest.mark.parametrize("adapter", ADAPTERS[:4], ids=lambda adapter: adapter.__name__)
def test_httpx_drops_an_idle_connection_before_uvicorn_would(adapter, balancers, provide):
    """That server closes it after 5 s, and a request that was sent at that moment would fail."""
    a = provide("a")
    with adapter(balancers, TEST_TIMEOUT) as send:
        send("GET", "http://web/")
        time.sleep(4.2)
        send("GET", "http://web/")

    assert 2 == len(a.opened)


def test_httpx_closes_expired_connections_before_a_long_stream(balancers, provide):
    """No other request may end for a long time."""
    a = provide("a")
    a.name *= 2_000_000
    transport = Transport(balancers, limits=httpx.Limits(keepalive_expiry=0.1))
    with httpx.Client(transport=transport, timeout=TEST_TIMEOUT) as http:
        with http.stream("GET", "http://web/") as outer:
            http.get("http://web/")
            outer.read()
        time.sleep(0.2)

        with http.stream("GET", "http://web/"):
            wait_until(lambda: len(a.closed) == 2)


def test_a_mocked_httpx_response_keeps_no_connection(balancers, provide, monkeypatch):
    """It is closed from the start, so httpx never closes its stream."""
    provide("a")
    monkeypatch.setattr(httpx.HTTPTransport, "handle_request", lambda *_: httpx.Response(204))
    transport = Transport(balancers, limits=httpx.Limits(max_connections=1))
    with httpx.Client(transport=transport, timeout=httpx.Timeout(TEST_TIMEOUT, pool=0)) as http:
        assert [204, 204] == [http.get("http://web/").status_code for _ in range(2)]


def test_closing_httpx_also_closes_the_connections_in_use(balancers, provide):
    """The caller has forgotten to close a response."""
    a = provide("a")
    a.name *= 2_000_000
    with httpx.Client(transport=Transport(balancers), timeout=TEST_TIMEOUT) as http:
        response = http.send(http.build_request("GET", "http://web/"), stream=True)

    wait_until(lambda: a.closed)
    response.close()


def test_a_response_survives_its_instance(agent, balancers, provide):
    """The connection is closed only after the body."""
    a = provide("a" * 10)
    a.name *= 200_000
    with httpx.Client(transport=Transport(balancers)) as http:
        with http.stream("GET", "http://web/") as response:
            agent.deregister("a" * 10)
            wait_until(lambda: not balancers["web"].statistics())
            assert a.name.encode() == response.read()
        wait_until(lambda: a.closed)


def test_a_websocket_survives_the_draining_of_its_instance(agent, balancers):
    """Its connection belongs to the caller, and is not idle."""

    async def echo(request):
        await (peer := web.WebSocketResponse()).prepare(request)
        await peer.send_str(await peer.receive_str())
        return peer

    async def talk():
        async with (
            RawTestServer(echo) as server,
            aiohttp.ClientSession(middlewares=[Middleware(balancers)]) as session,
        ):
            agent.register(Service("web", port=server.port or 0))
            async with session.ws_connect("http://web/") as peer:
                agent.drain("web")
                await asyncio.to_thread(
                    wait_until, lambda: balancers["web"].statistics()[0].endpoint.problem
                )
                await peer.send_str("hello")
                return await peer.receive_str()

    assert "hello" == asyncio.run(talk())


def test_a_connection_stays_open_after_an_upgrade_that_names_a_length(balancers, provide):
    """Some servers add `Content-Length: 0` to the handshake of a WebSocket."""
    provide("a", "upgrade")
    with (
        httpx.Client(transport=Transport(balancers), timeout=TEST_TIMEOUT) as http,
        http.stream("GET", "http://web/", headers={"Upgrade": "chat"}) as response,
    ):
        assert b"" == response.extensions["network_stream"].read(1, TEST_TIMEOUT)


def test_a_streamed_response_can_be_copied(balancers, provide):
    """A cache pickles it in the same way."""
    provide("a")
    with session_with_retries(balancers, 0) as session:
        response = session.get("http://web/", stream=True, timeout=TEST_TIMEOUT)
        with copy.deepcopy(response) as copied:
            assert [b"a"] == list(copied.iter_lines())


def test_a_request_that_waits_for_an_instance_holds_up_no_other_service(agent, balancers, provide):
    """It takes none of the connections that the limit of httpx permits."""
    a = provide("a")
    transport = Transport(balancers, limits=httpx.Limits(max_connections=1))
    http = httpx.Client(transport=transport, timeout=httpx.Timeout(TEST_TIMEOUT, pool=0))
    with http, ThreadPoolExecutor() as threads:
        waiting = threads.submit(http.get, "http://late/")
        try:
            wait_until(lambda: not balancers["late"].outage)
            assert http.get("http://web/").is_success
        finally:
            agent.register(Service("late", port=a.server_port))
        assert waiting.result().is_success


async def test_a_task_that_waits_for_an_instance_holds_up_no_other_service(balancers, provide):
    """A free connection is taken even if the timeout for the pool is 0."""
    provide("a")
    transport = AsyncTransport(balancers, limits=httpx.Limits(max_connections=1))
    http = httpx.AsyncClient(transport=transport, timeout=httpx.Timeout(TEST_TIMEOUT, pool=0))
    async with http, trio.open_nursery() as nursery:
        nursery.start_soon(http.get, "http://late/")
        await trio.testing.wait_all_tasks_blocked()
        assert (await http.get("http://web/")).is_success
        nursery.cancel_scope.cancel()


def test_the_limit_of_httpx_is_for_all_instances_together(balancers, provide):
    """A response that is open keeps its connection."""
    provide("a", "stream")
    provide("b", "stream")
    transport = Transport(balancers, limits=httpx.Limits(max_connections=1))
    with httpx.Client(transport=transport, timeout=httpx.Timeout(TEST_TIMEOUT, pool=0.01)) as http:
        with http.stream("GET", "http://web/"), pytest.raises(httpx.PoolTimeout):
            http.get("http://web/")
        assert http.get("http://web/").is_success


async def test_the_limit_of_httpx_holds_with_trio(balancers, provide):
    """A wait for a connection counts against no instance."""
    provide("a", "stream")
    provide("b", "stream")
    transport = AsyncTransport(balancers, limits=httpx.Limits(max_connections=1))
    timeout = httpx.Timeout(TEST_TIMEOUT, pool=0.01)
    async with httpx.AsyncClient(transport=transport, timeout=timeout) as http:
        async with http.stream("GET", "http://web/"):
            with pytest.raises(httpx.PoolTimeout):
                await http.get("http://web/")
        assert (await http.get("http://web/")).is_success
    assert not ejected(balancers)


def test_a_transport_for_the_wrong_httpx_package_names_the_right_one(balancers):
    """Their classes look alike."""
    with (
        httpx2.Client(transport=Transport(balancers)) as http,  # type: ignore[arg-type]
        pytest.raises(TypeError, match=r"import it from catalog_balancer\.httpx2"),
    ):
        http.get("http://web/")


def test_requests_with_one_key_stay_with_one_instance(adapter, balancers, provide):
    """Requests without the header, or with an empty one, are spread."""
    provide("a")
    provide("b")
    with adapter(balancers) as send:
        assert 1 == len({send("GET", "http://web/", None, {"User": "ann"}) for _ in range(4)})
        assert 2 == len({send("GET", "http://web/") for _ in range(4)})
        assert 2 == len({send("GET", "http://web/", None, {"User": ""}) for _ in range(4)})


def test_a_service_without_instances_is_a_connection_error(adapter, balancers):
    """It is the library's own error, so existing handlers catch it."""
    none = balancers["none"]
    wait_until(lambda: not none.outage)
    with adapter(balancers) as send, pytest.raises(ERRORS, match=r"'none'.*it has no instance"):
        send("GET", "http://none/")


def test_https_verifies_the_name_of_the_service(adapter, balancers, provide, tmp_path):
    """A certificate for its address or another service is not enough. Nothing is sent then."""
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    servers = {}
    for name, certified in (("a", ["db", "127.0.0.1"]), ("b", ["web"])):
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        authority.issue_cert(*certified).configure_cert(tls)
        servers[name] = provide(name, tls=tls)

    with adapter(balancers, ca=str(tmp_path / "ca.pem")) as send:
        assert {(200, "b")} == {send("POST", "https://web/") for _ in range(3)}

    assert [] == servers["a"].seen


def test_a_tls_error_after_the_handshake_ejects_the_instance(adapter, balancers, provide, tmp_path):
    """With TLS 1.3, that is also when an instance refuses the certificate of the client."""
    authority, tls = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    authority.issue_cert("web").configure_cert(tls)
    provide("a", "TLS error", tls)
    provide("b", tls=tls)
    with adapter(balancers, ca=str(tmp_path / "ca.pem")) as send:
        assert {(200, "b")} == {send("GET", "https://web/") for _ in range(2)}

    assert "a" == ejected(balancers)


@pytest.mark.long
def test_the_libraries_are_imported_only_by_their_adapters():
    """None of them is a dependency."""
    code = "import sys, catalog_balancer; print({'httpx', 'requests', 'aiohttp'} & {*sys.modules})"

    assert "set()\n" == subprocess.check_output([sys.executable, "-c", code], text=True)

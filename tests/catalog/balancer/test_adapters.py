"""All adapters follow the same rules, against small HTTP servers with scripted faults."""

import ssl
import subprocess
import sys
import threading
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import pytest
import trustme

from benchmarks.cluster import free_ports
from catalog import Service
from catalog.balancer import BalancerConfig, Balancers
from tests.catalog.balancer.conftest import ERRORS, wait_until

IN_TURN = BalancerConfig(policy="round_robin", key_header="User", wait=60)


class Handler(BaseHTTPRequestHandler):
    server: Any

    def answer(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        fault = self.server.fault
        self.server.seen.append((self.command, self.headers["Host"], self.path, body))
        if fault == "silence":
            return
        moved = self.path == "/old"
        self.send_response(fault if isinstance(fault, int) else 302 if moved else 200)
        self.send_header("Location", "/new")
        self.send_header("Content-Length", "100" if fault == "half" else "1")
        self.end_headers()
        self.wfile.write(self.server.name.encode())

    do_GET = do_PUT = do_POST = answer  # noqa: N815

    def log_message(self, *_):
        pass


@pytest.fixture
def provide(agent):
    """Start an instance of `web` with a name of one letter, and register it."""
    with ExitStack() as stack:

        def provide(name, fault=None, tls=None):
            if fault == "closed":
                agent.register(Service("web", id=name, port=free_ports(1)[0]))
                return None
            server = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Handler))
            if tls is not None:
                server.socket = tls.wrap_socket(server.socket, server_side=True)
            vars(server).update(name=name, fault=fault, seen=[])
            threading.Thread(target=server.serve_forever, args=[0.01]).start()
            stack.callback(server.shutdown)
            agent.register(Service("web", id=name, port=server.server_port))
            return server

        yield provide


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


@pytest.mark.parametrize("fault", ["closed", "silence", "half", 503])
@pytest.mark.parametrize(("method", "headers"), [("PUT", {}), ("POST", {"Idempotency-Key": "1"})])
def test_an_idempotent_request_goes_to_another_instance(
    adapter, balancers, provide, fault, method, headers
):
    """The instance that failed is ejected."""
    provide("a", fault)
    b = provide("b")
    with adapter(balancers) as send:
        assert (200, "b") == send(method, "http://web/", b"text", headers)

    assert [(method, "web", "/", b"text")] == b.seen
    assert [True, False] == [one.ejected for one in balancers["web"].statistics()]
    assert not any(one.in_flight for one in balancers["web"].statistics())


def test_another_request_is_repeated_only_if_it_was_not_sent(adapter, balancers, provide):
    """The error names the service, the reason, and what happened at each instance."""
    provide("a", "closed")
    b, c = provide("b", "silence"), provide("c")
    with adapter(balancers) as send, pytest.raises(ERRORS) as raised:
        send("POST", "http://web/", b"text")

    assert (1, 0) == (len(b.seen), len(c.seen))
    raised.match(r"service 'web' failed, .* it may have been carried out: .*/a at .*/b at ")


@pytest.mark.parametrize(("method", "status"), [("GET", 500), ("GET", 404), ("POST", 503)])
def test_other_answers_reach_the_caller(adapter, balancers, provide, method, status):
    """Another instance would give the same answer, or would carry out the request again."""
    provide("a", status)
    provide("b")
    with adapter(balancers) as send:
        assert (status, "a") == send(method, "http://web/")


def test_requests_with_one_key_stay_with_one_instance(adapter, balancers, provide):
    """Requests without the header are spread."""
    provide("a")
    provide("b")
    with adapter(balancers) as send:
        assert 1 == len({send("GET", "http://web/", None, {"User": "ann"}) for _ in range(4)})
        assert 2 == len({send("GET", "http://web/") for _ in range(4)})


def test_a_service_without_instances_is_a_connection_error(adapter, balancers):
    """It is the library's own error, so existing handlers catch it."""
    none = balancers["none"]
    wait_until(lambda: not none.outage)
    with adapter(balancers) as send, pytest.raises(ERRORS, match=r"'none'.*it has no instance"):
        send("GET", "http://none/")


def test_https_verifies_the_name_of_the_service(adapter, balancers, provide, tmp_path):
    """A certificate for the instance's address, or for another service, is not enough."""
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    servers = {}
    for name, certified in (("a", ["db", "127.0.0.1"]), ("b", ["web"])):
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        authority.issue_cert(*certified).configure_cert(tls)
        servers[name] = provide(name, tls=tls)

    with adapter(balancers, ca=str(tmp_path / "ca.pem")) as send:
        assert (200, "b") == send("GET", "https://web/")

    assert [] == servers["a"].seen


@pytest.mark.long
def test_the_libraries_are_imported_only_by_their_adapters():
    """None of them is a dependency."""
    code = "import sys, catalog.balancer; print({'httpx', 'requests', 'aiohttp'} & {*sys.modules})"

    assert "set()\n" == subprocess.check_output([sys.executable, "-c", code], text=True)

"""Real web servers under constant load from all adapters, while they die and are replaced."""

import itertools
import os
import signal
import socket
import subprocess
import sys
import threading
import time
from collections import Counter
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import httpx
import pytest

from apps.balancer.tests.conftest import ADAPTERS, ERRORS, TEST_TIMEOUT, wait_until
from catalog import AgentConfig, blocking
from catalog_balancer import BalancerConfig, Balancers
from quorumkit import free_ports

pytestmark = pytest.mark.long

TIMEOUT = 3.0
LONG_TIMEOUTS = {
    "uvicorn": ["--timeout-keep-alive=600", "--timeout-worker-healthcheck=20"],
    "gunicorn": ["--keep-alive=600", "--timeout=600", "--graceful-timeout=600"],
    "hypercorn": ["--keep-alive=600", "--graceful-timeout=600"],
    "granian": [],
}
"""With their defaults, servers on a loaded machine kill workers, and close connections in use.
uvicorn may also wait for the whole health check of a worker that ends, so that is below
`TEST_TIMEOUT`.
"""


@pytest.fixture
def start(tmp_path, request):
    """Start a provider; return its process and its port. `server` may end with `uvloop`."""
    processes = []

    def start(agent, *flags, server="uvicorn"):
        (port,) = free_ports(1)
        here = Path(__file__).parent
        module = server.split()[0]
        line = [sys.executable, "-m", module, "--log-level=warning", *LONG_TIMEOUTS[module], *flags]
        has_uvloop = server.endswith("uvloop")
        if module == "uvicorn":
            line += ["--factory", "provider:app", f"--port={port}", f"--app-dir={here}"]
        elif module == "hypercorn":
            line += [f"{here}/provider:app()", f"--bind=127.0.0.1:{port}"]
            line += [] if flags else ["--workers=0"]
            line += ["--worker-class=uvloop"] if has_uvloop else []
        elif module == "granian":
            line += ["--interface=asgi", "--factory", f"--port={port}", f"--working-dir={here}"]
            line += [f"--loop={'uvloop' if has_uvloop else 'asyncio'}", "provider:app"]
        else:
            worker = "asgi" if "asgi" in server else "uvicorn.workers.UvicornWorker"
            line += ["provider:app()", f"--bind=127.0.0.1:{port}", f"--pythonpath={here}"]
            line += [f"--worker-class={worker}"]
        settings = {"CATALOG_AGENT": agent, "PORT": str(port), "POSTS": str(tmp_path / "posts")}
        if has_uvloop or module == "granian":  # uvicorn and gunicorn use uvloop if they find it
            settings["PYTHONPATH"] = request.getfixturevalue("more_servers")
        processes.append(subprocess.Popen(line, env=os.environ | settings, start_new_session=True))
        return processes[-1], port

    yield start
    for process in processes:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


class Load:
    """Each adapter sends GET and POST requests from a thread each, with a balancer of its own."""

    def __init__(self):
        self.answers = Counter()
        self.errors = {"GET": [], "POST": []}
        self.numbers = itertools.count()
        self.stop = threading.Event()

    @contextmanager
    def running(self, agent, timeout):
        self.stop.clear()
        with ExitStack() as stack:
            for adapter in ADAPTERS:
                config = BalancerConfig(policy="round_robin", wait=TEST_TIMEOUT)
                balancers = stack.enter_context(Balancers(agent, config=config))
                send = stack.enter_context(adapter(balancers, timeout))
                for method in self.errors:
                    thread = threading.Thread(target=self.call, args=[adapter, send, method])
                    thread.start()
                    stack.callback(thread.join)
                    stack.callback(self.stop.set)
            yield

    def call(self, adapter, send, method):
        while not self.stop.wait(0.005):
            body = b"%d" % next(self.numbers) if method == "POST" else None
            try:
                self.answers[adapter, method, int(send(method, "http://web/", body)[1])] += 1
            except ERRORS as error:
                self.errors[method].append(error)

    def wait_answers(self, *ports):
        """Wait until each thread has had more answers from each of these providers."""
        before = self.answers.copy()
        keys = list(itertools.product(ADAPTERS, self.errors, ports))
        wait_until(lambda: all(self.answers[key] >= before[key] + 3 for key in keys))


def test_no_idempotent_request_fails_and_no_other_is_sent_twice(start, tmp_path):
    """A rolling deployment, a frozen and a killed instance, and then an outage of the registry."""
    load = Load()
    with ExitStack() as registry:
        config = AgentConfig.dev(bind="127.0.0.1:0")
        agent = registry.enter_context(blocking.open_catalog(config))
        providers = [start(agent.address) for _ in range(3)]
        with load.running(agent.address, TEST_TIMEOUT):
            load.wait_answers(*(port for _, port in providers))
            for _ in range(3):
                old, _ = providers.pop(0)
                old.terminate()
                providers.append(start(agent.address))
                old.wait()
                load.wait_answers(providers[-1][1])
            assert {"GET": [], "POST": []} == load.errors, "a deployment costs no request at all"
            assert 3 == len(agent.lookup("web", healthy=False).instances)

        with load.running(agent.address, TIMEOUT):
            (a, port_a), (b, port_b), (_, port_c) = providers
            load.wait_answers(port_a, port_b, port_c)
            a.send_signal(signal.SIGSTOP)
            load.wait_answers(port_b, port_c)
            a.send_signal(signal.SIGCONT)
            load.wait_answers(port_a)
            a.kill()
            load.wait_answers(port_b, port_c)

            registry.close()
            load.wait_answers(port_b, port_c)
            b.kill()
            load.wait_answers(port_c)

    posts = (tmp_path / "posts").read_text().split()
    assert [] == load.errors["GET"]
    assert len(posts) == len(set(posts))


def workers_at(port):
    """Return the process IDs of the workers that answer a few new connections."""
    found = set()
    with httpx.Client(headers={"Connection": "close"}, timeout=TEST_TIMEOUT, verify=False) as http:
        for _ in range(10):
            found.add(int(http.get(f"http://127.0.0.1:{port}/worker").text))
    return found


def is_running(process_id):
    with suppress(ProcessLookupError):
        os.kill(process_id, 0)
        return True
    return False


@pytest.mark.parametrize("server", ["uvicorn", "gunicorn"])
def test_ten_deployments_lose_no_request(start, agent, tmp_path, server):
    """A server with two workers is reloaded, loses a worker, or is stopped and replaced."""
    load = Load()
    (process, port), (_, other) = (
        start(agent.address, "--workers=2", server=server),
        start(agent.address),
    )
    with load.running(agent.address, TEST_TIMEOUT):
        load.wait_answers(port, other)
        for step in 2 * ["reload", "worker", "reload", "process", "group"]:
            old = workers_at(port)
            if step == "reload":
                process.send_signal(signal.SIGHUP)
            elif step == "worker":
                old = {old.pop()}
                os.kill(min(old), signal.SIGTERM)
            else:
                (os.killpg if step == "group" else os.kill)(process.pid, signal.SIGTERM)
                stopped, (process, port) = (
                    process,
                    start(agent.address, "--workers=2", server=server),
                )
                stopped.wait()
            wait_until(lambda old=old: not any(map(is_running, old)))
            load.wait_answers(port)
            assert {"GET": [], "POST": []} == load.errors, step

    posts = (tmp_path / "posts").read_text().split()
    assert len(posts) == len(set(posts))


def test_requests_wait_while_gunicorn_reloads_the_only_instance(start, agent):
    """It stops the old worker before the new one is ready."""
    load = Load()
    server, port = start(agent.address, server="gunicorn")
    with load.running(agent.address, TEST_TIMEOUT):
        load.wait_answers(port)
        (old,) = workers_at(port)
        server.send_signal(signal.SIGHUP)
        wait_until(lambda: not is_running(old))
        load.wait_answers(port)

    assert {"GET": [], "POST": []} == load.errors


def test_a_killed_worker_is_critical_although_its_child_lives(start, agent, monkeypatch):
    """The child of a `fork`, such as one of a process pool, inherits all connections."""
    monkeypatch.setenv("TTL", "600")
    server, port = start(agent.address)
    wait_until(lambda: agent.lookup("web").instances)
    httpx.get(f"http://127.0.0.1:{port}/fork", timeout=TEST_TIMEOUT)
    server.kill()

    wait_until(lambda: not agent.lookup("web").instances)


@pytest.mark.parametrize("flags", [["--workers=1"], ["--workers=0", "--worker-class=trio"]])
def test_hypercorn_says_when_it_cannot_drain(start, agent, capfd, flags):
    """Its master stops a worker without a signal, and with trio it does not handle SIGTERM."""
    start(agent.address, *flags, server="hypercorn")
    wait_until(lambda: agent.lookup("web").instances)

    assert 1 == capfd.readouterr().err.count("run Hypercorn with asyncio and `--workers 0`")


def get(port, path="/"):
    return httpx.get(f"http://127.0.0.1:{port}{path}", timeout=TEST_TIMEOUT)


def test_a_program_that_takes_sigterm_later_gets_it_and_one_warning(start, agent, capfd):
    server, port = start(agent.address)
    wait_until(lambda: agent.lookup("web").instances)
    for path in ("/handle/SIGTERM", "/", "/"):
        get(port, path)
    server.terminate()

    assert 7 == server.wait(TEST_TIMEOUT)
    assert 1 == capfd.readouterr().err.count("has replaced the handler of SIGTERM")


def test_a_program_that_handles_another_signal_later_still_drains(start, agent, monkeypatch):
    """`add_signal_handler` makes the event loop see all signals again."""
    monkeypatch.setenv("DRAIN", "600")
    server, port = start(agent.address, server="hypercorn")
    wait_until(lambda: agent.lookup("web").instances)
    for path in ("/handle/SIGUSR1", "/"):
        get(port, path)
    server.terminate()
    wait_until(lambda: not agent.lookup("web", healthy=False).instances)
    time.sleep(1.0)

    assert "close" == get(port).headers["Connection"]
    server.send_signal(signal.SIGUSR1)
    assert 7 == server.wait(TEST_TIMEOUT)


DRAINING_SERVERS = [
    f"{server}{loop}"
    for server in ("uvicorn", "gunicorn", "gunicorn asgi", "hypercorn", "granian")
    for loop in ("", " uvloop")
]
"""The servers for which the reference's table promises the drain."""


@pytest.mark.parametrize("kind", DRAINING_SERVERS)
def test_a_server_drains_at_sigterm_and_then_exits(start, agent, monkeypatch, capfd, kind):
    """It has had no request before. It answers after it has left the list, and gives no warning."""
    monkeypatch.setenv("DRAIN", "5")
    server, port = start(agent.address, server=kind)
    wait_until(lambda: agent.lookup("web").instances)
    server.terminate()
    wait_until(lambda: not agent.lookup("web", healthy=False).instances)
    time.sleep(1.5)  # gunicorn looks once a second whether it is to stop

    assert "close" == get(port).headers["Connection"]
    server.wait(TEST_TIMEOUT)
    assert "may fail when it stops" not in capfd.readouterr().err


@pytest.mark.parametrize("cause", ["SIGINT", "request limit"])
@pytest.mark.parametrize("kind", ["uvicorn", "uvicorn uvloop"])
def test_an_instance_leaves_when_its_port_closes_although_a_stream_is_open(
    start, agent, kind, cause
):
    """The lifespan's shutdown comes only after the stream."""
    flags = [] if cause == "SIGINT" else ["--limit-max-requests=1"]
    server, port = start(agent.address, *flags, server=kind)
    wait_until(lambda: agent.lookup("web").instances)
    with httpx.stream("GET", f"http://127.0.0.1:{port}/stream", timeout=TEST_TIMEOUT):
        if cause == "SIGINT":
            server.send_signal(signal.SIGINT)
        else:
            get(port)

        wait_until(lambda: not agent.lookup("web", healthy=False).instances)
        assert server.poll() is None


def test_a_second_sigterm_does_not_end_the_draining(start, agent, monkeypatch):
    """A worker gets one with its process group, and one from its master."""
    monkeypatch.setenv("DRAIN", "600")
    server, port = start(agent.address)
    wait_until(lambda: agent.lookup("web").instances)
    server.terminate()
    wait_until(lambda: not agent.lookup("web", healthy=False).instances)
    server.terminate()
    time.sleep(1.0)

    assert "close" == httpx.get(f"http://127.0.0.1:{port}/").headers["Connection"]


@pytest.mark.parametrize("kind", ["hypercorn", "gunicorn asgi"])
def test_a_server_whose_event_loop_takes_the_signals_drains_too(start, agent, monkeypatch, kind):
    """It still gets the other signals."""
    monkeypatch.setenv("DRAIN", "600")
    server, port = start(agent.address, server=kind)
    wait_until(lambda: agent.lookup("web").instances)
    (worker,) = workers_at(port)
    server.terminate()
    wait_until(lambda: not agent.lookup("web", healthy=False).instances)
    time.sleep(1.5)  # gunicorn looks once a second whether it is to stop

    assert "close" == httpx.get(f"http://127.0.0.1:{port}/").headers["Connection"]
    os.kill(worker, signal.SIGINT)
    server.wait(TEST_TIMEOUT)


@pytest.mark.parametrize(
    ("kind", "is_mapped"), [("uvicorn", False), ("hypercorn", False), ("uvicorn", True)]
)
def test_a_worker_answers_each_connection_that_it_accepts(
    start, agent, monkeypatch, kind, is_mapped
):
    """The server would close one whose request is still on its way, so the port closes first."""
    with socket.create_server(("127.0.0.1", 0)) as outside:
        if is_mapped:  # as that of a container
            monkeypatch.setenv("MAPPED_PORT", str(outside.getsockname()[1]))
        server, port = start(agent.address, server=kind)
        wait_until(lambda: agent.lookup("web").instances)
    server.terminate()
    while True:
        with socket.socket() as connection:
            connection.settimeout(TEST_TIMEOUT)
            try:
                connection.connect(("127.0.0.1", port))
                time.sleep(0.1)
                connection.sendall(b"GET / HTTP/1.1\r\nHost: web\r\n\r\n")
            except (ConnectionRefusedError, ConnectionResetError):
                # The kernel resets a connection that is not yet accepted when the port closes. If
                # the server closes an accepted one, sending succeeds, and the answer is missing.
                break
            assert connection.recv(100).startswith(b"HTTP/1.1 200")
    server.wait(TEST_TIMEOUT)


def test_the_workers_of_a_server_are_one_instance(start, agent):
    """It leaves the registry while its port still answers."""
    server, port = start(agent.address, "--workers=2")
    wait_until(lambda: agent.lookup("web").instances)
    assert [f"web-{port}"] == [instance.service.id for instance in agent.lookup("web").instances]

    server.terminate()
    wait_until(lambda: not agent.lookup("web", healthy=False).instances)

    socket.create_connection(("127.0.0.1", port)).close()
    assert 0 == server.wait()

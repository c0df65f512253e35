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
}
"""With their defaults, servers on a loaded machine kill workers, and close connections in use.
uvicorn may also wait for the whole health check of a worker that ends, so that is below
`TEST_TIMEOUT`.
"""


@pytest.fixture
def start(tmp_path):
    """Start a provider; return its process and its port."""
    processes = []

    def start(agent, *flags, server="uvicorn"):
        (port,) = free_ports(1)
        here = Path(__file__).parent
        module = server.split()[0]
        line = [sys.executable, "-m", module, "--log-level=warning", *LONG_TIMEOUTS[module], *flags]
        if server == "uvicorn":
            line += ["--factory", "provider:app", f"--port={port}", f"--app-dir={here}"]
        elif server == "hypercorn":
            line += [f"{here}/provider:app()", f"--bind=127.0.0.1:{port}"]
            line += [] if flags else ["--workers=0"]
        else:
            worker = "asgi" if server == "gunicorn asgi" else "uvicorn.workers.UvicornWorker"
            line += ["provider:app()", f"--bind=127.0.0.1:{port}", f"--pythonpath={here}"]
            line += [f"--worker-class={worker}"]
        settings = {"CATALOG_AGENT": agent, "PORT": str(port), "POSTS": str(tmp_path / "posts")}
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


def test_a_worker_of_hypercorn_says_that_it_cannot_drain(start, agent, capfd):
    """Its master stops it without a signal."""
    start(agent.address, "--workers=1", server="hypercorn")
    wait_until(lambda: agent.lookup("web").instances)

    assert "run Hypercorn with asyncio and `--workers 0`" in capfd.readouterr().err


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

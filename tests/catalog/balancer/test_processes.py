"""Real uvicorn processes under constant load from all adapters, while they die and are replaced."""

import itertools
import os
import signal
import socket
import subprocess
import sys
import threading
from collections import Counter
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest

from catalog import AgentConfig, blocking
from catalog.balancer import BalancerConfig, Balancers
from tests.catalog.balancer.conftest import ADAPTERS, ERRORS, PATIENCE, wait_until

pytestmark = pytest.mark.long

TIMEOUT = 3.0


@pytest.fixture
def start(tmp_path):
    """Start a provider; return its process and its port."""
    processes = []

    def start(agent, *flags):
        with socket.create_server(("127.0.0.1", 0)) as free:
            port = free.getsockname()[1]
        line = [sys.executable, "-m", "uvicorn", "--factory", "provider:app", "--log-level=warning"]
        line += [f"--port={port}", f"--app-dir={Path(__file__).parent}", *flags]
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
    def running(self, agent):
        with ExitStack() as stack:
            for adapter in ADAPTERS:
                config = BalancerConfig(policy="round_robin", wait=PATIENCE)
                balancers = stack.enter_context(Balancers(agent, config=config))
                send = stack.enter_context(adapter(balancers, TIMEOUT))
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
        with load.running(agent.address):
            load.wait_answers(*(port for _, port in providers))
            for _ in range(3):
                old, _ = providers.pop(0)
                old.terminate()
                providers.append(start(agent.address))
                old.wait()
                load.wait_answers(providers[-1][1])
            assert {"GET": [], "POST": []} == load.errors, "a deployment costs no request at all"
            assert 3 == len(agent.lookup("web", healthy=False).instances)

            (a, port_a), (b, port_b), (_, port_c) = providers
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


def test_the_workers_of_a_server_are_one_instance(start, agent):
    """It leaves the registry while its port still answers."""
    server, port = start(agent.address, "--workers=2")
    wait_until(lambda: agent.lookup("web").instances)
    assert [f"web-{port}"] == [one.service.id for one in agent.lookup("web").instances]

    server.terminate()
    wait_until(lambda: not agent.lookup("web", healthy=False).instances)

    socket.create_connection(("127.0.0.1", port)).close()
    assert 0 == server.wait()

"""Web servers with several workers, on servers of `quorum serve`: real processes."""

import os
import re
import signal
import subprocess
import sys
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from uuid import uuid4

import httpx
import pytest

from quorumkit import free_ports

ROOT = Path(__file__).resolve().parents[2]
EXAMPLES = ROOT / "examples"
LONG_TIMEOUTS = {"UVICORN_TIMEOUT_WORKER_HEALTHCHECK": "20", "GUNICORN_CMD_ARGS": "--timeout=600"}
"""With their defaults, servers on a loaded machine kill workers that start slowly. uvicorn may
wait for the whole health check of a worker that ends, so that must stay short."""


@pytest.fixture
def start():
    """Return a function that runs a module. It is killed with its children after the test."""

    def kill(process):
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)

    with ExitStack() as stack:

        def start(line, directory, **variables):
            process = subprocess.Popen(
                [sys.executable, "-m", *line.split()],
                cwd=directory,
                env=os.environ | LONG_TIMEOUTS | variables,
                start_new_session=True,
            )
            stack.callback(kill, stack.enter_context(process))
            return process

        yield start


def wait_until(condition):
    for _ in range(1200):
        with suppress(httpx.TransportError):
            if condition():
                return
        time.sleep(0.05)
    raise AssertionError("the condition has not become true")


def web_client(port):
    """Return a client that makes a connection for each request, so that all workers get some."""
    headers = {"Connection": "close"}
    url = f"http://127.0.0.1:{port}"
    return httpx.Client(base_url=url, headers=headers, timeout=60, trust_env=False)


def test_the_shop_has_at_most_70_lines():
    assert len((EXAMPLES / "shop.py").read_text().splitlines()) <= 70


@pytest.mark.long
def test_the_shop_stores_a_repeated_order_once(start, tmp_path):
    """`tests.soak` takes a larger shop through kills."""
    (web_port,) = free_ports(1)
    application = f"{sys.executable} -m uvicorn shop:app --port {web_port}"
    start(f"quorum serve shop:Shop --data-dir {tmp_path} -- {application}", EXAMPLES)
    order = {"id": str(uuid4()), "price": "1.10"}

    with web_client(web_port) as web:
        wait_until(lambda: web.get("/orders").status_code == 200)
        assert [web.post("/orders", json=order).status_code for _ in range(2)] == [201, 409]
        assert web.get("/orders").json() == [order]
        assert web.get("/orders", params={"after": order["id"]}).json() == []


@pytest.mark.long
def test_the_guide_works_with_gunicorn(start, tmp_path):
    """The workers are forked with an open client, and start before the server does."""
    page = (ROOT / "docs" / "raft" / "web.md").read_text()
    for name, code in re.findall(r"(?s)<!-- file: (\S+) -->\n```python\n(.*?)```", page):
        (tmp_path / name).write_text(code)
    port, web_port = free_ports(2)
    line = f"gunicorn --workers 2 --threads 4 --preload --bind 127.0.0.1:{web_port} web:app"
    start(line, tmp_path, QUORUM_SERVERS=f"127.0.0.1:{port}", HOME=str(tmp_path))

    with web_client(web_port) as web:
        wait_until(lambda: web.get("/").status_code == 404)
        start(f"quorum serve notes:Notes --data-dir data --bind 127.0.0.1:{port}", tmp_path)
        wait_until(lambda: web.get("/notes/1").text == "there is no such note")
        for number in range(1, 11):
            assert web.post("/notes", json={"text": "milk"}).json() == {"id": number}
        assert web.get("/notes/10").json() == {"text": "milk"}

"""Web servers with several workers, on servers of `quorum serve`: real processes."""

import os
import re
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from threading import Event
from uuid import uuid4

import httpx
import psutil
import pytest

from benchmarks.cluster import free_ports

ROOT = Path(__file__).resolve().parent.parent
EXAMPLES = ROOT / "examples"
NAMES = ("ann", "bob", "cem")
PATIENT = {"UVICORN_TIMEOUT_WORKER_HEALTHCHECK": "20", "GUNICORN_CMD_ARGS": "--timeout=600"}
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
                env=os.environ | PATIENT | variables,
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


def place_orders(web, acknowledged, stop):
    """Repeat each order until it is acknowledged. Only a repetition may find that it exists."""
    while not stop.is_set():
        order, expected = {"id": str(uuid4()), "price": "1.10"}, {201, 503}
        status = None
        while status not in (201, 409):
            try:
                status = web.post("/orders", json=order).status_code
            except httpx.TransportError:
                time.sleep(0.05)
            else:
                assert status in expected
            expected.add(409)
        acknowledged.append((order["id"], order["price"]))


def test_the_shop_has_at_most_60_lines():
    """That is all that a replicated service needs."""
    assert len((EXAMPLES / "shop.py").read_text().splitlines()) <= 60


@pytest.mark.long
def test_the_shop_loses_no_order_when_each_process_is_killed(start, tmp_path):
    """Three servers and two workers are killed under load. Each order is there once."""
    *ports, web_port = free_ports(4)
    members = ",".join(f"{n}=127.0.0.1:{port}" for n, port in zip(NAMES, ports, strict=True))
    acknowledged, stop = [], Event()

    def serve(name):
        options = f"--name {name} --members {members} --data-dir {tmp_path / name}"
        return start(f"quorum serve shop:Shop {options}", EXAMPLES)

    def wait_for_orders():
        count = len(acknowledged) + 20
        wait_until(lambda: len(acknowledged) >= count or any(each.done() for each in customers))

    servers = {name: serve(name) for name in NAMES}
    line = f"uvicorn shop:app --workers 2 --port {web_port} --no-access-log"
    uvicorn = psutil.Process(start(line, EXAMPLES, SHOP_SERVERS=members).pid)
    with web_client(web_port) as web, ThreadPoolExecutor() as pool:
        customers = [pool.submit(place_orders, web, acknowledged, stop) for _ in range(4)]
        try:
            wait_for_orders()
            workers = [each for each in uvicorn.children() if "spawn_main" in str(each.cmdline())]
            assert len(workers) == 2
            for name in NAMES:
                servers[name].kill()
                servers[name].wait()
                if workers:
                    workers.pop().kill()  # uvicorn replaces it
                wait_for_orders()
                servers[name] = serve(name)
        finally:
            stop.set()
        for customer in customers:
            customer.result()
        listed = [(order["id"], order["price"]) for order in web.get("/orders").json()]
        assert web.post("/orders", json={"id": listed[0][0], "price": 1}).status_code == 409

    assert sorted(listed) == sorted(acknowledged)


@pytest.mark.long
def test_the_guide_works_with_gunicorn(start, tmp_path):
    """The workers are forked with an open client, and start before the server does."""
    page = (ROOT / "docs" / "guides" / "web.md").read_text()
    for name, code in re.findall(r"(?s)<!-- file: (\S+) -->\n```python\n(.*?)```", page):
        (tmp_path / name).write_text(code)
    port, web_port = free_ports(2)
    line = f"gunicorn --workers 2 --threads 4 --preload --bind 127.0.0.1:{web_port} web:app"
    start(line, tmp_path, NOTES_SERVERS=f"127.0.0.1:{port}", HOME=str(tmp_path))

    with web_client(web_port) as web:
        wait_until(lambda: web.get("/").status_code == 404)
        start(f"quorum serve notes:Notes --data-dir data --listen 127.0.0.1:{port}", tmp_path)
        wait_until(lambda: web.get("/notes/1").text == "there is no such note")
        for number in range(1, 11):
            assert web.post("/notes", json={"text": "milk"}).json() == {"id": number}
        assert web.get("/notes/10").json() == {"text": "milk"}

"""The server's process under the real gunicorn and uvicorn."""

import os
import signal
import sys
from contextlib import contextmanager, suppress

import httpx
import pytest

from quorum.bench.cluster import free_ports
from tests.quorum.process.test_server_process import PATIENCE, SHOP, has_ended, python, wait_until

pytestmark = [pytest.mark.long, pytest.mark.skipif(sys.platform == "win32", reason="it forks")]

WSGI = """
import json, os
from a_shop import Shop
from quorum.blocking import serve_and_connect

shop = serve_and_connect(Shop(), directory="data", listen="LISTEN", timeout=100).open()
print("worker is open")

def app(environ, start):
    start("200 OK", [])
    answer = {"worker": os.getpid(), "word": shop.read(Shop.word), "server": shop.read(Shop.pid)}
    return [json.dumps(answer | {"total": shop.do(Shop.add)}).encode()]
"""
ASGI = """
from contextlib import asynccontextmanager
from fastapi import FastAPI
from a_shop import Shop
from quorum.aio import serve_and_connect

@asynccontextmanager
async def lifespan(app):
    global shop
    async with serve_and_connect(Shop(), directory="data", listen="LISTEN", timeout=100) as shop:
        print("worker is open")
        yield
        print(f"last call at {await shop.read(Shop.pid)}")

app = FastAPI(lifespan=lifespan)

@app.get("/")
async def get():
    return {"server": await shop.read(Shop.pid)}
"""
GUNICORN = "gunicorn web:app --workers 2 --timeout 100 --bind 127.0.0.1:PORT"
UVICORN = "uvicorn web:app --workers 2 --timeout-worker-healthcheck 100 --port PORT"


def wait_for_workers(folder, count):
    wait_until(lambda: (folder / "log").read_text().count("worker is open") >= count)


@contextmanager
def web_server(folder, source, command, stop=signal.SIGTERM):
    """Yield the process, and a function for requests. At the end, signal the whole group."""
    port, listen = free_ports(2)
    (folder / "a_shop.py").write_text(SHOP)
    (folder / "web.py").write_text(source.replace("LISTEN", f"127.0.0.1:{listen}"))

    def get():
        with suppress(httpx.ConnectError):
            return httpx.get(f"http://127.0.0.1:{port}", timeout=PATIENCE, trust_env=False).json()

    arguments = command.replace("PORT", str(port)).split()
    with (
        (folder / "log").open("a") as log,
        python(folder, "-m", *arguments, stdout=log, stderr=log) as web,
    ):
        wait_for_workers(folder, 1 if "--preload" in command else 2)
        wait_until(get)
        yield web, get
        server = get()["server"]
        os.killpg(web.pid, stop)
        web.wait(PATIENCE)
        wait_until(lambda: has_ended(server))
    assert "no process of its own" not in (folder / "log").read_text()
    assert list((folder / "data").glob("snapshot*")), "the server has stopped cleanly"


def test_the_server_outlives_recycled_workers_and_follows_a_reload(tmp_path):
    """Each request recycles a worker, and the next one waits for its successor."""
    with web_server(tmp_path, WSGI, f"{GUNICORN} --max-requests 1") as (web, get):
        answers = []
        for count in range(3, 7):
            wait_for_workers(tmp_path, count)
            answers.append(get())
        assert len({each["worker"] for each in answers}) == 4
        assert len({each["server"] for each in answers}) == 1

        wait_for_workers(tmp_path, 7)
        (tmp_path / "a_shop.py").write_text(SHOP.replace('"old"', '"newer"'))
        web.send_signal(signal.SIGHUP)
        wait_until(lambda: get()["word"] == "newer")
        assert get()["total"] > answers[-1]["total"]
    assert "lost its process" not in (tmp_path / "log").read_text()


def test_preloaded_workers_share_the_server_of_their_master(tmp_path):
    """A killed server is reported, although gunicorn collects the status of all its children."""
    command = f"{GUNICORN} --preload --max-requests 2"
    with web_server(tmp_path, WSGI, command, signal.SIGINT) as (_, get):
        (server,) = {get()["server"] for _ in range(8)}
        os.kill(server, signal.SIGKILL)
        assert [get()["total"] for _ in range(6)] == list(range(10, 16))
    assert "lost its process" in (tmp_path / "log").read_text()


@pytest.mark.parametrize("stop", [signal.SIGINT, signal.SIGTERM])
def test_workers_keep_their_server_after_a_signal_to_the_whole_group(tmp_path, stop):
    """Ctrl-C and systemd send such signals."""
    with web_server(tmp_path, ASGI, UVICORN, stop) as (_, get):
        server = get()["server"]
    log = (tmp_path / "log").read_text()
    assert log.count(f"last call at {server}") == 2
    assert "Traceback" not in log

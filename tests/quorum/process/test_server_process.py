"""The server of `serve_and_connect` has its own process, and behaves as it would in a worker."""

import asyncio
import importlib
import logging
import os
import signal
import subprocess
import sys
import time
from contextlib import contextmanager, suppress
from unittest.mock import patch

import psutil
import pytest
import trio
import trustme

import quorum
from quorum import QuorumError, Tls, aio, blocking
from quorum.batteries import Dict
from quorum.bench.cluster import free_ports
from quorum.objects.custom_types import CUSTOM_TYPES
from quorumkit.secret import new_secret

pytestmark = [pytest.mark.long, pytest.mark.skipif(sys.platform != "linux", reason="long paths")]

PATIENCE = 120
SHOP = """
import logging, os, time, types
from dataclasses import dataclass
from quorum import command

STEP, RATES, config = 1, {"tax": 1}, types.SimpleNamespace(factor=1)
log = logging.getLogger("shop")

def step():
    return STEP * RATES["tax"] * config.factor

@dataclass
class Shop:
    total: int = 0
    BONUS = 0
    @command
    def add(self) -> int:
        log.warning("adding %d", step())
        self.total += step() + self.BONUS
        return self.total
    @command
    def fail(self) -> None:
        raise MemoryError
    def pid(self) -> int:
        return os.getpid()
    def word(self) -> str:
        return os.environ.get("SHOP_WORD", "old")
"""


@pytest.fixture
def settings(tmp_path):
    """The directory's path is longer than that of a Unix socket can be."""
    listen = f"127.0.0.1:{free_ports(1)[0]}"
    with patch.dict(CUSTOM_TYPES, clear=True):  # a new process lacks those of other tests
        yield {"directory": str(tmp_path / ("long" * 30)), "listen": listen, "timeout": PATIENCE}


@pytest.fixture
def shop(tmp_path, monkeypatch):
    (tmp_path / "a_shop.py").write_text(SHOP)
    monkeypatch.syspath_prepend(tmp_path)
    yield importlib.import_module("a_shop")
    del sys.modules["a_shop"]


def wait_until(condition):
    deadline = time.monotonic() + PATIENCE
    while not (result := condition()):
        assert time.monotonic() < deadline
        time.sleep(0.05)
    return result


def has_ended(pid):
    with suppress(psutil.NoSuchProcess):
        return psutil.Process(pid).status() == psutil.STATUS_ZOMBIE
    return True


def logged(caplog, event):
    return [each.getMessage() for each in caplog.records if getattr(each, "event", "") == event]


@contextmanager
def python(folder, *arguments, **streams):
    """Run Python in a process group of its own, and leave nothing of that behind."""
    options = {"cwd": folder, "text": True, "start_new_session": True, **streams}
    options.setdefault("env", os.environ)  # without `LINES`, which pytest's `readline` exports
    with subprocess.Popen([sys.executable, "-u", *arguments], **options) as process:
        try:
            yield process
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


def other_worker(folder, settings, then):
    """Its warnings are errors, as in pytest. Otherwise the two would need different servers."""
    code = "from a_shop import *; from quorum.blocking import serve_and_connect\n"
    code += f"client = serve_and_connect(Shop(), **{settings}).open()\n"
    code += f"print(client.read(Shop.pid))\n{then}"
    return python(folder, "-Werror", "-c", code, stdin=subprocess.PIPE, stdout=subprocess.PIPE)


def test_initial_values_and_log_records_arrive_and_the_secret_stays_hidden(shop, settings, caplog):
    """The records keep their fields."""
    caplog.set_level(logging.DEBUG)
    secret = new_secret()
    with blocking.serve_and_connect(state := shop.Shop(40), secret=secret, **settings) as client:
        server = psutil.Process(client.read(shop.Shop.pid))
        assert server.pid != os.getpid()
        assert client.do(shop.Shop.add) == 41
        assert secret not in f"{server.cmdline()} {server.environ()} {caplog.text}"
        with pytest.raises(TypeError, match="directly"):
            state.add()
    assert caplog.messages.count("adding 1") == 1
    assert logged(caplog, "announced")[-1].startswith("Raft: node n1 is")
    assert not logged(caplog, "process_ended")


def test_asyncio_and_trio_have_a_process_too(shop, settings):
    """The end of the block waits until the state is saved, and the directory is free."""

    async def use(module):
        async with module.serve_and_connect(shop.Shop(), **settings) as client:
            assert await client.read(shop.Shop.pid) != os.getpid()
            return await client.do(shop.Shop.add)

    assert (asyncio.run(use(aio)), trio.run(use, quorum)) == (1, 2)
    with blocking.serve(shop.Shop(), **settings) as replica:
        assert replica.server.statistics().snapshot_index > 0


def test_tls_and_a_generic_class_reach_the_process(settings, tmp_path, caplog):
    """Without the type arguments, the tuple would come back as a list."""
    (authority := trustme.CA()).cert_pem.write_to_path(tmp_path / "ca")
    authority.issue_cert("n1").private_key_and_cert_chain_pem.write_to_path(tmp_path / "n1")
    tls = Tls(tmp_path / "n1", tmp_path / "n1", tmp_path / "ca")
    with blocking.serve_and_connect(Dict[str, tuple[int, int]](), tls=tls, **settings) as client:
        client.do(Dict.put, "a", (1, 2))
        assert client.read(Dict.get, "a") == (1, 2)
    assert not logged(caplog, "server_in_worker")


def test_a_busy_worker_delays_no_other_one(shop, settings, tmp_path):
    """The first worker never releases the interpreter's lock, so it reads no log record either."""
    with other_worker(tmp_path, settings, "import ctypes; ctypes.PyDLL(None).pause()") as busy:
        server = int(busy.stdout.readline())
        with blocking.serve_and_connect(shop.Shop(), **settings) as client:
            assert [client.do(shop.Shop.add) for _ in range(1500)][-1] == 1500
            busy.kill()
            busy.wait()
            assert (client.do(shop.Shop.add), client.read(shop.Shop.pid)) == (1501, server)
        wait_until(lambda: has_ended(server))


def test_the_server_ends_when_its_last_worker_is_killed(shop, settings, tmp_path):
    """A forked child that does not use the client does not keep it."""
    with other_worker(tmp_path, settings, "os.fork() and print(); time.sleep(999)") as worker:
        server = int(worker.stdout.readline())
        worker.stdout.readline()
        worker.kill()
        wait_until(lambda: has_ended(server))


def test_a_forked_worker_has_a_server_after_its_parent_has_ended(shop, settings, tmp_path):
    """That is how a program becomes a daemon."""
    then = "if not os.fork(): input(); print(client.do(Shop.add))"
    with other_worker(tmp_path, settings, then) as worker:
        worker.wait(PATIENCE)
        assert worker.communicate("\n", PATIENCE)[0].split()[1:] == ["1"]


@pytest.mark.parametrize("change", ["code", "code of one release", "variable"])
def test_the_server_follows_a_reload(shop, settings, tmp_path, monkeypatch, change):
    """The old server runs until the last old worker has left."""
    source = SHOP + ("__release__ = 1" if change == "code of one release" else "")
    (tmp_path / "a_shop.py").write_text(source)
    with blocking.serve_and_connect(importlib.reload(shop).Shop(), **settings) as old:
        if change == "variable":
            monkeypatch.setenv("SHOP_WORD", "newer")
        else:
            (tmp_path / "a_shop.py").write_text(source.replace('"old"', '"newer"'))
        with blocking.serve_and_connect(importlib.reload(shop).Shop(), **settings) as new:
            assert new.read(shop.Shop.word) == "old"
            old.close()
            assert new.read(shop.Shop.word) == "newer"


@pytest.mark.parametrize("is_edited", [False, True])
def test_a_killed_server_is_reported_and_started_again(shop, settings, tmp_path, caplog, is_edited):
    """It has the worker's code, even if a deployment has replaced the files meanwhile."""
    with blocking.serve_and_connect(shop.Shop(), **settings) as client:
        client.do(shop.Shop.add)
        server = client.read(shop.Shop.pid)
        assert server != os.getpid()
        if is_edited:
            (tmp_path / "a_shop.py").write_text(SHOP.replace("+= step", "+= 9 * step"))
        os.kill(server, signal.SIGKILL)
        assert client.do(shop.Shop.add) == 2
        assert (client.read(shop.Shop.pid) == os.getpid()) == is_edited
    (report,) = logged(caplog, "process_ended")
    assert "signal 9" in report


def test_a_failure_ends_the_block_and_the_worker(shop, settings):
    """The error is the server's own."""
    signals = []
    before = signal.signal(signal.SIGTERM, lambda number, _: signals.append(number))
    opening = blocking.serve_and_connect(shop.Shop(), exit_on_failure=True, **settings)
    try:
        with pytest.raises(QuorumError, match="MemoryError"), opening as client:
            client.do(shop.Shop.fail)
        wait_until(lambda: signals)
    finally:
        signal.signal(signal.SIGTERM, before)


@pytest.mark.parametrize(
    "change",
    ["STEP = 5", "RATES['tax'] = 5", "config.factor = 5", "Shop.BONUS = 4", "step = lambda: 5"],
)
def test_a_change_after_the_import_keeps_the_server_in_the_worker(shop, settings, caplog, change):
    """A new process would compute another result."""
    exec(change, vars(shop))
    with blocking.serve_and_connect(shop.Shop(), **settings) as client:
        assert (client.do(shop.Shop.add), client.read(shop.Shop.pid)) == (5, os.getpid())
    (warning,) = logged(caplog, "server_in_worker")
    assert "differs in a new process" in warning


HELPERS = """
import functools
FEE = 1
class Prices:
    def __init__(self):
        self._rates, self.itself = [[[[[1]]]]], self
    def rate(self):
        return self._rates[0][0][0][0][0]
prices = Prices()
@functools.lru_cache
def fee():
    return globals()["FEE"] * prices.rate()
"""


@pytest.mark.parametrize("change", ["", "FEE = 5", "prices._rates[0][0][0][0][0] = 5"])
def test_a_change_behind_a_cache_or_an_object_is_noticed(shop, settings, tmp_path, change):
    """It does not matter how a command reaches the variable."""
    (tmp_path / "a_helper.py").write_text(HELPERS)
    (tmp_path / "a_shop.py").write_text(SHOP + "from a_helper import fee as step")
    importlib.invalidate_caches()
    importlib.reload(shop)
    try:
        exec(change, vars(sys.modules["a_helper"]))
        with blocking.serve_and_connect(shop.Shop(), **settings) as client:
            assert client.do(shop.Shop.add) == (5 if change else 1)
            assert (client.read(shop.Shop.pid) == os.getpid()) == bool(change)
    finally:
        del sys.modules["a_helper"]


FRAMEWORKS = """
import decimal, enum, pathlib, re, threading, typing, fastapi, pydantic
from django.conf import settings
Color = enum.Flag("Color", "RED BLUE")
class Order(pydantic.BaseModel):
    price: decimal.Decimal = decimal.Decimal(1)
USUAL = Order(), re.compile("a"), threading.Lock(), set("abcdef"), pathlib.Path(), typing.Any
app = fastapi.FastAPI()
@app.post("/")
def post(order: Order, factor: int = fastapi.Depends(step)): ...
"""


@pytest.mark.parametrize("fee", [1, 5])
def test_the_use_of_frameworks_is_no_change_but_a_new_setting_is(settings, tmp_path, fee):
    """Django completes `DATABASES`, and the others fill caches."""
    (tmp_path / "a_shop.py").write_text(SHOP + FRAMEWORKS)
    (tmp_path / "a_site.py").write_text("SECRET_KEY, FEE, DATABASES = 'x', 1, {}")
    code = f"""
import os; os.environ["DJANGO_SETTINGS_MODULE"] = "a_site"
import django.db, quorum.blocking
from a_shop import *
django.setup(), django.db.connections.all(), app.openapi(), Color.RED | Color.BLUE
settings.FEE = {fee}
with quorum.blocking.serve_and_connect(Shop(), **{settings}) as client:
    print(client.read(Shop.pid) == os.getpid())
"""
    with python(tmp_path, "-c", code, stdout=subprocess.PIPE) as worker:
        assert worker.communicate(timeout=PATIENCE)[0].strip() == str(fee != 1)


@pytest.mark.parametrize(
    ("beginning", "arguments"),
    [
        (SHOP, ["program.py"]),
        (SHOP, ["-c", "import program"]),
        ("import sys; sys.frozen = True; from a_shop import Shop", ["program.py"]),
    ],
    ids=["script", "module", "bundle"],
)
def test_a_program_is_never_started_twice(shop, settings, tmp_path, beginning, arguments):
    """It says once that its server is in a thread."""
    code = f"print('started')\n{beginning}\nfrom quorum.blocking import serve_and_connect\n"
    code += f"print(serve_and_connect(Shop(), **{settings}).open().do(Shop.add))"
    (tmp_path / "program.py").write_text(code)
    with python(tmp_path, *arguments, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as program:
        output, errors = program.communicate(timeout=PATIENCE)
    assert (output, errors.count("no process of its own")) == ("started\n1\n", 1)

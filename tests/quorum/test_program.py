"""`quorum serve ... -- COMMAND`: real servers, applications and signals."""

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack, suppress
from pathlib import Path

import httpx
import psutil
import pytest

from quorum import ConfigError, blocking, program
from quorum._cli.app import main
from quorumkit import free_ports
from quorumkit._secret import new_secret
from tests.docs.test_web_applications import PATIENT, ROOT, wait_until
from tests.quorum.net.test_tls import Issuer

pytestmark = [pytest.mark.long, pytest.mark.skipif(sys.platform != "linux", reason="signals")]

PATIENCE = 120
SERVE = "quorum serve shop:Shop --data-dir data"
SHOP = """
from dataclasses import dataclass
from quorum import command

@dataclass
class Shop:
    total: int = 0
    @command
    def add(self) -> int:
        self.total += 1
        return self.total
    @command
    def fail(self) -> None:
        raise MemoryError
    def word(self) -> str:
        return "old"
"""
WEB = """
from shop import Shop
from quorum.blocking import connect

shop = connect(timeout=100).open()

def answer():
    return f"{shop.do(Shop.add)} {shop.read(Shop.word)}".encode()

def wsgi(environ, start):
    start("200 OK", [])
    return [answer()]

async def asgi(scope, receive, send):
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body", "body": answer()})
"""
WEB_SERVERS = {
    "gunicorn": "--workers 2 --preload --bind 127.0.0.1:{} web:wsgi",
    "uvicorn": "--workers 2 --lifespan off --port {} web:asgi",
    "uwsgi": "--master --processes 2 --die-on-term --need-app --lazy-apps --enable-threads "
    "--http-socket 127.0.0.1:{} --module web:wsgi",
}


@pytest.fixture
def start(tmp_path):
    """Return a function that types a command. It is killed with its children after the test."""
    (tmp_path / "shop.py").write_text(SHOP)
    (tmp_path / "web.py").write_text(WEB)
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"

    def kill(process):
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)

    def start(line):
        process = subprocess.Popen(
            shlex.split(line),
            cwd=tmp_path,
            env=os.environ | PATIENT | {"PATH": path, "HOME": str(tmp_path)},
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        stack.callback(kill, stack.enter_context(process))
        return process

    with ExitStack() as stack:
        yield start


def client(code):
    """Return the end of a command line, whose application runs this code."""
    return "-- python -uc " + shlex.quote(f"import os, signal, time\n{code}")


def result(process):
    """Wait for the application too, which has the same pipe."""
    return process.communicate(timeout=PATIENCE)[0], process.returncode


def get(port, path="/"):
    return httpx.get(f"http://127.0.0.1:{port}{path}", timeout=PATIENCE, trust_env=False).text


LAST_CALL = """
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM, signal.SIGINT])
from web import *
print(shop.do(Shop.add))
signal.sigwait([signal.SIGTERM])
time.sleep(0.5)
print(shop.do(Shop.add))
"""


@pytest.mark.parametrize(
    ("send", "number"),
    [("killpg", "SIGTERM"), ("killpg", "SIGINT"), ("kill", "SIGHUP")],
)
def test_a_signal_ends_the_application_before_its_server(start, tmp_path, send, number):
    """A terminal and systemd signal all processes at once."""
    service = start(f"env --default-signal {SERVE} {client(LAST_CALL)}")
    assert service.stdout.readline() == "1\n"
    getattr(os, send)(service.pid, signal.Signals[number])
    assert result(service) == ("2\n", 0)
    assert list(tmp_path.glob("data/snapshot*")), "the server has stopped cleanly"


def test_process_1_collects_orphans_and_stops_cleanly(start):
    """That is its place in a container."""
    container = "unshare --map-root-user --pid --fork"
    if start(f"{container} true").wait():
        pytest.skip("this user cannot make namespaces")
    outer = start(f"{container} {SERVE} " + client(f"os.system('sleep 1 &'){LAST_CALL}"))
    assert outer.stdout.readline() == "1\n"
    (server,) = psutil.Process(outer.pid).children()
    wait_until(lambda: len(server.children()) == 1)
    server.terminate()
    assert result(outer) == ("2\n", 0)


@pytest.mark.parametrize(
    ("code", "status"),
    [
        ("raise SystemExit(3)", 3),
        ("signal.raise_signal(signal.SIGTERM)", 143),
        ("os.kill(os.getppid(), signal.SIGTERM); time.sleep(999)", 0),
        ("os.kill(os.getppid(), signal.SIGKILL); time.sleep(999)", -9),
        ("from web import *\ntry: shop.do(Shop.fail)\nfinally: time.sleep(999)", 1),
    ],
)
def test_if_either_ends_so_does_the_other(start, code, status):
    """Only a stop that was asked for counts as a success."""
    assert result(start(f"{SERVE} {client(code)}")) == ("", status)


def test_an_application_that_ignores_sigterm_is_killed(tmp_path, monkeypatch, caplog):
    """By default uWSGI takes that signal for a reload."""
    monkeypatch.setattr(program, "STOP_SECONDS_MAX", 0.1)
    monkeypatch.setattr(sys, "setswitchinterval", lambda _: None)
    line = ["serve", "quorum.batteries:Counter", f"--data-dir={tmp_path}", "--", "sh", "-c"]
    assert main([*line, "trap '' TERM; kill $PPID; exec sleep 999"]) == 137
    assert "--die-on-term" in caplog.text


@pytest.mark.parametrize("protection", ["secret", "secret_file", "tls"])
def test_the_application_gets_what_it_needs_to_connect(start, tmp_path, protection):
    """The settings are in a file, and the application changes its working directory."""
    files = Issuer(tmp_path).issue("n1")
    (tmp_path / "key").touch(0o600)
    (tmp_path / "key").write_text(secret := new_secret())
    tls = (f"{name} = '{getattr(files, name)}'" for name in ("certificate", "key", "authority"))
    values = {"secret": repr(secret), "secret_file": "'key'", "tls": "{" + ", ".join(tls) + "}"}
    (tmp_path / "shop.toml").write_text(f"{protection} = {values[protection]}")
    code = "from shop import *; from quorum.blocking import connect; os.chdir('/')\n"
    code += "print(connect(timeout=100).open().do(Shop.add))"
    assert result(start(f"{SERVE} --config shop.toml {client(code)}")) == ("1\n", 0)


def test_a_client_without_an_address_is_told_how_to_get_one():
    """It never becomes a server."""
    with pytest.raises(ConfigError, match=r"QUORUM_SERVERS.*quorum serve"):
        blocking.connect().open()


@pytest.mark.parametrize("name", WEB_SERVERS)
def test_an_edit_takes_effect_and_a_faulty_release_does_not_start(start, tmp_path, capfd, name):
    """The server has metrics too."""
    if not shutil.which(name, path=Path(sys.executable).parent):
        pytest.skip(f"{name} is not installed")
    port, http = free_ports(2)
    line = f"{SERVE} --http 127.0.0.1:{http} -- {name} {WEB_SERVERS[name].format(port)}"
    for expected, source in (("2 old", SHOP), ("4 newer", SHOP.replace("old", "newer"))):
        (tmp_path / "shop.py").write_text(source)
        service = start(line)
        wait_until(lambda: get(port))
        assert get(port) == expected
        assert 'quorum_has_leader{server="n1"} 1' in get(http, "/metrics")
        service.terminate()
        assert service.wait(PATIENCE) == 0

    (tmp_path / "shop.py").write_text(SHOP.replace("total", "renamed"))
    assert start(line).wait(PATIENCE) == 1
    assert "former_fields" in capfd.readouterr().err


def test_the_recipe_for_development_follows_an_edit(start, tmp_path):
    """It is the line of the guide, and keeps the data."""
    (line,) = re.findall(r"\$ (watchfiles .*)", (ROOT / "docs/raft/web.md").read_text())
    (port,) = free_ports(1)
    (tmp_path / "web.py").write_text(WEB + "app = wsgi")
    start(line.replace("notes:Notes", "shop:Shop").replace("web:", f"-b 127.0.0.1:{port} web:"))
    wait_until(lambda: get(port))
    (tmp_path / "shop.py").write_text(SHOP.replace("old", "newer"))
    wait_until(lambda: "newer" in get(port))
    assert int(get(port).split()[0]) > 2

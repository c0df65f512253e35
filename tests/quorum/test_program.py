"""`quorum serve ... -- COMMAND`: real servers, applications and signals."""

import os
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import time
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

import httpx
import psutil
import pytest

from quorum import ConfigError, Unavailable, blocking
from quorum._cli.app import main
from quorum.errors import MachineFailed
from quorum.program import _application
from quorumkit import free_ports
from quorumkit._tls.secret import new_secret
from tests.docs.test_web_applications import LONG_TIMEOUTS, ROOT, wait_until
from tests.quorum.net.test_tls import Issuer

pytestmark = [pytest.mark.long, pytest.mark.skipif(sys.platform != "linux", reason="signals")]

TEST_TIMEOUT = 120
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

    def start(line, **options):
        process = subprocess.Popen(
            shlex.split(line),
            cwd=tmp_path,
            env=os.environ | LONG_TIMEOUTS | {"PATH": path, "HOME": str(tmp_path)},
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,
            **options,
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
    return process.communicate(timeout=TEST_TIMEOUT)[0], process.returncode


def get(port, path="/"):
    return httpx.get(f"http://127.0.0.1:{port}{path}", timeout=TEST_TIMEOUT, trust_env=False).text


LAST_CALL = """
signal.pthread_sigmask(signal.SIG_BLOCK, stops := [signal.SIGTERM, signal.SIGINT])
from web import *
print(shop.do(Shop.add))
signal.sigwait(stops)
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


def test_pid_1_reaps_orphans_and_stops_cleanly(start):
    """A container runs the server as PID 1."""
    container = "unshare --map-root-user --pid --fork"
    if start(f"{container} true").wait():
        pytest.skip("this user cannot make namespaces")
    outer = start(f"{container} {SERVE} " + client(f"os.system('sleep 1 &'){LAST_CALL}"))
    assert outer.stdout.readline() == "1\n"
    (server,) = psutil.Process(outer.pid).children()
    wait_until(lambda: len(server.children()) == 2)  # the application and the signal witness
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
def test_server_and_application_exit_together(start, code, status):
    """Only a stop that was asked for counts as a success."""
    assert result(start(f"{SERVE} {client(code)}")) == ("", status)


def test_only_a_failure_of_the_server_sets_a_shutdown_deadline(tmp_path, monkeypatch, caplog):
    """A task may take hours, but it is useless without its server."""
    monkeypatch.setattr(_application, "STOP_SECONDS_MAX", 0.1)
    monkeypatch.setattr(sys, "setswitchinterval", lambda _: None)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.chdir(tmp_path)
    (tmp_path / "failing_shop.py").write_text(SHOP)
    line = ["serve", "failing_shop:Shop", "--data-dir=data", "--", "sh", "-c"]
    assert main([*line, "trap '' TERM; kill $PPID; sleep 1; exit 7"]) == 7

    code = "from failing_shop import *; from quorum.blocking import connect; "
    fail = shlex.join([sys.executable, "-c", code + "connect(timeout=2).open().do(Shop.fail)"])
    with pytest.raises(MachineFailed):
        main([*line, f"trap '' TERM; {fail}; exec sleep 999"])
    assert "sh is killed" in caplog.text


RECORDER = """
import os, signal, sys
reader, writer = os.pipe2(os.O_NONBLOCK)
for name in sys.argv[1:]:
    signal.signal(signal.Signals[name], lambda *_: None)
signal.set_wakeup_fd(writer)  # unlike a handler, this counts two signals in quick succession
os.set_blocking(reader, True)
print(os.isatty(0) and input())
while True:
    print(signal.Signals(os.read(reader, 1)[0]).name)
"""
SIGNALS = ["INT", "TERM", "QUIT", "USR1", "USR2", "ALRM", "WINCH", "TTIN", "TTOU", "TSTP", "CONT"]
KEYS = {"INT": b"\x03", "QUIT": b"\x1c", "TSTP": b"\x1a"}


def send_signal(sender, name, process, terminal):
    number = signal.Signals[f"SIG{name}"]
    match sender:
        case "kill":
            process.send_signal(number)
        case "killpg":
            os.killpg(process.pid, number)
        case "each process":  # like systemd and pm2
            for target in (process, *psutil.Process(process.pid).children()):
                target.send_signal(number)
        case "keyboard":
            os.write(terminal, KEYS[name])


@pytest.mark.parametrize("has_terminal", [False, True], ids=["daemon", "terminal"])
def test_each_signal_arrives_as_it_does_without_the_server(start, tmp_path, has_terminal):
    """It is unchanged and comes once, whoever sends it. The application can read the terminal."""
    (tmp_path / "recorder.py").write_text(RECORDER)
    recorder = "python -u recorder.py SIGURG " + " ".join(f"SIG{name}" for name in SIGNALS)
    table = [(sender, name) for sender in ("kill", "killpg", "each process") for name in SIGNALS]
    table += [("keyboard", name) for name in KEYS if has_terminal]

    def received(line):
        fcntl, termios = map(pytest.importorskip, ("fcntl", "termios"))
        terminal, device = os.openpty()
        take_terminal = partial(fcntl.ioctl, 0, termios.TIOCSCTTY) if has_terminal else None
        stdin = device if has_terminal else subprocess.DEVNULL
        process = start(f"env --default-signal {line}", stdin=stdin, preexec_fn=take_terminal)
        os.write(terminal, b"typed\n")
        lines = {("keyboard", "text"): [process.stdout.readline().strip()]}
        for sender, name in table:
            send_signal(sender, name, process, terminal)
            lines[sender, name] = [process.stdout.readline().strip()]
            process.send_signal(signal.SIGURG)  # a duplicate would come before this one
            lines[sender, name] += iter(lambda: process.stdout.readline().strip(), "SIGURG")
        os.close(terminal)
        os.close(device)
        return lines

    alone = received(recorder)
    assert all(alone[sender, name] == [f"SIG{name}"] for sender, name in table)
    assert received(f"{SERVE} -- {recorder}") == alone


def test_ctrl_z_suspends_the_whole_job(tmp_path):
    """The shell waits for the server's process. `fg` continues both."""
    line = [sys.executable, "-m", "quorum", "serve", "quorum.batteries:Counter", "--data-dir=data"]
    line = ["env", "--default-signal", *line, "--", "sh", "-c", "echo; read line"]
    pipe = subprocess.PIPE
    with subprocess.Popen(line, cwd=tmp_path, process_group=0, stdin=pipe, stdout=pipe) as job:
        job.stdout.readline()
        wait_until(lambda: len(psutil.Process(job.pid).children()) == 2)
        os.killpg(job.pid, signal.SIGTSTP)
        assert os.WIFSTOPPED(os.waitpid(job.pid, os.WUNTRACED)[1])
        os.killpg(job.pid, signal.SIGCONT)
        job.communicate(b"\n", timeout=TEST_TIMEOUT)
    assert job.returncode == 0


def test_the_application_inherits_sockets_and_ignored_signals(start):
    """A manager names the socket as systemd does, under `nohup`."""
    code = "print(os.environ['LISTEN_PID'] == str(os.getpid()), signal.getsignal(1).name)\n"
    with socket.create_server(("127.0.0.1", 0)) as listener:
        code += f"import socket; print(socket.socket(fileno={listener.fileno()}).getsockname())"
        manager = "nohup sh -c 'LISTEN_PID=$$ exec \"$@\"' sh"
        service = start(f"{manager} {SERVE} {client(code)}", pass_fds=[listener.fileno()])
        assert result(service) == (f"True SIG_IGN\n{listener.getsockname()}\n", 0)


def test_the_application_waits_for_a_server_that_boots_later(start, tmp_path):
    """The log says why. A log rotation does no harm meanwhile."""
    early, late = (f"127.0.0.1:{port}" for port in free_ports(2))
    serve = f"quorum serve shop:Shop --members a={early},b={late}"
    code = "from web import *; print(shop.do(Shop.add))"
    first = start(f"{serve} --name a --data-dir a {client(code)}", stderr=subprocess.PIPE)
    waiting = next(line for line in first.stderr if "python starts when its server" in line)
    assert "start all of them" in waiting
    assert not psutil.Process(first.pid).children()
    first.send_signal(signal.SIGUSR1)
    start(f"{serve} --name b --data-dir b")
    assert result(first) == ("1\n", 0)


def test_edited_code_starts_after_a_slow_application_was_killed(start, tmp_path):
    """The server saves its state while it waits, also the writes after the signal."""
    service = start(f"{SERVE} {client(LAST_CALL + 'time.sleep(999)')}")
    assert service.stdout.readline() == "1\n"
    service.terminate()
    assert service.stdout.readline() == "2\n"
    written = time.time()
    wait_until(lambda: any(p.stat().st_mtime > written for p in tmp_path.glob("data/snapshot*")))
    time.sleep(2)  # for the journal's record of that snapshot
    os.killpg(service.pid, signal.SIGKILL)
    service.wait()

    (tmp_path / "shop.py").write_text(SHOP.replace("+= 1", "+= 10"))
    code = "from web import *; print(shop.do(Shop.add))"
    assert result(start(f"{SERVE} {client(code)}")) == ("12\n", 0)


FORKING = """
import os, sys, time, catalog.blocking, quorum.blocking, shop
kind, address = sys.argv[1:]
if kind == "class":
    opening = quorum.blocking.serve(shop.Shop(), data_dir="data", bind=address)
else:
    config = catalog.AgentConfig("s", server=True, bootstrap_expect=1, bind=address, data_dir="d")
    opening = catalog.blocking.open_catalog(config)
with opening as server:
    if kind == "registry":
        server.wait_leader()
    if not os.fork():
        print("forked")
    time.sleep(999)
"""


@pytest.mark.parametrize("kind", ["class", "registry"])
def test_a_forked_child_keeps_neither_the_lock_nor_the_port(start, tmp_path, kind):
    """A process pool outlives a program that is killed."""
    (tmp_path / "forking.py").write_text(FORKING)
    line = f"python -u forking.py {kind} 127.0.0.1:{free_ports(1)[0]}"
    for _ in range(2):
        program = start(line)
        assert program.stdout.readline() == "forked\n"
        program.kill()
        program.wait()


@pytest.mark.parametrize("protection", ["secret", "secret_file", "tls"])
def test_the_application_gets_what_it_needs_to_connect(start, tmp_path, protection):
    """The settings are in a file, and the application changes its working directory."""
    files = Issuer(tmp_path).issue("n1")
    (tmp_path / "key").touch(0o600)
    (tmp_path / "key").write_text(secret := new_secret())
    tls = (f"{name} = '{getattr(files, name)}'" for name in ("cert", "key", "ca"))
    values = {"secret": repr(secret), "secret_file": "'key'", "tls": "{" + ", ".join(tls) + "}"}
    (tmp_path / "shop.toml").write_text(f"{protection} = {values[protection]}")
    code = "from shop import *; from quorum.blocking import connect; os.chdir('/')\n"
    code += "print(connect(timeout=100).open().do(Shop.add))"
    assert result(start(f"{SERVE} --config shop.toml {client(code)}")) == ("1\n", 0)


def test_only_the_application_can_use_a_port_that_nobody_asked_for(start):
    """Another account can find the port, but cannot read the application's environment."""
    code = "from web import *; print(shop.do(Shop.add), os.environ['QUORUM_SERVERS'], flush=True)"
    server = start(f"{SERVE} {client(code + '; input()')}", stdin=subprocess.PIPE)
    total, address = server.stdout.readline().split()
    assert total == "1"
    with pytest.MonkeyPatch.context() as patch:
        for guess in ("", "0" * 64):
            patch.setenv("QUORUMKIT_PRIVATE_PORT", f"{guess}@{address.removeprefix('n1=')}")
            with blocking.connect(address, timeout=1) as stranger, pytest.raises(Unavailable):
                stranger.status()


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
        assert service.wait(TEST_TIMEOUT) == 0

    (tmp_path / "shop.py").write_text(SHOP.replace("total", "renamed"))
    assert start(line).wait(TEST_TIMEOUT) == 1
    assert "former_fields" in capfd.readouterr().err


def test_the_development_recipe_reloads_edited_code(start, tmp_path):
    """It is the line of the guide, and keeps the data."""
    (line,) = re.findall(r"\$ (watchfiles .*)", (ROOT / "docs/raft/web.md").read_text())
    (port,) = free_ports(1)
    (tmp_path / "web.py").write_text(WEB + "app = wsgi")
    start(line.replace("notes:Notes", "shop:Shop").replace("web:", f"-b 127.0.0.1:{port} web:"))
    wait_until(lambda: get(port))
    (tmp_path / "shop.py").write_text(SHOP.replace("old", "newer"))
    wait_until(lambda: "newer" in get(port))
    assert int(get(port).split()[0]) > 2

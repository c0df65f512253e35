"""Servers in processes of their own, whose connections to each other can be cut."""

from __future__ import annotations

import os
import select
import socket
import sqlite3
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from threading import Thread

from quorum_sqlite.protocol import SOCKET_NAME
from quorumkit import free_ports

ROOT = Path(__file__).resolve().parents[3]
NAMES = ("ann", "bob", "cem")
TEST_TIMEOUT = 120
"""Seconds after which a test gives up, also on a busy machine."""

OTHER_SQLITE = "import sys, pysqlite3; sys.modules['sqlite3'] = pysqlite3\n"
"""Gives a program another build of SQLite, which is linked statically as in the Pythons of uv."""


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TEST_TIMEOUT
    while not condition():
        assert time.monotonic() < deadline, "the condition was never met"
        time.sleep(0.02)


def run_python(code: str, *arguments: object) -> str:
    """Run a program, and return what it has printed."""
    command = [sys.executable, "-c", code, *map(str, arguments)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def reason(db: sqlite3.Connection) -> str:
    return str(db.execute("PRAGMA quorum_error").fetchone()[0])


def rows_of(db: sqlite3.Connection) -> dict[str, list[str]]:
    """Return the rows of all tables."""
    names = db.execute(
        "SELECT name FROM sqlite_master WHERE type = 'table' AND rootpage"
    ).fetchall()
    return {name: sorted(map(repr, db.execute(f'SELECT * FROM "{name}"'))) for (name,) in names}


class Cluster(ExitStack):
    """Its servers run `faulty_server`, which gets `faults`. With `relays`, `isolated` works."""

    def __init__(self, top: Path, names=NAMES, *, faults="", relays=False) -> None:
        super().__init__()
        self.top, self.names, self.faults = top, names, faults
        self.ports = dict(zip((*names, "new"), free_ports(len(names) + 1), strict=True))
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.isolated: str | None = None
        """The server whose messages are dropped, in both directions."""
        self.connection_bytes_max: dict[str, int] = {}
        """The bytes after which a relay breaks each connection to these servers."""
        ports = {name: self._relay(name) if relays else self.ports[name] for name in names}
        self._members = ",".join(f"{name}=127.0.0.1:{port}" for name, port in ports.items())
        self.start(*names)

    def _relay(self, target: str) -> int:
        """Return a port whose connections are passed on to this server."""
        listener = self.enter_context(socket.create_server(("127.0.0.1", 0)))
        self.callback(_shut_down, listener)

        def connect(near: socket.socket) -> None:
            address = "127.0.0.1", self.ports[target]
            with suppress(OSError), near, socket.create_connection(address) as far:
                others, handshake, passed = {near: far, far: near}, b"", 0
                for stream in others:
                    stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                while True:
                    for stream in select.select(list(others), [], [])[0]:
                        data = stream.recv(1 << 16)
                        handshake += data[: 100 - len(handshake)]  # it names the caller
                        isolated = self.isolated
                        if not data or (
                            isolated and isolated.encode() in handshake + target.encode()
                        ):
                            return
                        others[stream].sendall(data)
                        passed += len(data)
                        if passed > self.connection_bytes_max.get(target, passed):
                            return

        def accept() -> None:
            with suppress(OSError):
                while True:
                    Thread(target=connect, args=(listener.accept()[0],), daemon=True).start()

        Thread(target=accept, daemon=True).start()
        return int(listener.getsockname()[1])

    def path(self, name: str) -> Path:
        """Return the name of the database, which is the one that diskcache uses."""
        return self.top / name / "cache.db"

    def directory(self, name: str) -> Path:
        return self.top / name / "data"

    def address(self, name: str) -> str:
        return f"127.0.0.1:{self.ports[name]}"

    def start(self, *names: str) -> None:
        for name in names:
            command = [
                *(sys.executable, "-m", "apps.sqlite.tests.faulty_server", self.faults, "serve"),
                *(f"--name={name}", f"--data-dir={self.directory(name)}", "--log-level=WARNING"),
                *(f"--members={self._members}", f"--bind={self.address(name)}"),
                f"--database={self.path(name)}",
            ]
            environment = os.environ | {"QUORUM_RAFT_ELECTION_TIMEOUT": "1"}
            self.processes[name] = subprocess.Popen(command, cwd=ROOT, env=environment)
            self.callback(self.kill, name)
        wait_until(
            lambda: all((self.directory(name) / "state" / SOCKET_NAME).exists() for name in names)
        )

    def kill(self, name: str) -> None:
        self.processes[name].kill()
        self.processes[name].wait()

    def connect(self, name: str, query: str = "", **options) -> sqlite3.Connection:
        options = {"timeout": TEST_TIMEOUT, "isolation_level": None} | options
        db: sqlite3.Connection = sqlite3.connect(
            f"file:{self.path(name)}?{query}", uri=True, **options
        )
        return self.enter_context(closing(db))

    def clear(self) -> None:
        """Replace the database by an empty one."""
        with closing(sqlite3.connect(":memory:")) as empty:
            empty.execute("PRAGMA user_version = 0")
            empty.backup(self.connect(self.names[0]))

    def assert_equal(self) -> None:
        """Check that all servers have the same bytes, and that these are a sound database."""
        connections = [self.connect(name) for name in self.processes]
        assert len({db.serialize() for db in connections}) == 1
        assert connections[0].execute("PRAGMA integrity_check").fetchall() == [("ok",)]


def _shut_down(stream: socket.socket) -> None:
    with suppress(OSError):
        stream.shutdown(socket.SHUT_RDWR)

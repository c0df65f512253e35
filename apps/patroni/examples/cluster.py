"""Two machines with Patroni and PostgreSQL, and a witness, as processes on loopback."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from datetime import datetime
from itertools import count, pairwise
from pathlib import Path
from threading import Event, Thread
from typing import Any
from urllib.request import ProxyHandler, build_opener

import psutil
import psycopg2

from quorumkit import free_ports

NAMES = ("pg1", "pg2", "witness")
TIMING = {"ttl": 20, "loop_wait": 5, "retry_timeout": 5}
WAIT_SECONDS_MAX = 180
AS_USER: dict[str, Any] = {"user": "postgres", "group": "postgres"} if os.geteuid() == 0 else {}
"""PostgreSQL refuses to run as root."""
HTTP = build_opener(ProxyHandler({}))


def wait_until(what: str, condition: Callable[[], object]) -> None:
    """Poll until a condition holds, or raise TimeoutError."""
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited for {WAIT_SECONDS_MAX} s until {what}")
        time.sleep(0.1)


class Machine:
    """The processes and the disk of one machine."""

    def __init__(self, name: str, directory: Path, ports: list[int]) -> None:
        self.name, self.disk = name, directory / name
        self.file, self.log = directory / f"{name}.yml", directory / f"{name}.log"
        self.raft, self.api, self.postgres = (f"127.0.0.1:{port}" for port in ports)
        self.arguments = ["-m", "patroni"]
        self.process: Any = None
        self.started = 0.0
        self._killed: list[Any] = []

    def configure(self, store: str, members: dict[str, str], binaries: Path) -> None:
        """Write the configuration file. JSON is valid YAML."""
        config: dict[str, Any] = {"scope": "demo", "name": self.name}
        directory = str(self.disk / "raft")
        if store == "quorum":
            config["quorum"] = {"data_dir": directory, "members": members}
            witness = ["-m", "quorum_patroni", "witness"]
        else:
            others = [address for address in members.values() if address != self.raft]
            config["raft"] = {"data_dir": directory, "self_addr": self.raft}
            config["raft"]["partner_addrs"] = others
            witness = ["-c", "from patroni.raft_controller import main; main()"]
        if self.name == "witness":
            self.arguments = witness
        else:
            config |= self._database(binaries)
        self.file.write_text(json.dumps(config, indent=2))

    def _database(self, binaries: Path) -> dict[str, Any]:
        postgresql = {"use_pg_rewind": True, "parameters": {"shared_buffers": "16MB"}}
        return {
            "restapi": {"listen": self.api, "connect_address": self.api},
            "bootstrap": {"dcs": TIMING | {"synchronous_mode": True, "postgresql": postgresql}},
            "watchdog": {"mode": "off"},
            "postgresql": {
                "listen": self.postgres,
                "connect_address": self.postgres,
                "data_dir": str(self.disk / "data"),
                "bin_dir": str(binaries),
                "pgpass": str(self.disk / "pgpass"),
                "parameters": {"unix_socket_directories": ""},
                "basebackup": {"checkpoint": "fast"},
                "pg_hba": [f"host {db} all 127.0.0.1/32 trust" for db in ("all", "replication")],
                "authentication": {
                    "superuser": {"username": "postgres"},
                    "replication": {"username": "replicator"},
                },
            },
        }

    def start(self) -> None:
        """Start Patroni, or the witness."""
        self.wait_down()
        self.started = time.monotonic()
        line = [sys.executable, *self.arguments, str(self.file)]
        with self.log.open("a") as log:
            self.process = psutil.Popen(line, stdout=log, stderr=log, cwd="/", **AS_USER)

    def kill(self, *, database: bool = True) -> None:
        """Send SIGKILL to all processes of this machine, or to all but PostgreSQL."""
        roots = [self.process] if self.process else []
        with suppress(OSError, ValueError, psutil.Error):
            data = self.disk / "data"
            pid = (data / "postmaster.pid").read_text().partition("\n")[0]
            if database and psutil.Process(int(pid)).cwd() == str(data):
                roots.append(psutil.Process(int(pid)))
        victims = list(roots)
        for root in roots:
            with suppress(psutil.NoSuchProcess):
                root.suspend()  # so that it cannot start more children
                victims += root.children(recursive=True)
        for victim in victims:
            with suppress(psutil.NoSuchProcess):
                victim.kill()
        self.process, self._killed = None, victims

    def wait_down(self) -> None:
        """Wait for the killed processes to exit. PostgreSQL cannot restart until then."""
        psutil.wait_procs(self._killed, timeout=10)

    def store_seconds(self) -> float:
        """Return how long Patroni's last start took to load its store and to get an answer."""
        lines = self.log.read_text().splitlines()[::-1]
        before, after = (
            datetime.fromisoformat(next(line for line in lines if text in line)[:23])
            for text in ("Patroni global thread_pool_size", "REST API thread_pool_size")
        )
        return (after - before).total_seconds()

    def ask(self, path: str) -> dict[str, Any]:
        """Return the response from Patroni's REST API; empty unless the status is 200."""
        try:
            with HTTP.open(f"http://{self.api}/{path}", timeout=2) as response:
                return dict(json.load(response))
        except (OSError, ValueError):
            return {}

    @contextmanager
    def cursor(self) -> Iterator[Any]:
        """Connect to this machine's PostgreSQL. Each statement is a transaction."""
        address = f"postgresql://postgres@{self.postgres}/postgres?connect_timeout=2"
        with closing(psycopg2.connect(address)) as connection:
            connection.autocommit = True
            yield connection.cursor()


class Cluster:
    """Three machines, and clients that continuously try to insert rows into both databases."""

    def __init__(self, store: str, directory: Path, binaries: Path) -> None:
        directory.mkdir()
        if AS_USER:
            shutil.chown(directory, **AS_USER)
        ports = free_ports(3 * len(NAMES))
        self.store = store
        self.machines = [Machine(name, directory, ports[at::3]) for at, name in enumerate(NAMES)]
        *self.databases, self.witness = self.machines
        self.primary, self.standby = self.databases
        for machine in self.machines:
            machine.configure(store, {peer.name: peer.raft for peer in self.machines}, binaries)
        self.acknowledged: list[tuple[float, int, Machine]] = []
        """The time, the row and the machine of each successful insert."""
        self._rows = count()
        self._closed = Event()

    def start(self) -> None:
        """Bootstrap the cluster."""
        for machine in self.machines:
            machine.start()
        self.wait_healthy()

    def start_writing(self) -> None:
        """Create the table and start the clients."""
        with self.primary.cursor() as cursor:
            cursor.execute("CREATE TABLE rows (number bigint PRIMARY KEY)")
        for machine in self.databases:
            Thread(target=self._write, args=(machine,), daemon=True).start()
        self.wait_write()

    def close(self) -> None:
        """Stop all processes."""
        self._closed.set()
        self.kill()

    def kill(self) -> None:
        """Kill all machines at once."""
        for machine in self.machines:
            machine.kill()
        for machine in self.machines:
            machine.wait_down()

    def restart_seconds(self) -> float:
        """Return the time from the last start of all machines to the next acknowledged row."""
        started = min(machine.started for machine in self.machines)
        return next(at for at, _, _ in self.acknowledged if at > started) - started

    def wait_healthy(self) -> None:
        """Wait for a primary with a synchronous standby, and note which is which."""

        def is_healthy() -> bool:
            time.sleep(0.4)
            self.primary, self.standby = self.standby, self.primary
            streams = self.primary.ask("primary").get("replication", [])
            is_synchronous = any(stream["sync_state"] == "sync" for stream in streams)
            return is_synchronous and bool(self.standby.ask("synchronous"))

        wait_until("there is a primary with a synchronous standby", is_healthy)

    def wait_write(self, machine: Machine | None = None) -> None:
        """Wait until a new write is acknowledged, by the given machine or else by any."""
        first = next(self._rows)
        wait_until(
            "a write succeeds",
            lambda: any(
                row > first and machine in (None, at) for _, row, at in self.acknowledged[-10:]
            ),
        )

    def longest_gap(self, start: int) -> float:
        """Return the longest gap in `acknowledged` from this position on, in seconds."""
        return max(late[0] - early[0] for early, late in pairwise(self.acknowledged[start:]))

    def lost_rows(self) -> int:
        """Count the acknowledged rows that the primary lacks."""
        expected = {row for _, row, _ in self.acknowledged}
        with self.primary.cursor() as cursor:
            cursor.execute("SELECT number FROM rows")
            return len(expected - {row for (row,) in cursor})

    def patronictl(self, *arguments: str) -> None:
        """Run `patronictl`, and raise an error if it fails."""
        line = [sys.executable, "-c", "from patroni.ctl import ctl; ctl()"]
        line += ["--config-file", str(self.primary.file), *arguments]
        subprocess.run(line, check=True, stdout=subprocess.DEVNULL, cwd="/", **AS_USER)

    def _write(self, machine: Machine) -> None:
        while not self._closed.wait(0.05):
            with suppress(psycopg2.Error), machine.cursor() as cursor:
                while not self._closed.wait(0.05):
                    row = next(self._rows)
                    cursor.execute("SELECT pg_is_in_recovery()")
                    if not cursor.fetchone()[0]:
                        cursor.execute("INSERT INTO rows VALUES (%s)", (row,))
                        self.acknowledged.append((time.monotonic(), row, machine))

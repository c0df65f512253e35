"""A machine is a loopback address, a folder, and two services: a server and a web server."""

from __future__ import annotations

import os
import shlex
import signal
import subprocess
import sys
from contextlib import suppress
from datetime import datetime
from pathlib import Path
from typing import Any

import psutil
from attrs import Factory, define, field, frozen

from quorumkit._tls.secret import new_secret
from tests.soak.waiting import TIMEOUT, Failure, NotYet, wait_until

SECRET = new_secret()
"""All servers, workers and commands have this secret."""
SERVER_PORT = 7000
WEB_PORT = 8000
WORKERS = 2
"""The number of processes with which each web server answers requests."""


def append_line(log: Path, text: str) -> None:
    """Add a line to a log, with the time in the form that the servers use."""
    with log.open("a") as file:
        file.write(f"{datetime.now().astimezone():%F %T,%f} {text}\n")


@frozen
class Shell:
    """The directory and the variables with which commands run."""

    directory: Path
    variables: dict[str, str]

    def start(self, line: str, output: Any) -> subprocess.Popen[str]:
        """Start a command in a process group of its own, so that a signal reaches its children."""
        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        return subprocess.Popen(
            shlex.split(line),
            cwd=self.directory,
            env={**os.environ, "PATH": path, **self.variables},
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        )

    def run(self, line: str, log: Path) -> str:
        """Return what a command prints. Raise `NotYet` if it fails."""
        append_line(log, f"$ {line}")
        with self.start(line, subprocess.PIPE) as process:
            try:
                output, _ = process.communicate(timeout=TIMEOUT)
            except subprocess.TimeoutExpired:
                raise Failure(f"`{line}` does not end.") from None
            finally:
                process.kill()
        append_line(log, f"exit status {process.returncode}\n{output}")
        if process.returncode:
            raise NotYet(f"`{line}` has failed:\n{output}")
        return output


@define(eq=False)
class Service:
    """A program with its child processes. Nothing restarts it, because that would hide a crash."""

    log: Path
    _process: subprocess.Popen[str] | None = None

    @property
    def is_started(self) -> bool:
        return self._process is not None

    def start(self, shell: Shell, line: str) -> None:
        assert not self.is_started
        append_line(self.log, f"$ {line}")
        with self.log.open("a") as output:
            self._process = shell.start(line, output)

    def check_alive(self) -> None:
        """Fail if the program has ended although nobody has stopped it."""
        if self._process is not None and self._process.poll() is not None:
            last_lines = "\n".join(self.log.read_text().splitlines()[-10:])
            raise Failure(f"A process has ended by itself. {self.log} ends with:\n{last_lines}")

    def stop(self) -> None:
        """Send SIGTERM and wait, as `systemctl stop` does."""
        if self._process is None:
            return
        self.check_alive()
        append_line(self.log, "SIGTERM")
        self._process.terminate()
        try:
            status = self._process.wait(TIMEOUT)
        except subprocess.TimeoutExpired:
            raise Failure(f"The process of {self.log} does not end at SIGTERM.") from None
        if status != 0:
            raise Failure(f"The process of {self.log} has stopped with the exit status {status}.")
        self.kill()

    def kill(self) -> None:
        """End all processes at once, and wait until their ports and files are free."""
        if self._process is None:
            return
        self._signal(signal.SIGKILL)
        self._process.wait()
        wait_until("the killed processes have ended", self._expect_no_children)
        self._process = None

    def freeze(self) -> None:
        self._signal(signal.SIGSTOP)

    def thaw(self) -> None:
        self._signal(signal.SIGCONT)

    def _signal(self, number: signal.Signals) -> None:
        with suppress(ProcessLookupError):
            os.killpg(self._process.pid, number)
            append_line(self.log, number.name)

    def _expect_no_children(self) -> None:
        for pid in psutil.pids():
            with suppress(ProcessLookupError, psutil.NoSuchProcess):
                is_child = os.getpgid(pid) == self._process.pid
                if is_child and psutil.Process(pid).status() != psutil.STATUS_ZOMBIE:
                    raise NotYet(f"The process {pid} still runs.")


@define(eq=False)
class Machine:
    """One machine with its own settings, which are as old as the last edit on this machine."""

    name: str
    host: str
    folder: Path
    code: Path
    """The folder of the release that is installed here."""
    members: dict[str, str] = field(factory=dict)
    """The addresses of the servers by name, as this machine's settings have them."""
    join: str = ""
    """The address through which its server joins, if it has that setting."""
    server: Service = Factory(lambda self: Service(self.folder / "server.log"), takes_self=True)
    web: Service = Factory(lambda self: Service(self.folder / "web.log"), takes_self=True)

    def __str__(self) -> str:
        return self.name

    @property
    def address(self) -> str:
        return f"{self.host}:{SERVER_PORT}"

    @property
    def url(self) -> str:
        return f"http://{self.host}:{WEB_PORT}"

    @property
    def data(self) -> Path:
        """The server's data directory."""
        return self.folder / "data"

    @property
    def services(self) -> tuple[Service, Service]:
        """Both services, in the order in which they are stopped."""
        return self.web, self.server

    def kill(self) -> None:
        for service in self.services:
            service.kill()

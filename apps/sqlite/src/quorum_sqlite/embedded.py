"""Runs the server alongside the application, starting and stopping with it."""

from __future__ import annotations

import json
import logging
import os
import socket
import sys
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from subprocess import Popen, TimeoutExpired
from threading import Event, Thread
from typing import Final

STOP_SECONDS_MAX: Final = 120.0
"""The end of the block waits so long for the server, and then kills it."""

_CHILD_VARIABLE: Final = "QUORUMKIT_IN_SERVER_PROCESS"
"""Keeps a bundle that looks like Python from starting itself again and again."""

log = logging.getLogger("quorum.sqlite")


@contextmanager
def serve(
    *,
    name: str | None = None,
    data_dir: str | Path | None = None,
    members: Mapping[str, str] | str | None = None,
    bind: str | None = None,
    join: Iterable[str] | str | None = None,
    secret: str | None = None,
    secret_file: str | Path | None = None,
    insecure: bool = False,
    cluster: str | None = None,
    file: str | Path | None = None,
    http: str | None = None,
    database: str | Path | None = None,
) -> Iterator[None]:
    """Run this machine's server for the duration of a `with` block.

    SQL statements wait until there is a leader. The server is a child process that stops when the
    block or this process exits. If it dies, it is not restarted: the failure is logged immediately
    and raised when the block exits. Its warnings go to standard error.

    Only one process can serve a directory. For several workers, run `quorum-sqlite serve ... --
    gunicorn site.wsgi` instead.

    Args:
        name, data_dir, members, bind, cluster, file: as for `quorum.serve`, with the same
            environment variables. Raft and TLS settings come from `file` or the environment.
        join, secret, secret_file, insecure: also as for `quorum.serve`.
        http: `host:port` for `/health/live`, `/health/ready` and `/metrics`.
        database: the file name that the application opens, outside of `data_dir`. Without it, the
            application opens the directory.

    Raises:
        ChildProcessError: the server could not start, or has failed during the block. A bundled
            program cannot start it, and needs `quorum-sqlite serve`.

    """
    members = dict(members) if isinstance(members, Mapping) else members
    join = join if join is None or isinstance(join, str) else list(join)
    settings = {
        "name": name, "data_dir": data_dir, "members": members, "bind": bind, "join": join,
        "secret": secret, "secret_file": secret_file, "insecure": insecure or None,
        "cluster": cluster, "file": file, "http": http, "database": database,
    }  # fmt: skip
    with _child_process(json.dumps(settings, default=os.fspath)):
        yield


@contextmanager
def _child_process(settings: str) -> Iterator[None]:
    """Run `quorum_sqlite.process`, which describes the messages, until the block exits."""
    owner = os.getpid()
    (ours, theirs) = socket.socketpair()
    ours.settimeout(None)  # the application may have set a default
    with ours, ours.makefile(encoding="utf-8") as answers:
        with theirs:
            ours.sendall(f"{settings}\n".encode())
            child = _start(theirs)
        answer = ""
        is_stopping = Event()
        try:
            with suppress(ConnectionError):  # it has ended before it read the settings
                answer = answers.readline()
            if answer == "\n":
                watch = partial(_report_death, ours, owner, is_stopping)
                Thread(target=watch, name="database server", daemon=True).start()
                yield
        finally:
            is_stopping.set()
            if os.getpid() == owner:  # a fork that leaves the block does not end the server
                _stop(child, ours)
        # The exit status proves nothing: it is 0 if the application has collected the child itself.
        if os.getpid() == owner and (said := answer + answers.read()) != "\n\n":
            status = f", and its exit status is {child.returncode}" if child.returncode else ""
            reason = said.strip() or f"it was killed or has crashed{status}; see standard error"
            raise ChildProcessError(f"the database server has failed: {reason}")


def _report_death(connection: socket.socket, owner: int, is_stopping: Event) -> None:
    """Log an error as soon as the server exits, because the block may last for months."""
    with suppress(OSError):
        connection.recv(1, socket.MSG_PEEK)  # the end of the block reads the message
    if not is_stopping.is_set() and os.getpid() == owner:  # under gevent, a fork has this task too
        log.error(
            "The database server has exited, so statements fail until this program is restarted. "
            "If it has written no error to standard error, it was killed, as for lack of memory"
        )


def _start(connection: socket.socket) -> Popen[bytes]:
    is_python = Path(sys.executable or "").name.lower().startswith("py")
    if not is_python or hasattr(sys, "frozen") or _CHILD_VARIABLE in os.environ:
        raise ChildProcessError(
            f"the database server needs a process of its own, but {sys.executable} is a bundle, or "
            f"embeds Python. Run `quorum-sqlite serve` with this program after `--`. A bundle can "
            f"call `quorum_sqlite.cli.main(['serve', ...])` in a second copy of itself"
        )
    program = "import sys; sys.path[:] = sys.argv[1:]; from quorum_sqlite.process import main; "
    command = [sys.executable, "-c", f"{program}main({os.getpid()})", *map(str, sys.path)]
    variables = os.environ | {_CHILD_VARIABLE: "1"}
    return Popen(command, stdin=connection.fileno(), env=variables)  # noqa: S603 - our own program


def _stop(child: Popen[bytes], connection: socket.socket) -> None:
    with suppress(OSError):  # it has ended already
        connection.shutdown(socket.SHUT_WR)
    try:
        child.wait(STOP_SECONDS_MAX)
    except TimeoutExpired:
        child.kill()
        child.wait()

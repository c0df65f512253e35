"""Runs the server as a part of the application: it starts and ends with it."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from quorumkit.addresses import address_list
from quorumkit.secret import FILE_VARIABLE, VARIABLE

STARTED: Final = "started\n"
"""The server prints this line for its parent once its socket is open."""

STOP_SECONDS_MAX: Final = 30.0


@contextmanager
def serve(
    *,
    name: str | None = None,
    directory: str | Path | None = None,
    members: Mapping[str, str] | str | None = None,
    listen: str | None = None,
    join: Iterable[str] | str | None = None,
    secret: str | None = None,
    secret_file: str | Path | None = None,
    insecure: bool = False,
    cluster: str | None = None,
    file: str | Path | None = None,
    http: str | None = None,
    database: str | Path | None = None,
) -> Iterator[None]:
    """Run this machine's server for as long as the `with` block. Statements wait for a leader.

    The server is a child process, which also ends if the application is killed. In a thread it
    would need the GIL. Python holds that while it waits for a connection that another thread is
    using, and the other thread would wait for the server.

    Args:
        name, directory, members, listen, cluster, file: as for `quorum.serve`, with the same
            variables. Settings of Raft and TLS come from `file`, or from variables.
        join, secret, secret_file, insecure: also as for `quorum.serve`.
        http: `host:port` for `/health/live`, `/health/ready` and `/metrics`.
        database: the file name that the application opens, outside of `directory`. Without it,
            the application opens the directory.

    Raises:
        ChildProcessError: the server could not start, or has failed during the block. It writes
            the reason to standard error.

    """
    if isinstance(members, Mapping):
        members = ",".join(f"{member}={address}" for member, address in members.items())
    parent = os.getpid()
    options = {
        "name": name, "data-dir": directory, "members": members, "listen": listen,
        "cluster": cluster, "config": file, "http": http, "database": database,
        "log-level": "WARNING", "parent": parent, "secret-file": secret_file,
        "join": None if join is None else ",".join(address_list(join)),
    }  # fmt: skip
    command = [sys.executable, "-m", "quorum_sqlite", "serve"]
    command += [f"--{option}={value}" for option, value in options.items() if value is not None]
    command += ["--insecure"] if insecure else []
    variables = dict(os.environ)
    if secret is not None:  # other users could see it in the command line
        variables.pop(FILE_VARIABLE, None)
        variables[VARIABLE] = secret
    # In a session of its own, it outlives a Ctrl-C for as long as the application needs it.
    child = subprocess.Popen(  # noqa: S603
        command, env=variables, stdout=subprocess.PIPE, text=True, start_new_session=True
    )
    assert child.stdout is not None
    try:
        with child.stdout:
            has_started = child.stdout.readline() == STARTED
        if has_started:
            yield
    finally:
        if os.getpid() == parent:  # a forked worker leaves the server to its parent
            _stop(child)
    if child.returncode or not has_started:
        raise ChildProcessError("the database server has failed: see its message on standard error")


def _stop(child: subprocess.Popen[str]) -> None:
    child.terminate()
    try:
        child.wait(STOP_SECONDS_MAX)
    except subprocess.TimeoutExpired:
        child.kill()
        child.wait()

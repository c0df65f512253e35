"""The child process of `quorum_sqlite.serve`.

The server cannot run in an application thread, because it could deadlock on the GIL. Python holds
the GIL while waiting for a connection that another thread is using, and that thread may be waiting
for the server.

Standard input is a socket. The parent sends the settings as a line of JSON, and shuts its side down
to stop the server. The child sends an empty line once it is running. On exit it sends another empty
line or an error message.
"""

from __future__ import annotations

import json
import os
import signal
import socket
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import trio

from quorum import QuorumError
from quorum.program import serve_monitoring
from quorum.settings import load_settings
from quorum_sqlite.server import LeaseClock, open_database
from quorumkit import (
    RELOAD_SIGNALS,
    STOP_SIGNALS,
    background_tasks,
    parse_address,
    switch_threads_often,
)

PARENT_POLL_SECONDS: Final = 0.25
"""The socket does not show the parent's end while a fork of that process lives."""


def main(parent_pid: int) -> None:
    """Run the server until the parent stops it or exits."""
    # A terminal and systemd signal both processes, but the parent needs its server to the end.
    for number in (*STOP_SIGNALS, *RELOAD_SIGNALS):
        signal.signal(number, signal.SIG_IGN)
    switch_threads_often()
    with socket.socket(fileno=os.dup(0)) as parent:
        try:
            trio.run(_serve, json.loads(input()), parent, parent_pid, clock=LeaseClock())
        except (QuorumError, OSError, ValueError) as error:
            with suppress(OSError):
                parent.sendall(str(error).encode(errors="replace"))
            sys.exit(f"the database server has failed: {error}")
        with suppress(OSError):
            parent.sendall(b"\n")


async def _serve(given: dict[str, Any], parent: socket.socket, parent_pid: int) -> None:
    database = given.pop("database")
    http = given.pop("http")
    settings = load_settings(default_cluster="sqlite", **given)
    async with (
        open_database(settings, None if database is None else Path(database)) as server,
        background_tasks() as nursery,
    ):
        if http is not None:
            await nursery.start(serve_monitoring, server, parse_address(http))
        parent.sendall(b"\n")
        while os.getppid() == parent_pid:
            with trio.move_on_after(PARENT_POLL_SECONDS):
                await trio.lowlevel.wait_readable(parent)
                return

"""A Unix socket whose owner and mode control who may connect."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from errno import ECONNREFUSED
from pathlib import Path
from typing import Final

import trio

from catalog_agent.http.settings import HttpSettings
from catalog_agent.system import open_unix_socket

BACKLOG: Final = 0xFFFF
"""Connections that wait to be accepted; the system reduces this to its own limit."""


@contextmanager
def open_unix_listener(path: Path, settings: HttpSettings) -> Iterator[trio.SocketListener]:
    """Listen during the block. A socket that a stopped process left behind is replaced.

    Raises:
        OSError: the path is in use or too long, this process may not give the file to that owner,
            or the system has no Unix sockets.
        LookupError: the user or the group does not exist.

    """
    if _is_abandoned(path):
        path.unlink()
    with open_unix_socket() as listening:
        listening.bind(str(path))
        try:
            # No client can connect before `listen`, so none slips in with the wrong permissions.
            path.chmod(int(settings.socket_mode or ("660" if settings.socket_group else "600"), 8))
            if settings.socket_group:
                shutil.chown(path, group=_name_or_number(settings.socket_group))
            if settings.socket_user:
                shutil.chown(path, user=_name_or_number(settings.socket_user))
            listening.listen(BACKLOG)
            yield trio.SocketListener(trio.socket.from_stdlib_socket(listening))
        finally:
            path.unlink(missing_ok=True)


def _name_or_number(text: str) -> str | int:
    return int(text) if text.isdecimal() else text


def _is_abandoned(path: Path) -> bool:
    with open_unix_socket() as probe:
        probe.settimeout(0)
        return path.is_socket() and probe.connect_ex(str(path)) == ECONNREFUSED

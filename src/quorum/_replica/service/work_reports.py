"""Tells clients how long their server has worked, so that they can size their windows.

A report travels just ahead of a reply, so it also covers the request's time in a socket's buffer.
"""

from __future__ import annotations

from collections.abc import Callable

from quorum._calls import protocol
from quorum._calls.throttle import BUSY_SECONDS_MIN
from quorum.net._connection import Connection


class WorkReports:
    """Sends the replies of one server, and reports its work since the client's last report."""

    def __init__(self, busy_seconds: Callable[[], float]) -> None:
        self._busy_seconds = busy_seconds
        self._reported: dict[Connection, float] = {}
        """The reading of the busy clock at each client's last report."""

    def send(self, connection: Connection, replies: bytes) -> None:
        """Send replies. No report precedes the first one, which ends the handshake."""
        busy = self._busy_seconds()
        work = busy - self._reported.setdefault(connection, busy)
        if work >= BUSY_SECONDS_MIN:  # so most replies need no report
            self._reported[connection] = busy
            replies = protocol.pack(0, protocol.BUSY, round(1000 * work)) + replies
        connection.send((replies,))

    def disconnect(self, connection: Connection) -> None:
        """Forget a closed connection."""
        self._reported.pop(connection, None)

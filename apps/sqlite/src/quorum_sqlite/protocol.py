"""The protocol between the SQLite extension (`vfs.c`) and the local server.

An SQLite connection sends its requests to the Unix socket in the server's directory. A request is
a `REQUEST`, and only `WRITE` is followed by a page. A reply is a `REPLY`, followed by the reason
for an error, the numbers of some pages, and these pages. Pages are numbered from 0.
"""

from __future__ import annotations

from enum import IntEnum
from struct import Struct
from typing import Final

SOCKET_NAME: Final = "sqlite-3.socket"
"""The socket's name in the folder `state`. The number is the version of this protocol."""

PAGE: Final = 4096
PAGES_MAX: Final = 64
"""The number of pages that fit into one reply."""

REASON_BYTES_MAX: Final = 511

REQUEST: Final = Struct("=IIQ")
"""The `Request`, the number of a page or frame, and the ID of the connection's shared file."""

REPLY: Final = Struct("=iIIIQQQ")
"""SQLite's result code, the length of the reason, the number of pages in this reply, that of the
database, and the tag of the transaction's state. The first reply of a transaction also has the ID
of a shared file with that state, and the state's last frame; see `shared.py`."""

WAITING: Final = -1
"""The code of a reply which says that the server is at work, and that another reply follows."""

REFUSED: Final = 5  # SQLITE_BUSY
"""The code of the only reply to a connection for which the server has no room."""

NO_MAJORITY: Final = "This server cannot reach a majority of the cluster."

CATCHING_UP: Final = (
    "This server is catching up with the commits of the cluster, as after a restart or a large "
    "transaction. Repeat the transaction later."
)


class Request(IntEnum):
    """The requests of a connection. `WRITE`, `END`, `ATTACH` and `KEEP_TURN` get no reply."""

    BEGIN_READ = 0
    BEGIN_STALE_READ = 1
    BEGIN_WRITE = 2
    UPGRADE = 3
    """Let a transaction that has begun as a reader write. No further reply follows `WAITING`: the
    connection asks again, or gives up with `RELEASE`."""
    READ = 4
    WRITE = 5
    SYNC = 6
    """Commit the written pages, unless they are those of a rollback, and end the turn."""
    RELEASE = 7
    """End the turn without a change. The transaction may go on reading."""
    END = 8
    BEGIN_SALVAGE = 9
    """Read whatever this server has, however old. Only `export` does that."""
    ATTACH = 10
    """Continue a transaction that has begun without a request, on the state of this frame."""
    KEEP_TURN = 11
    """Confirm `BEGIN_WRITE`, which is only a guess. If this is late, `UPGRADE` follows."""


class RequestFailed(Exception):
    """Becomes SQLite's error. The application gets the message from `PRAGMA quorum_error`."""

    code = 3338  # SQLITE_IOERR_ACCESS


class Conflict(RequestFailed):
    """The transaction has changed nothing, and can be repeated: "database is locked".

    A commit must never raise this. Programs may retry a commit that failed on a lock, and the retry
    would succeed with nothing left to commit.
    """

    code = 517  # SQLITE_BUSY_SNAPSHOT


class TurnLost(RequestFailed):
    """The commit was rolled back: "disk I/O error"."""

    def __init__(self) -> None:
        super().__init__(
            "The transaction was rolled back, because the other servers did not hear from this one "
            "and took its turn. Repeat the whole transaction."
        )


class OutcomeUnknown(RequestFailed):
    """The transaction may have been committed, or may yet be: "disk I/O error"."""

    code = 1034  # SQLITE_IOERR_FSYNC


class PageDamaged(RequestFailed):
    """This server has lost a page, and has not yet got it from another one: "disk I/O error"."""

    code = 8202  # SQLITE_IOERR_DATA


class NoRoom(RequestFailed):
    """The transaction has changed nothing, for lack of space: "database or disk is full"."""

    code = 13  # SQLITE_FULL

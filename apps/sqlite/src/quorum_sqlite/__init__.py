"""A replicated SQLite database behind ordinary `sqlite3` connections.

    import sqlite3, quorum_sqlite

    members = "ann=10.0.0.1:7000,bob=10.0.0.2:7000,cem=10.0.0.3:7000"
    with quorum_sqlite.serve(
        name="ann", data_dir="data", database="shop.db", members=members, secret_file="site.key"
    ):
        db = sqlite3.connect("shop.db")
        with db:  # ends when a majority has stored the transaction
            db.execute("INSERT INTO orders VALUES (random(), datetime('now'))")

Once this package is imported, opening that file name connects to the server on this machine. Other
databases are not affected. The guide is `docs/sqlite.md`.
"""

from __future__ import annotations

from quorum_sqlite.embedded import serve
from quorum_sqlite.extension import load_extension
from quorum_sqlite.names import declare
from quorum_sqlite.protocol import OutcomeUnknown

__all__ = ["declare", "is_outcome_unknown", "serve"]

_UNKNOWN_CODES = (OutcomeUnknown.code, OutcomeUnknown.code & 0xFF)
"""Where pysqlite3 stands in for `sqlite3`, all I/O errors have one code. They count as unknown."""


def is_outcome_unknown(error: BaseException) -> bool:
    """Return whether this error means that a commit may have succeeded, or may still succeed.

    After any other commit error, the transaction has had no effect. This function also accepts
    errors that wrap a `sqlite3` error, such as Django's and SQLAlchemy's.
    """
    cause: BaseException | None = error
    while cause is not None:
        if getattr(cause, "sqlite_errorcode", None) in _UNKNOWN_CODES:
            return True
        cause = cause.__cause__ or cause.__context__
    return False


load_extension()

"""Runs the server as a part of the application: it starts and ends with it."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path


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

    All processes that call this with the same settings share one server, as the workers of
    `quorum.serve_and_connect` do. It has a process of its own, which ends after the last of them,
    and is started again if it is killed.

    Args:
        name, directory, members, listen, cluster, file: as for `quorum.serve`, with the same
            variables. Settings of Raft and TLS come from `file`, or from variables.
        join, secret, secret_file, insecure: also as for `quorum.serve`.
        http: `host:port` for `/health/live`, `/health/ready` and `/metrics`.
        database: the file name that the application opens, outside of `directory`. Without it,
            the application opens the directory.

    Raises:
        ChildProcessError: the server could not start, or has failed during the block. A bundled
            program cannot start it, and needs `quorum-sqlite serve`.

    """
    # Most programs only connect, and need not spend the time to import a server.
    from quorum_sqlite.process import as_worker  # noqa: PLC0415

    settings = {
        "name": name, "directory": directory, "members": members, "listen": listen, "join": join,
        "secret": secret, "secret_file": secret_file, "insecure": insecure or None,
        "cluster": cluster, "file": file,
    }  # fmt: skip
    with as_worker(settings, None if database is None else Path(database), http):
        yield

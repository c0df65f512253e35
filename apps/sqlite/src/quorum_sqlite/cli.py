r"""Run the server of a replicated SQLite database, or move a database in or out.

    quorum-sqlite serve --data-dir data          one server, for development
    quorum-sqlite serve --data-dir /var/lib/shop --secret-file site.key \
        --listen 10.0.0.2:7000 --join 10.0.0.1:7000          the first server has no --join
    quorum-sqlite import app.sqlite data
    quorum-sqlite export data app.sqlite

Members and backups are managed with the command `quorum`. The exit status is 0 on success or after
a signal, 1 after an error, and 2 for invalid arguments.
"""

from __future__ import annotations

import logging
import os
import signal
import sqlite3
import sys
from argparse import SUPPRESS, ArgumentParser, Namespace, RawDescriptionHelpFormatter
from pathlib import Path
from typing import Final

import trio

from quorum import QuorumError
from quorum.monitoring import serve_monitoring
from quorum.settings import Settings, load_settings
from quorum_sqlite.child import STARTED
from quorum_sqlite.ordinary_files import export_file, import_file
from quorum_sqlite.server import IDLE_TIMEOUT, open_database
from quorumkit.addresses import parse_address
from quorumkit.nursery import background_tasks

PARENT_CHECK_SECONDS: Final = 0.2


def main(arguments: list[str] | None = None) -> int:
    """Run the command, and return its exit status."""
    options = _parser().parse_args(arguments)
    try:
        match options.command:
            case "serve":
                text = "%(asctime)s %(levelname)s %(message)s"
                logging.basicConfig(level=options.log_level, format=text)
                trio.run(_serve, _settings(options), options)
            case "import":
                import_file(options.file, options.directory, replace=options.replace)
            case "export":
                export_file(options.directory, options.file)
    except (QuorumError, OSError, ValueError, sqlite3.Error) as error:
        sys.stderr.write(f"error: {error}\n")
        return 1
    return 0


def _settings(options: Namespace) -> Settings:
    names = "name", "cluster", "directory", "listen", "members", "join", "secret_file", "insecure"
    given = {name: getattr(options, name) for name in names}
    return load_settings(options.file, default_cluster="sqlite", **given)


async def _serve(settings: Settings, options: Namespace) -> None:
    with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:
        async with (
            open_database(settings, options.idle_timeout) as server,
            background_tasks() as nursery,
        ):
            if options.http is not None:
                await nursery.start(serve_monitoring, server, options.http)
            if options.parent is not None:
                nursery.start_soon(_end_with, options.parent)
                sys.stdout.write(STARTED)
                sys.stdout.flush()
            await anext(signals)


async def _end_with(parent: int) -> None:
    while os.getppid() == parent:  # noqa: ASYNC110 - there is no portable event for this
        await trio.sleep(PARENT_CHECK_SECONDS)
    signal.raise_signal(signal.SIGTERM)


def _parser() -> ArgumentParser:
    parser = ArgumentParser(
        prog="quorum-sqlite", description=__doc__, formatter_class=RawDescriptionHelpFormatter
    )
    commands = parser.add_subparsers(dest="command", required=True)

    add = commands.add_parser("serve", help="run a server until SIGTERM or SIGINT").add_argument
    add("--data-dir", dest="directory", help="this server's directory, and the database's name")
    add("--name", help="by default the member whose address is --listen")
    add("--listen", metavar="HOST:PORT", help="for the other servers; by default as in --members")
    add("--members", metavar="NAME=HOST:PORT,...", help="the first members; never change the names")
    add("--join", action="append", metavar="HOST:PORT,...", help="add this server to their cluster")
    add("--secret-file", metavar="FILE", help="from `quorum secret`; or set QUORUM_SECRET_FILE")
    add("--insecure", action="store_true", default=None, help="run without a secret or TLS")
    add("--cluster", help="the cluster's name; by default `sqlite`")
    add("--http", type=parse_address, metavar="HOST:PORT", help="/health/{live,ready} and /metrics")
    add("--config", dest="file", type=Path, help="TOML, also for TLS and Raft; see `quorum.serve`")
    add("--idle-timeout", type=float, default=IDLE_TIMEOUT, help="seconds for an idle writer")
    add("--log-level", type=str.upper, default="INFO", choices=("DEBUG", "INFO", "WARNING"))
    add("--parent", type=int, help=SUPPRESS)  # the process that has called `quorum_sqlite.serve`

    add = commands.add_parser("import", help="copy an ordinary file into the cluster").add_argument
    add("file", type=Path)
    add("directory", type=Path, help="that of a running server")
    add("--replace", action="store_true", help="overwrite a database that is not empty")

    add = commands.add_parser("export", help="save the database as an ordinary file").add_argument
    add("directory", type=Path, help="that of a running server")
    add("file", type=Path)
    return parser

r"""Serve a replicated SQLite database, run a program against it, or import and export data.

    quorum-sqlite serve --data-dir data --database shop.db         one server, for development
    quorum-sqlite serve --data-dir data --database shop.db --secret-file site.key \
        --bind 10.0.0.2:7000 --join 10.0.0.1:7000,10.0.0.2:7000  see `quorum init --help`
    quorum-sqlite serve --data-dir data --database shop.db -- gunicorn site.wsgi
    quorum-sqlite run --database shop.db -- datasette shop.db
    quorum-sqlite import old.db shop.db
    quorum-sqlite export shop.db copy.db

Use the `quorum` command to manage members and backups. The exit status is 0 on success or after a
signal, 1 after an error, and 2 for invalid arguments. With a program after --, it is that program's
exit status.
"""

from __future__ import annotations

import logging
import os
import signal
import sqlite3
import sys
from argparse import ArgumentParser, Namespace, RawDescriptionHelpFormatter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final

import trio

from quorum import QuorumError, Server
from quorum.program import add_application, run_program
from quorum.settings import Settings, load_settings
from quorum_sqlite.names import declare
from quorum_sqlite.ordinary_files import export_file, import_file
from quorum_sqlite.server import LeaseClock, open_database
from quorumkit import parse_address, show_progress

STARTUP: Final = Path(__file__).with_name("startup")
"""Has the files that load the extension into Python and into SQLite's shell."""


def main(arguments: list[str] | None = None) -> int:
    """Run the command, and return its exit status."""
    options = _parser().parse_args(arguments)
    try:
        match options.command:
            case "serve":
                text = "%(asctime)s %(levelname)s %(message)s"
                logging.basicConfig(level=options.log_level, format=text)
                return _serve(options)
            case "run":
                _run(options.program, options.database)
            case "import":
                with show_progress():
                    import_file(options.file, options.database, replace=options.replace)
            case "export":
                with show_progress():
                    is_current = export_file(options.database, options.file)
                if not is_current:
                    sys.stderr.write(
                        f"warning: no majority has answered, so {options.file} is this server's "
                        "own copy, which may be behind\n"
                    )
    except (QuorumError, OSError, ValueError, sqlite3.Error) as error:
        sys.stderr.write(f"error: {error}\n")
        return 1
    return 0


def _prepare_children(databases: list[Path]) -> None:
    """Set the variables with which unedited programs use the replicated databases."""
    for database in databases:
        declare(database)
    for variable, default in (("PYTHONPATH", ""), ("PATH", os.defpath)):
        folders = str(STARTUP), os.environ.get(variable, default)
        os.environ[variable] = os.pathsep.join(filter(None, folders))


def _run(program: list[str], databases: list[Path]) -> None:
    """Become the program, so that it gets the signals. Its children inherit the variables."""
    _prepare_children(databases)
    for ignored_by_python in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(ignored_by_python, signal.SIG_DFL)
    try:
        os.execvp(program[0], program)  # noqa: S606 - the user's command
    except OSError as error:
        raise OSError(f"{program[0]} cannot be started: {error.strerror}") from error


def _settings(options: Namespace) -> Settings:
    names = "name", "cluster", "data_dir", "bind", "members", "join", "secret_file", "insecure"
    given = {name: getattr(options, name) for name in names}
    return load_settings(options.file, default_cluster="sqlite", **given)


def _serve(options: Namespace) -> int:
    settings = _settings(options)

    @asynccontextmanager
    async def open_server() -> AsyncIterator[Server]:
        async with open_database(settings, options.database) as server:
            if options.application:
                _prepare_children([options.database or settings.data_dir])
            yield server

    arguments = open_server(), settings, options.http, options.application
    return trio.run(run_program, *arguments, clock=LeaseClock())


def _parser() -> ArgumentParser:
    parser = ArgumentParser(
        prog="quorum-sqlite", description=__doc__, formatter_class=RawDescriptionHelpFormatter
    )
    commands = parser.add_subparsers(dest="command", required=True)

    serving = commands.add_parser("serve", help="run a server until SIGTERM or SIGINT")
    serving.usage = "%(prog)s [OPTION ...] [-- COMMAND ...]"
    add_application(serving)
    add = serving.add_argument
    add("--data-dir", help="this server's data directory")
    add("--database", type=Path, metavar="FILE", help="the file name that the application opens")
    add("--name", help="server name; by default the stored name, or the member at --bind")
    serving.add_argument(
        "--bind", metavar="HOST:PORT", help="the peer address; by default from --members"
    )
    add("--members", metavar="NAME=HOST:PORT,...", help="initial members; never change the names")
    add("--join", action="append", metavar="HOST:PORT,...", help="join these servers' cluster")
    add("--secret-file", metavar="FILE", help="from `quorum secret`; or set QUORUM_SECRET_FILE")
    add("--insecure", action="store_true", default=None, help="run without a secret or TLS")
    add("--cluster", help="the cluster's name; by default `sqlite`")
    add("--http", type=parse_address, metavar="HOST:PORT", help="/health/{live,ready} and /metrics")
    add("--config", dest="file", type=Path, help="TOML settings (TLS, Raft); see `quorum.serve`")
    add("--log-level", type=str.upper, default="INFO", choices=("DEBUG", "INFO", "WARNING"))

    add = commands.add_parser("run", help="run sqlite3 or unmodified Python code").add_argument
    text = "a name that must never become a local database; may be repeated"
    add("--database", type=Path, action="append", default=[], metavar="FILE", help=text)
    add("program", nargs="+", metavar="COMMAND", help="the program and its arguments, after --")

    add = commands.add_parser("import", help="copy an ordinary file into the cluster").add_argument
    add("file", type=Path)
    add("database", type=Path, help="the --database or the directory of a running server")
    add("--replace", action="store_true", help="overwrite a database that is not empty")

    add = commands.add_parser("export", help="save the database as an ordinary file").add_argument
    add("database", type=Path, help="the --database or the directory of a running server")
    add("file", type=Path)
    return parser

"""Move an SQLite file into a cluster or out of it, and move a cluster to a new build of SQLite.

    quorum sqlite import app.sqlite BACKUP     then: quorum backup restore BACKUP ...
    quorum sqlite export BACKUP app.sqlite     after: quorum backup save ... BACKUP
    quorum sqlite pause 10.0.0.1:7000          then restart all servers with the new build

Writes resume once a majority of the servers has restarted, or after `quorum sqlite resume`.

The exit status is 0 on success, 1 after an error, and 2 for invalid arguments.
"""

from __future__ import annotations

from argparse import ArgumentParser, Namespace
from importlib import import_module
from pathlib import Path

from quorum.cli.backup import run
from quorum.net.tls import Tls
from quorum.remote.client import TIMEOUT, connect

__all__ = ["add_arguments", "run"]

_PACKAGE = "quorum.sqlite"
"""It is imported late, because the other commands must work in a Python without `sqlite3`."""


async def _import(options: Namespace) -> str:
    import_module(_PACKAGE).import_file(options.file, options.backup)
    return f"Found the cluster with `quorum backup restore {options.backup}`."


async def _export(options: Namespace) -> str:
    import_module(_PACKAGE).export_file(options.backup, options.file)
    return f"{options.file} is an ordinary SQLite file."


async def _pause(options: Namespace) -> str:
    tls = Tls(*options.tls) if options.tls else None
    async with connect(options.servers, tls=tls, timeout=options.timeout) as client:
        try:
            await client.do(import_module(_PACKAGE).Database.pause_writes, paused=options.paused)
        except TypeError as error:
            raise ValueError(f"the servers do not run a `{_PACKAGE}.Database`: {error}") from error
    return "Restart the servers with the new build." if options.paused else "Writes go on."


def add_arguments(parser: ArgumentParser) -> None:
    """Declare the arguments of this command."""
    commands = parser.add_subparsers(required=True, metavar="{import,export,pause,resume}")
    importing = commands.add_parser("import", help="make a backup from an ordinary file")
    importing.set_defaults(action=_import)
    importing.add_argument("file", type=Path)
    importing.add_argument("backup", type=Path)
    exporting = commands.add_parser("export", help="make an ordinary file from a backup")
    exporting.set_defaults(action=_export)
    exporting.add_argument("backup", type=Path)
    exporting.add_argument("file", type=Path)
    for name in ("pause", "resume"):
        pausing = commands.add_parser(name, help=f"{name} all writes")
        pausing.set_defaults(action=_pause, paused=name == "pause")
        pausing.add_argument("servers", help="[name=]host:port of servers, separated by commas")
        pausing.add_argument("--tls", nargs=3, metavar=("CERT", "KEY", "CA"), help="PEM files")
        pausing.add_argument("--timeout", type=float, default=TIMEOUT, help="in seconds")

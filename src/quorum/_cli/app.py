"""Operate a replicated class, SQLite database or registry. Each command has its own --help."""

from __future__ import annotations

import sys
from argparse import ArgumentParser, RawDescriptionHelpFormatter
from collections.abc import Sequence
from contextlib import suppress
from importlib.metadata import version
from typing import Final

from quorum._cli import (
    accept,
    backup,
    bench,
    init,
    inspect,
    jobs,
    members,
    recover,
    secret,
    serve,
    show,
    status,
)

COMMANDS: Final = {
    "serve": (serve, "run a server of a replicated class"),
    "secret": (secret, "print a new shared secret for authentication and encryption"),
    "init": (init, "prepare a data directory to bootstrap a new cluster"),
    "bench": (bench, "measure the throughput and latency of a replicated class"),
    "status": (status, "show the members, the leader, their releases and their readiness"),
    "show": (show, "print the replicated object, or one field, as JSON"),
    "members": (members, "show and change the members, transfer leadership, or upgrade"),
    "jobs": (jobs, "show the scheduled jobs, run one now, or end a run"),
    "backup": (backup, "save a backup of a running cluster, or restore one"),
    "inspect": (inspect, "describe a data directory"),
    "accept": (accept, "declare a server's state authoritative, when an error tells you to"),
    "recover": (recover, "create a new cluster from one survivor after permanent quorum loss"),
}
"""Each module has the functions `add_arguments` and `run`. Its docstring is the command's help."""


def main(arguments: Sequence[str] | None = None) -> int:
    """Run a command, and return its exit status."""
    parser = ArgumentParser(prog="quorum", description=__doc__)
    parser.add_argument(
        "--version", dest="show_version", action="store_true", help="show the version"
    )
    commands = parser.add_subparsers(title="commands", dest="command", metavar="COMMAND")
    for name, (module, summary) in COMMANDS.items():
        command = commands.add_parser(
            name,
            help=summary,
            description=module.__doc__,
            formatter_class=RawDescriptionHelpFormatter,
        )
        module.add_arguments(command)
    options = parser.parse_args(arguments)
    if options.show_version:
        sys.stdout.write(f"quorum (quorumkit) {version('quorumkit')}\n")
        return 0
    if options.command is None:
        parser.print_help()
        return 2
    module, _ = COMMANDS[options.command]
    try:
        exit_status: int = module.run(options)
        sys.stdout.flush()
    except OSError as error:
        with suppress(OSError):
            sys.stdout.close()  # or Python tries again when it exits
        if not isinstance(error, BrokenPipeError):  # the reader has seen enough
            sys.stderr.write(f"error: {error}; the command may have taken effect\n")
        return 1
    return exit_status

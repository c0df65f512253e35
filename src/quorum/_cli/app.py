"""Operate a replicated class, SQLite database or registry. Each command has its own --help."""

from __future__ import annotations

import os
import re
import sys
from argparse import ArgumentParser, RawDescriptionHelpFormatter
from collections.abc import Sequence
from contextlib import nullcontext, suppress
from importlib import import_module
from itertools import pairwise, takewhile
from typing import Final

from quorumkit._collector import importing
from quorumkit._library_status import shown_release

COMMANDS: Final = {
    "serve": "run a server of a replicated class",
    "secret": "print a new shared secret for authentication and encryption",
    "init": "prepare a data directory to bootstrap a new cluster",
    "bench": "measure the throughput and latency of a replicated class",
    "status": "show the members, the leader, their releases and their readiness",
    "show": "print the replicated object, or one field, as JSON",
    "members": "show and change the members, transfer leadership, or upgrade",
    "jobs": "show the scheduled jobs, run one now, or end a run",
    "backup": "save a backup of a running cluster, or restore one",
    "inspect": "describe a data directory",
    "accept": "declare a server's state authoritative, when an error tells you to",
    "recover": "create a new cluster from one survivor after permanent quorum loss",
}
"""Each command has a module of the same name, with the functions `add_arguments` and `run`.

The module's docstring is the command's help. Only the module of the command that runs is imported.
"""


_ACTIONS_WITH_NAMES: Final = ("add", "remove", "replace", "transfer")


def _with_default_servers(words: list[str], parser: ArgumentParser) -> list[str]:
    """Insert `QUORUM_SERVERS` if needed. argparse cannot omit the first of several positionals."""
    match words:
        case ["status" | "show" | "members" | "jobs", *rest] | ["backup", "save", *rest]:
            # A member's name or address, a time and a job's name may also look like host:port.
            pairs = pairwise(takewhile(lambda word: word not in _ACTIONS_WITH_NAMES, words))
            candidates = (word for last, word in pairs if last not in ("--due", "--run", "--end"))
            is_given = any(re.fullmatch(r"[^-/][^/]*:\d+,?", word) for word in candidates)
            if is_given or {"-h", "--help"}.intersection(rest):
                return words
            if not (servers := os.environ.get("QUORUM_SERVERS")):
                parser.error("no server is given: pass HOST:PORT first, or export QUORUM_SERVERS")
            words.insert(len(words) - len(rest), servers)
    return words


def main(arguments: Sequence[str] | None = None) -> int:
    """Run a command, and return its exit status."""
    parser = ArgumentParser(prog="quorum", description=__doc__)
    parser.add_argument(
        "--version", dest="show_version", action="store_true", help="show the version"
    )
    commands = parser.add_subparsers(title="commands", dest="command", metavar="COMMAND")
    words = sys.argv[1:] if arguments is None else arguments
    chosen = next((word for word in words if word in COMMANDS), None)
    for name, summary in COMMANDS.items():
        command = commands.add_parser(
            name, help=summary, formatter_class=RawDescriptionHelpFormatter
        )
        if name == chosen:
            with importing() if arguments is None else nullcontext():  # only in our own process
                module = import_module(f"quorum._cli.{name}")
            command.description = module.__doc__
            module.add_arguments(command)
    options = parser.parse_args(_with_default_servers(list(words), parser))
    if options.show_version:
        sys.stdout.write(f"quorum (quorumkit) {shown_release()}\n")
        return 0
    if options.command is None:
        parser.print_help()
        return 2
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

"""Run and operate the servers of a replicated class: `python -m quorum COMMAND ...`."""

from __future__ import annotations

import sys
from argparse import ArgumentParser, RawDescriptionHelpFormatter
from collections.abc import Sequence
from importlib import import_module
from typing import Final

COMMANDS: Final = {
    "serve": "run a server of a replicated class",
    "members": "show and change the members, transfer leadership, or upgrade",
    "backup": "save a backup of a running cluster, or restore one",
    "inspect": "describe a data directory",
    "replace": "set a damaged data directory aside",
    "recover": "make a new cluster from one survivor, after the loss of a majority",
}
"""Each command is the function `main` of the module with its name."""


def main(arguments: Sequence[str] | None = None) -> int:
    """Run a command, and return its exit status."""
    arguments = sys.argv[1:] if arguments is None else arguments
    parser = ArgumentParser(
        prog="python -m quorum",
        description="\n".join(f"  {name:9}{text}" for name, text in COMMANDS.items()),
        formatter_class=RawDescriptionHelpFormatter,
    )
    parser.add_argument("command", choices=COMMANDS, help="each has its own --help")
    command = parser.parse_args(arguments[:1] or ["--help"]).command
    status: int = import_module(f"quorum.cli.{command}").main(arguments[1:])
    return status


if __name__ == "__main__":
    sys.exit(main())

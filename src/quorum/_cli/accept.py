"""Declare that the state of one server is right, when no server can prove that of its own.

    quorum accept /var/lib/shop

Use it only when an error names it. Answers that callers got may be contradicted afterwards.

- A server refuses to start, because edited code would replay its log. Run this for each server that
  refuses, and start them. It is safer to run the old code once, if you can.
- The states differ, and none has a majority, or no server with the right one is left. Run this for
  ONE server, which may be running. The others take its state, once they run the same code.

It concerns only the present case, and no later one.

The exit status is 0 on success, 1 if it was refused, and 2 for invalid arguments.
"""

from __future__ import annotations

import sys
from argparse import ArgumentParser, Namespace

from quorum._cli.options import journal_directory
from quorum.storage._acceptance import accept


def add_arguments(parser: ArgumentParser) -> None:
    """Declare the arguments of this command."""
    parser.add_argument("directory", type=journal_directory, help="the server's data directory")


def run(options: Namespace) -> int:
    """Run the command, and return its exit status."""
    try:
        accept(options.directory)
    except OSError as error:
        sys.stderr.write(f"refused: {error}; give the directory that the server's error names\n")
        return 1
    sys.stdout.write("Done. The state of this server counts. Start it, unless it is running.\n")
    return 0

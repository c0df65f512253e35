"""Declare one server's state authoritative when no server can prove that its state is correct.

    quorum accept /var/lib/shop

Use this only when an error message tells you to. The accepted state may contradict results that
callers have already received. It applies in two cases:

- A server refuses to start because it would replay its log with modified code. Run this for each
  affected server, then start them. If you can, it is safer to run the old code once instead.
- The replicas have diverged, and either no state has a majority or no server with the correct state
  remains. Run this for ONE server, which may be running. The others adopt its state once they run
  the same code.

The acceptance covers the current incident only.

The exit status is 0 on success, 1 if it was refused, and 2 for invalid arguments.
"""

from __future__ import annotations

import sys
from argparse import ArgumentParser, Namespace

from quorum._cli.options import journal_directory
from quorum.storage._acceptance import accept


def add_arguments(parser: ArgumentParser) -> None:
    """Declare the arguments of this command."""
    parser.add_argument("data_dir", type=journal_directory, help="the server's data directory")


def run(options: Namespace) -> int:
    """Run the command, and return its exit status."""
    try:
        accept(options.data_dir)
    except OSError as error:
        sys.stderr.write(f"refused: {error}; give the directory that the server's error names\n")
        return 1
    sys.stdout.write("Done. The state of this server counts. Start it, unless it is running.\n")
    return 0

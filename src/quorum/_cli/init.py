"""Make the next server started in this directory bootstrap a new cluster (class or SQLite).

    quorum init /var/lib/shop

Run this once per cluster, on one machine, as the user that runs the server. Then start all servers
with the same --join. Never put it in a startup script: losing the disk would then create a second
cluster.

The exit status is 0 on success, 1 on error, and 2 for invalid arguments.
"""

from __future__ import annotations

import sys
from argparse import ArgumentParser, Namespace

from quorum.errors import QuorumError
from quorum.storage._bootstrap import init


def add_arguments(parser: ArgumentParser) -> None:
    """Declare the arguments of this command."""
    parser.add_argument("data_dir", help="the --data-dir of the first server")


def run(options: Namespace) -> int:
    """Run the command, and return its exit status."""
    try:
        init(options.data_dir)
    except (QuorumError, OSError) as error:
        sys.stderr.write(f"error: {error}\n")
        return 1
    sys.stdout.write(f"Done. Start the server of {options.data_dir}, and let the others join.\n")
    return 0

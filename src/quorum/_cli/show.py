"""Print the replicated object of a running cluster, or one field of it, as JSON.

    quorum show 10.0.0.1:7000
    quorum show 10.0.0.1:7000 orders.17.total

A field is a path of names, keys and positions. The read is linearizable, and the command does not
need the class. Times are printed in ISO 8601 format, and other values that JSON cannot represent
are converted with `str`.

With --stale, the given server responds from its local state without contacting the others. This
works even without a quorum, or when the replicas have diverged.

The exit status is 0 on success, 1 on error, and 2 for invalid arguments.
"""

from __future__ import annotations

import json
import sys
from argparse import ArgumentParser, Namespace

import trio

from quorum._cli.options import add_client, open_client
from quorum._client.client import read_as_json
from quorum._objects.failures import with_class_name
from quorum.errors import QuorumError


def add_arguments(parser: ArgumentParser) -> None:
    """Declare the arguments of this command."""
    add_client(parser)
    # With `nargs="?"`, Python 3.11 accepts no options between two positional arguments.
    parser.add_argument("field", default="", help="default: the whole object").required = False
    parser.add_argument("--stale", action="store_true", help="read this server's local state")


def run(options: Namespace) -> int:
    """Run the command, and return its exit status."""
    try:
        value = json.loads(trio.run(_read, options))
    except (QuorumError, TypeError, ValueError) as error:
        sys.stderr.write(f"error: {with_class_name(error)}\n")
        return 1
    sys.stdout.write(json.dumps(value, indent=2) + "\n")
    return 0


async def _read(options: Namespace) -> bytes:
    async with open_client(options) as client:
        return await read_as_json(client, options.field, stale=options.stale)

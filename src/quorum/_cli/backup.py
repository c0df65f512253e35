"""Back up a running cluster, or restore a backup as a new cluster.

    quorum backup save 10.0.0.1:7000,10.0.0.2:7000 FILE
    quorum backup restore FILE DIRECTORY --name n1 --cluster shop

A backup includes every write that completed before it was requested. `restore` verifies the file
and installs it in the empty data directory of ONE server, which becomes the sole member of a new
cluster. Start that server, then add the others with empty directories.

`save` never overwrites a backup of a different cluster: it saves next to that file and exits with
an error. After two seconds, both commands start reporting progress on standard error.

The exit status is 0 on success, 1 on error, and 2 for invalid arguments.
"""

from __future__ import annotations

import sys
from argparse import ArgumentParser, Namespace
from pathlib import Path

import trio

from quorum._cli.options import add_client, journal_directory, open_client
from quorum._core.messages import Members
from quorum.backup import restore
from quorum.errors import QuorumError
from quorum.storage._journal_storage import JournalStorage
from quorumkit._progress import show_progress


async def _save(options: Namespace) -> str:
    async with open_client(options) as client:
        index = await client.backup(options.file)
    return f"{options.file} has the state up to entry {index}."


async def _restore(options: Namespace) -> str:
    name = options.name
    members = Members(voters=(name,))
    # The storage refuses an empty text, which as a path would be the working directory.
    directory = options.directory and journal_directory(options.directory)
    storage = JournalStorage(directory, node=name, cluster=options.cluster)
    await restore(options.file, storage, members, first_index=options.first_index)
    return f"Start {name} on {options.directory}, then add the other servers."


def add_arguments(parser: ArgumentParser) -> None:
    """Declare the arguments of this command."""
    commands = parser.add_subparsers(required=True, metavar="{save,restore}")
    saving = commands.add_parser("save", help="save a backup of a running cluster")
    saving.set_defaults(action=_save)
    add_client(saving)
    saving.add_argument("file", type=Path)
    restoring = commands.add_parser("restore", help="create a data directory from a backup")
    restoring.set_defaults(action=_restore)
    restoring.add_argument("file", type=Path)
    restoring.add_argument("directory", help="an empty data directory")
    restoring.add_argument("--name", required=True, help="the restored server's name")
    restoring.add_argument("--cluster", required=True, help="the cluster name")
    restoring.add_argument("--first-index", type=int, help="default: current time in microseconds")


def run(options: Namespace) -> int:
    """Run the command, and return its exit status."""
    try:
        with show_progress():
            result = trio.run(options.action, options)
    except (QuorumError, OSError, ValueError) as error:
        sys.stderr.write(f"error: {error}\n")
        return 1
    sys.stdout.write(f"Done. {result}\n")
    return 0

"""Set a damaged data directory aside: `quorum replace DIRECTORY`.

A journal that is damaged elsewhere than in its last write has lost entries or votes that other
servers rely on, so it cannot be repaired. The server starts again with an empty directory, which
has a new server ID. It receives the state from the leader, and votes again when it has caught up.

    1. Run this without --yes. It describes the damage and changes nothing. It never touches an
       intact directory.
    2. Run it again with --yes. The files are moved into the folder DIRECTORY/damaged-1, so the
       directory may be a mount point.
    3. Start the server with its usual name and settings.
    4. When it is ready, you can delete that folder.

A majority of the servers must be intact and running. If not, see `quorum recover`.

The exit status is 0 if it was done (or could be done), 1 if it was refused, 2 for invalid options.
"""

from __future__ import annotations

import sys
from argparse import ArgumentParser, Namespace
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

from attrs import frozen

from quorum.cli.options import journal_directory
from quorum.errors import CorruptJournal, QuorumError, StorageError
from quorum.storage.disk import Disk, RealDisk
from quorum.storage.journal_files import (
    JournalFiles,
    Layout,
    data_files,
    read_segments,
    unused_folder,
)
from quorum.storage.record_bodies import Opening, unpack_body
from quorum.storage.record_format import read_record
from quorum.storage.replay import Outline


@frozen
class Damage:
    """The damage in the directory of a server that does not start."""

    directory: Path
    owner: Opening | None
    """The record that names the directory's owner; None if none is readable."""
    error: CorruptJournal
    aside: Path
    """The folder into which the files are moved."""


def examine(directory: Path, *, disk: Disk) -> Damage:
    """Find the damage, read-only. Raise StorageError if there is none or a server is running."""
    if not data_files(disk, directory):
        raise StorageError(f"{directory} has no journal: it is not a server's data directory")
    try:
        lock = disk.lock(directory / "lock")
    except BlockingIOError:
        raise StorageError(f"a server runs on {directory}: stop it first") from None
    try:
        owner = _owner(directory, disk)
    finally:
        lock.close()
    error = _damage(directory, owner, disk)
    if error is None:
        raise StorageError(
            f"nothing is wrong with {directory}: start the server on it. To take a sound server "
            f"out of the cluster, change the members"
        )
    return Damage(directory, owner, error, unused_folder(disk, directory, "damaged"))


def describe(damage: Damage) -> Iterator[str]:
    """Yield lines that describe the damage, the lost data and the next steps."""
    owner, error = damage.owner, damage.error
    if owner is None:
        yield "The owner of this directory cannot be determined."
    else:
        yield f"Server {owner.node!r} of cluster {owner.cluster!r}."
    yield f"{error.file} is damaged at byte {error.offset}: {error.what}."
    if error.intact is not None:
        yield f"Up to entry {error.intact} it can be read. What came after, and votes since, are"
        yield "  lost here. What was committed is on other servers, as long as a majority is sound."
    yield ""
    yield f"With --yes the files are moved into {damage.aside}."
    yield "Then start the server under its usual name: it receives the state from the leader."


def perform(damage: Damage, *, disk: Disk) -> None:
    """Move the files aside, durably.

    The oldest segment goes first. So what an interruption leaves is either complete or noticed as
    damaged, and never a journal that lacks only its newest votes and entries.
    """
    directory = damage.directory
    with closing(disk.lock(directory / "lock")):
        disk.make_directory(damage.aside)
        for name in data_files(disk, directory):
            disk.rename(directory / name, damage.aside / name)
            disk.sync_directory(damage.aside)
            disk.sync_directory(directory)


def _owner(directory: Path, disk: Disk) -> Opening | None:
    """Return any readable opening record, which names the journal's owner."""
    for segment in read_segments(disk, directory):
        record = read_record(segment.data, 0)
        try:
            opening = unpack_body(record.body) if record is not None else None
        except ValueError:
            continue
        if isinstance(opening, Opening):
            return opening
    return None


def _damage(directory: Path, owner: Opening | None, disk: Disk) -> CorruptJournal | None:
    """Return the damage that prevents the server from starting or from sending its snapshot."""
    node, cluster = (owner.node, owner.cluster) if owner is not None else ("", "")
    files = JournalFiles(Layout(directory, node, cluster), Outline(), disk)
    try:
        files.check()
    except CorruptJournal as error:
        return error
    return None


def add_arguments(parser: ArgumentParser) -> None:
    """Declare the arguments of this command."""
    parser.add_argument(
        "directory", type=journal_directory, help="the data directory of the damaged server"
    )
    parser.add_argument(
        "--yes",
        action="store_true",
        help="make the change; without this option it is only described",
    )


def run(options: Namespace) -> int:
    """Run the command, and return its exit status."""
    write = sys.stdout.write
    try:
        damage = examine(options.directory, disk=RealDisk())
        for line in describe(damage):
            write(f"{line}\n")
        if not options.yes:
            write("\nNothing was changed. To do it, run this again with --yes.\n")
            return 0
        perform(damage, disk=RealDisk())
    except (QuorumError, OSError) as error:
        sys.stderr.write(f"refused: {error}\n")
        return 1
    write(f"\nDone: {damage.aside} has the old data. Start the server.\n")
    return 0

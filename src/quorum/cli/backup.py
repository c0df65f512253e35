"""Save a backup of a running cluster, and restore it as a new cluster.

    python -m quorum backup save 10.0.0.1:7000,10.0.0.2:7000 FILE
    python -m quorum backup restore FILE DIRECTORY --name n1 --cluster shop

A backup has the state after all writes that were complete when it was requested. `restore` checks
the file, and puts it into the empty data directory of ONE server, which becomes the only member of
a new cluster. Start that server, and add the others with empty directories.

The exit status is 0 on success, 1 after an error, and 2 for invalid arguments.
"""

from __future__ import annotations

import sys
from argparse import ArgumentParser, Namespace, RawDescriptionHelpFormatter
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

import trio
from attrs import evolve

from quorum.core.events import Recovered
from quorum.core.messages import Entries, Index, Members
from quorum.errors import QuorumError, StorageError
from quorum.net.tls import Tls
from quorum.storage import CHUNK_BYTES, Storage
from quorum.storage.disk import Disk, RealDisk
from quorum.storage.journal_storage import JournalStorage
from quorum.storage.snapshot_file import SnapshotFile, check_snapshot, check_snapshot_format
from quorum.trio.recovery import begin_recovery
from quorum.trio.remote.client import TIMEOUT, connect
from quorumkit.addresses import parse_address

__all__ = ["restore"]


async def restore(
    path: str | Path,
    storage: Storage,
    members: Members,
    *,
    first_index: Index | None = None,
    disk: Disk | None = None,
) -> None:
    """Put a backup into an empty storage, whose server then starts as a new cluster.

    It reads the file in the event loop, so call it before your program serves requests.

    Args:
        path: a file that `Client.backup` or `Server.backup` has written.
        storage, members, first_index: see `quorum.cli.recover.recover`.
        disk: a simulated disk that has the file, for tests.

    Raises:
        StorageError: the file is damaged, or the storage is not empty; nothing was restored.
        UnsupportedFormat: the file is of a release that is too far from this one.
        ConfigError: see `quorum.cli.recover.recover`.
        OSError: the file cannot be read.

    """
    with closing((disk or RealDisk()).open(Path(path))) as source:
        check_snapshot_format(str(path), source)
        try:
            backup = check_snapshot(source)
        except ValueError as error:
            raise StorageError(f"{path} is not an intact backup: {error}") from None
        mark, data = backup.mark, SnapshotFile(source, backup.start, backup.size)
        found = Recovered(mark.term, None, mark, Entries(mark.index + 1), mark.term)
        order = begin_recovery(found, getattr(storage, "node", None), members, first_index)
        try:
            if (await storage.load()).entries.last:
                raise StorageError(
                    "the storage has data, which was not touched: use an empty one, or move the "
                    "old data directory away"
                )
            incoming = await storage.receive_snapshot(mark)
            try:
                for offset in range(0, data.size, CHUNK_BYTES):
                    await incoming.write(data.read(offset, CHUNK_BYTES))
                await incoming.save()
            finally:
                incoming.discard()
            await storage.persist([evolve(order, reset=mark)])
        finally:
            with trio.CancelScope(shield=True):
                await storage.close()


async def _save(options: Namespace) -> str:
    tls = Tls(*options.tls) if options.tls else None
    async with connect(options.servers, tls=tls, timeout=options.timeout) as client:
        index = await client.backup(options.file)
    return f"{options.file} has the state up to entry {index}."


async def _restore(options: Namespace) -> str:
    name, address = options.name, options.address
    if address:
        parse_address(address)
    members = Members(voters=(name,), addresses=[(name, address)] if address else [])
    storage = JournalStorage(options.directory, node=name, cluster=options.cluster)
    await restore(options.file, storage, members, first_index=options.first_index)
    return f"Start {name} on {options.directory}, then add the other servers."


def _parser() -> ArgumentParser:
    parser = ArgumentParser(
        prog="python -m quorum backup",
        description=__doc__,
        formatter_class=RawDescriptionHelpFormatter,
    )
    commands = parser.add_subparsers(required=True)
    saving = commands.add_parser("save", help="save a backup of a running cluster")
    saving.set_defaults(run=_save)
    saving.add_argument("servers", help="[name=]host:port of servers, separated by commas")
    saving.add_argument("file", type=Path)
    saving.add_argument("--tls", nargs=3, metavar=("CERT", "KEY", "CA"), help="PEM files")
    saving.add_argument("--timeout", type=float, default=TIMEOUT, help="in seconds")
    restoring = commands.add_parser("restore", help="make a data directory from a backup")
    restoring.set_defaults(run=_restore)
    restoring.add_argument("file", type=Path)
    restoring.add_argument("directory", type=Path, help="an empty data directory")
    restoring.add_argument("--name", required=True, help="the name of its server")
    restoring.add_argument("--cluster", required=True, help="the name of the cluster")
    restoring.add_argument("--address", help="host:port; by default the one in the backup")
    restoring.add_argument("--first-index", type=int, help="by default the time in microseconds")
    return parser


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command; see the module's docstring."""
    options = _parser().parse_args(arguments)
    try:
        sys.stdout.write(f"Done. {trio.run(options.run, options)}\n")
    except (QuorumError, OSError, ValueError) as error:
        sys.stderr.write(f"error: {error}\n")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())

"""A cluster whose servers have real data directories."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from random import Random
from typing import Any

import trio
from attrs import define, field

from quorum import Config
from quorum._config import Tuning
from quorum.lowlevel import JournalStorage, Members, OnDisk, open_replica
from quorum.testing._cluster import Cluster
from quorumkit._durable_files import write_durably
from tests.quorum.conftest import Journal

NAMES = ("ann", "bob", "cem")


SMALL_LOG = Config(tail_entries=2, campaign_at_start=True, tuning=Tuning(snapshot_entries=10))


class FileJournal(Journal, OnDisk):
    """Writes its file only in `sync`, so that each restart is like a power cut."""

    def open(self, directory):
        """See `OnDisk`."""
        self.path, self.applied, self.exports = directory / "journal", 0, 0
        if not self.path.exists():
            return 0
        index, _, state = self.path.read_bytes().partition(b" ")
        self.restore(state)
        return int(index)

    def command(self, entry):
        """Count the command."""
        self.applied += 1
        return super().command(entry)

    def sync(self, index):
        """See `OnDisk`."""
        write_durably(self.path, b"%d %s" % (index, self.snapshot()))

    def export(self):
        """See `OnDisk`."""
        self.exports += 1
        state = self.snapshot()
        return lambda path: path.write_bytes(state)

    def close(self):
        """See `OnDisk`."""


@define
class DiskCluster(Cluster[Any]):
    """Servers with real data directories. They apply whole runs, and their errors are recorded."""

    failures: dict[str, Exception] = field(factory=dict)

    def failed(self, name: str, error: Exception) -> None:
        """Record the error for the test."""
        self.failures[name] = error

    @asynccontextmanager
    async def _open(self, name: str) -> AsyncIterator[Any]:
        if hasattr(self.machines[name], "apply"):
            async with Cluster._open(self, name) as server:
                yield server
            return
        parts: dict[str, Any] = {
            "storage": self.storages[name],
            "links": self.links[name],
            "random": Random(name),
        }
        async with open_replica(name, self.machines[name], config=self.config, **parts) as replica:
            self.replicas[name] = replica
            yield replica.server


async def start_cluster(
    nursery: trio.Nursery,
    directory: Path,
    make: Callable[[], Any],
    *,
    names: tuple[str, ...] = NAMES,
    config: Config = SMALL_LOG,
) -> DiskCluster:
    """Start servers in subfolders. A server with another name waits to be added."""
    members = Members(voters=names)

    def make_storage(name: str) -> JournalStorage:
        initial_voters = members if name in names and not (directory / name).exists() else None
        place: dict[str, Any] = {"name": name, "cluster": "shop", "members": initial_voters}
        return JournalStorage(directory / name, fill_bytes=1 << 14, **place)

    cluster = DiskCluster(nursery, make, members, config, make_storage=make_storage)
    await cluster.start()
    return cluster


async def until(condition: Callable[[], object]) -> None:
    """Wait until a condition holds."""
    with trio.fail_after(30):
        while not condition():  # noqa: ASYNC110 - there is no event
            await trio.sleep(0.01)

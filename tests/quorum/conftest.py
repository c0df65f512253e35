"""A cluster in one process, for tests of quorum's driver: start, stop, cut, heal."""

from __future__ import annotations

import pytest
from attrs import define, field

from quorum import Config
from quorum.core import Entry
from quorum.lowlevel import CommandMachine, Members
from quorum.testing._cluster import Cluster

NAMES = ("ann", "bob", "cem")


class Journal(CommandMachine):
    """A machine that remembers its commands, and refuses those that begin with `no`."""

    def __init__(self) -> None:
        self.commands: list[bytes] = []

    def command(self, entry: Entry) -> int:
        """Append the command; return how many there are."""
        if entry.payload.startswith(b"no"):
            raise ValueError(entry.payload.decode())
        self.commands.append(entry.payload)
        return len(self.commands)

    def snapshot(self) -> bytes:
        """Return all commands, one per line."""
        return b"\n".join(self.commands)

    def restore(self, snapshot: bytes) -> None:
        """The inverse of `snapshot`."""
        self.commands = snapshot.split(b"\n") if snapshot else []


@define
class JournalCluster(Cluster[Journal]):
    """Servers of which some may fail: tests look at their errors."""

    failures: dict[str, Exception] = field(factory=dict)

    def failed(self, name: str, error: Exception) -> None:
        """Record the error for the test."""
        self.failures[name] = error

    async def agree(self) -> list[bytes]:
        """Wait until all servers have applied the same; return the commands."""
        first, *rest = (machine.commands for machine in await self.settle())
        assert all(first == other for other in rest)
        return first


@pytest.fixture
def machine() -> Journal:
    """A machine for a server without a cluster."""
    return Journal()


@pytest.fixture
async def cluster(nursery) -> JournalCluster:
    """A cluster whose servers are not started yet. Use it with `autojump_clock`."""
    return JournalCluster(nursery, Journal, Members(voters=NAMES))


@pytest.fixture
async def real_cluster(nursery) -> JournalCluster:
    """A cluster on the real clock, for sockets and disks, with short timeouts."""
    config = Config(heartbeat=0.02, election_timeout=0.15, disk_grace=2.0)
    return JournalCluster(nursery, Journal, Members(voters=NAMES), config)


@pytest.fixture
def one_old_server(monkeypatch):
    """Leaders act as if a server had an older release, so only `upgrade` raises the version."""
    monkeypatch.setattr("quorum._replica.releases.may_activate_release", lambda *_, **__: False)

"""A backup is read without a server."""

from __future__ import annotations

import zlib

import pytest
from attrs import define

import quorum
from quorum._core.messages import SnapshotMark
from quorum._machine.state_machine import snapshot_bytes
from quorum._objects.replicated_object import with_sessions
from quorum.backup import Backup
from quorum.errors import StorageError
from quorum.storage._snapshot_file import pack_snapshot_head


@define
class Account:
    balance: int = 0

    @quorum.command
    def pay(self, amount: int) -> None:
        self.balance += amount


@define
class InCents(Account):
    @quorum.migration(2)
    def to_cents(self) -> None:
        self.balance *= 100


def test_a_backup_is_read_with_or_without_its_class():
    """A later class migrates it. A damaged file is refused."""
    state = snapshot_bytes(with_sessions(Account(7)))
    data = pack_snapshot_head(SnapshotMark(5, 1, 2500), len(state), zlib.crc32(state)) + state

    backup = Backup.from_bytes(data)

    assert (5, 2.5, {"balance": 7}) == (backup.index, backup.time, backup.fields())
    assert Account(7) == backup.load(Account())
    assert InCents(700) == backup.load(InCents(), version=2)
    with pytest.raises(StorageError, match="not an intact backup"):
        Backup.from_bytes(data[:-1])

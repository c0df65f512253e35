"""quorum.testing.STORAGE_CHECKS on both of our storages, in all their modes."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from attrs import evolve

from quorum.storage._journal_storage import JournalStorage
from quorum.storage._memory_storage import MemoryStorage
from quorum.testing import STORAGE_CHECKS
from quorum.testing import _storages as storages
from quorum.testing._storages import StorageCheck, StorageFactory
from tests.quorum.storage.faulty_disk import FaultyDisk

MODES: dict[str, dict[str, Any]] = {
    "thread": {},
    "inline": {"in_thread": False},
    "unsynced": {"sync": False},
    "short-segments": {"segment_bytes": 1, "fill_bytes": 64},
}


@pytest.fixture(params=["memory", "faulty-disk", *MODES])
def factory(request: pytest.FixtureRequest, tmp_path: Path) -> StorageFactory:
    """A place that can be reopened."""
    mode = request.param
    if mode == "memory":
        memory = MemoryStorage()
        return lambda: memory
    if mode == "faulty-disk":
        disk = FaultyDisk()
        return lambda: JournalStorage(
            tmp_path, name="a", cluster="test", disk=disk, in_thread=False
        )
    return lambda: JournalStorage(tmp_path, name="a", cluster="test", **MODES[mode])


@pytest.mark.parametrize("check", STORAGE_CHECKS, ids=lambda check: check.__name__)
async def test_each_storage_passes_the_conformance_suite(
    check: StorageCheck, factory: StorageFactory
) -> None:
    """Every check holds for every storage."""
    await check(factory)


class WithoutId(MemoryStorage):
    async def load(self):
        return evolve(await super().load(), server_id="")


class WithoutRecord(MemoryStorage):
    async def load_applied(self):
        return b""


class WithoutNotes(MemoryStorage):
    def note_applied(self, beginning):
        pass


class NoteReplacesRecord(MemoryStorage):
    def note_applied(self, beginning):
        self._applied_record = bytearray(beginning)


class WithoutIdsInMark(MemoryStorage):
    async def trim(self, order):
        members = evolve(order.mark.members, server_ids=())
        await super().trim(evolve(order, mark=evolve(order.mark, members=members)))


@pytest.mark.parametrize(
    ("kind", "check"),
    [
        (WithoutId, storages.keeps_a_server_id),
        (WithoutRecord, storages.keeps_the_applied_record),
        (WithoutNotes, storages.keeps_the_applied_record),
        (NoteReplacesRecord, storages.keeps_the_applied_record),
        (WithoutIdsInMark, storages.keeps_the_whole_mark),
    ],
)
async def test_a_faulty_storage_fails_the_conformance_suite(kind, check):
    """A server would run on each of these, and silently lose a guarantee."""
    storage = kind()
    with pytest.raises(AssertionError):
        await check(lambda: storage)

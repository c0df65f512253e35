"""A crash after any write or sync of the database, the log or a snapshot loses nothing.

SQLite does not write through our simulated disk. So strace records the calls of a real run, and
each state that a kill or a power cut could leave in one server's directory is built from them.
"""

from __future__ import annotations

import shutil
import subprocess
import sys
import tempfile
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import trio

from quorum import JournalStorage, Members, MemoryNetwork, open_replica
from quorum.recover import recover
from tests.quorum.sqlite.shop import Shop, ShopWithPrices
from tests.quorum.sqlite.traced import ITEMS, STRACE, Image, Replay

pytestmark = pytest.mark.long

ROOT = Path(__file__).resolve().parents[3]


@pytest.fixture
def in_memory():
    """A directory whose syncs cost nothing, for hundreds of restarts."""
    with tempfile.TemporaryDirectory(dir="/dev/shm") as directory:
        yield Path(directory)


def storage_in(directory: Path) -> JournalStorage:
    """Return bob's storage."""
    return JournalStorage(directory, node="bob", cluster="shop", sync=False)


@asynccontextmanager
async def restart(directory: Path):
    """Start bob alone, and wait until he has the state of his snapshot."""
    parts: dict[str, Any] = {"storage": storage_in(directory), "links": MemoryNetwork().link("bob")}
    async with open_replica("bob", ShopWithPrices(), **parts) as bob:
        await bob.server.wait_applied(bob.server.statistics().snapshot_index)
        yield bob


async def survivors(directory: Path, image: Image) -> list[str]:
    """Restart from an image. Then apply its whole log by a recovery, and return the items."""
    shutil.rmtree(directory, ignore_errors=True)
    (directory / "state").mkdir(parents=True)
    for name, data in image.items():
        (directory / name).write_bytes(data)
    async with restart(directory) as bob:
        if not bob.server.statistics().last_index:
            return []
    await recover(storage_in(directory), Members(voters=("bob",)))
    async with restart(directory) as bob:
        assert [["ok"]] == bob.peek(Shop.select, "PRAGMA integrity_check")
        return list(bob.peek(Shop.names))


@pytest.mark.skipif(shutil.which("strace") is None, reason="strace records the writes")
def test_each_acknowledged_row_is_there_once_after_any_crash(tmp_path, in_memory):
    """The run has the creation, a migration, checkpoints, a restart and a snapshot transfer."""
    trace, run = tmp_path / "trace", tmp_path.resolve() / "run"
    program = [sys.executable, "-m", "tests.quorum.sqlite.traced", str(run)]
    subprocess.run([*STRACE, "-o", str(trace), *program], cwd=ROOT, check=True, timeout=120)
    replay, found = Replay(str(run / "bob")), {}
    for crash, image in replay.crashes(trace):
        key = hash(frozenset(image.items()))
        if key not in found:
            try:
                found[key] = trio.run(survivors, in_memory / "crashed", image)
            except Exception as error:
                raise AssertionError(f"no restart from {crash}") from error
        assert ITEMS[: max(replay.acknowledged, len(found[key]))] == found[key], crash
    assert (len(ITEMS), True) == (replay.acknowledged, "state/database-2.sqlite" in replay.names)
    assert len(found) > 100

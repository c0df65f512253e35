"""Tests of the snapshots that a server keeps for download."""

from __future__ import annotations

from hashlib import sha256
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from catalog.cluster.snapshot_downloads import KEPT_SECONDS, Snapshots
from catalog.errors import Overloaded
from catalog.port.errors import OtherServer
from catalog.store.restore import SNAPSHOT_CHUNK_BYTES
from catalog.store.snapshot_requests import OpenSnapshot, ReadSnapshot

DATA = bytes(range(256)) * (2 * SNAPSHOT_CHUNK_BYTES // 256) + b"rest"


def snapshots() -> Snapshots:
    """Return the snapshots of server s1, whose state at index 7 is `DATA`."""
    store = SimpleNamespace(applied=7, backup=lambda: [DATA])
    server = SimpleNamespace(id="s1")
    replica: Any = SimpleNamespace(store=store, server=server, barrier=trio.lowlevel.checkpoint)
    return Snapshots(replica)


async def test_the_chunks_form_the_snapshot():
    """Reading the last chunk releases the snapshot."""
    shelf = snapshots()
    mark = await shelf.open(OpenSnapshot())
    whole = b""
    while len(whole) < mark.size:
        whole += await shelf.read(ReadSnapshot(mark.token, len(whole)))

    assert DATA == whole
    assert (7, sha256(DATA).digest()) == (mark.index, mark.sha256)
    with pytest.raises(ValueError, match="begin again"):
        await shelf.read(ReadSnapshot(mark.token, 0))


async def test_snapshots_are_limited_in_number_and_age(mock_clock):
    """A snapshot that is not downloaded is dropped after a minute."""
    shelf = snapshots()
    first = await shelf.open(OpenSnapshot())
    await shelf.open(OpenSnapshot())
    with pytest.raises(Overloaded, match="wait a minute"):
        await shelf.open(OpenSnapshot())
    mock_clock.jump(KEPT_SECONDS - 1)
    await shelf.read(ReadSnapshot(first.token, 0))
    mock_clock.jump(2)
    await shelf.open(OpenSnapshot())
    assert await shelf.read(ReadSnapshot(first.token, SNAPSHOT_CHUNK_BYTES))


@pytest.mark.parametrize("offset", [-1, len(DATA) + 1])
async def test_reads_beyond_the_end_are_refused(offset):
    """Offsets outside the snapshot are refused."""
    shelf = snapshots()
    mark = await shelf.open(OpenSnapshot())
    with pytest.raises(ValueError, match="ends before"):
        await shelf.read(ReadSnapshot(mark.token, offset))


async def test_a_snapshot_of_another_server_is_not_looked_for():
    """The caller learns which server keeps it."""
    with pytest.raises(OtherServer, match="s2") as caught:
        await snapshots().read(ReadSnapshot("s2/0123", 0))

    assert "s2" == caught.value.name

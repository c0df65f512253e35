"""Tests of the snapshots that a server keeps for download."""

from __future__ import annotations

from hashlib import sha256

import pytest
import trio

from catalog.cluster.snapshot_downloads import KEPT_SECONDS, SnapshotDownloads
from catalog.errors import Busy
from catalog.rpc.errors import OtherServer
from catalog.store.restore import SNAPSHOT_CHUNK_BYTES

DATA = bytes(range(256)) * (2 * SNAPSHOT_CHUNK_BYTES // 256) + b"rest"


async def test_the_chunks_form_the_snapshot():
    """Reading the last chunk releases the snapshot."""
    shelf = SnapshotDownloads("s1")
    mark = shelf.put(DATA, 7)
    whole = b""
    while len(whole) < mark.size:
        whole += shelf.read(mark.token, len(whole))

    assert DATA == whole
    assert (7, sha256(DATA).digest()) == (mark.index, mark.sha256)
    with pytest.raises(ValueError, match="begin again"):
        shelf.read(mark.token, 0)


async def test_snapshots_are_limited_in_number_and_age(autojump_clock):
    """A snapshot that is not downloaded is dropped after a minute."""
    shelf = SnapshotDownloads("s1")
    first = shelf.put(DATA, 1)
    shelf.put(DATA, 2)
    with pytest.raises(Busy, match="wait a minute"):
        shelf.put(DATA, 3)
    await trio.sleep(KEPT_SECONDS - 1)
    shelf.read(first.token, 0)
    await trio.sleep(2)
    shelf.put(DATA, 3)
    assert shelf.read(first.token, SNAPSHOT_CHUNK_BYTES)


@pytest.mark.parametrize("offset", [-1, len(DATA) + 1])
async def test_reads_beyond_the_end_are_refused(offset):
    """Offsets outside the snapshot are refused."""
    shelf = SnapshotDownloads("s1")
    mark = shelf.put(DATA, 7)
    with pytest.raises(ValueError, match="ends before"):
        shelf.read(mark.token, offset)


async def test_a_snapshot_of_another_server_is_not_looked_for():
    """The caller learns which server keeps it."""
    with pytest.raises(OtherServer, match="s2") as caught:
        SnapshotDownloads("s1").read("s2/0123", 0)

    assert "s2" == caught.value.name

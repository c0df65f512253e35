"""Snapshot files: what is in them, and what is refused."""

from __future__ import annotations

import gzip
import json
from hashlib import sha256

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from catalog import Service
from catalog.cluster.backup_file import MARK, Saved, save
from catalog.errors import ProtocolError
from catalog_agent.snapshots import restore, unpack

IMAGE = b"the image"
HEAD = {
    "cluster": "c",
    "index": 7,
    "sha256": sha256(IMAGE).hexdigest(),
    "size": len(IMAGE),
    "time": "2026-12-28T12:00:00+00:00",
    "version": "1",
}


def pack(**changes):
    """Return a file with a modified header."""
    return MARK + json.dumps({**HEAD, **changes}).encode() + b"\n" + IMAGE


def test_a_file_has_a_header_and_an_image():
    """The header is for people, and the image for the servers."""
    assert Saved("c", 7, "1", IMAGE, "2026-12-28T12:00:00+00:00") == unpack(pack())


def test_a_compressed_file_is_read_as_well():
    """The HTTP interface returns compressed files, the command writes plain ones."""
    assert unpack(pack()) == unpack(gzip.compress(pack()))
    for damaged in (gzip.compress(pack())[:-9], b"\x1f\x8bnonsense"):
        with pytest.raises(ProtocolError, match=r"incomplete|decompressed"):
            unpack(damaged)


@pytest.mark.parametrize(
    ("data", "says"),
    [
        (b"", "begins with"),
        (b"GIF89a", "begins with"),
        (MARK, "head"),
        (MARK + b"{}\n", "head"),
        (pack(index="x"), "head"),
        (pack()[:-1], "should have 9 bytes, but has 8"),
        (pack() + b"x", "but has 10"),
        (pack(sha256="00"), "damaged"),
    ],
)
def test_an_invalid_snapshot_is_refused(data, says):
    """The error comes before anything is sent."""
    with pytest.raises(ProtocolError, match=says):
        unpack(data)


@given(st.integers(0, len(pack()) - 1), st.integers(1, 255))
def test_no_flipped_byte_changes_the_image(at, flip):
    """The file is refused, unless the byte was in the informational header."""
    data = bytearray(pack())
    data[at] ^= flip
    try:
        assert IMAGE == unpack(bytes(data)).image
    except ProtocolError:
        return


PATIENCE = 40.0


async def test_a_snapshot_is_restored_on_all_servers_and_seen_by_all_who_watch(agents, eventually):
    """A client agent saves it in chunks. It is restored in a cluster with a shorter log."""
    first = await agents.start("a", server=True, bootstrap_expect=1)
    big = bytes(300_000)
    for number in range(5):
        await first.put(f"key/{number}", big + bytes(number))  # equal ones would be saved once
    for _ in range(30):
        index = await first.put("counter", b"")
    data = b"".join([piece async for piece in save(first.ask)])
    assert len(data) > 5 * len(big)

    servers = await agents.start_three(cluster="other")
    client = await agents.start("c1", join=[servers["s2"].address], cluster="other")
    await client.register(Service("web"))
    async with servers["s3"].subscribe("web") as web:
        await anext(web)
        with trio.fail_after(PATIENCE):
            at = await restore(client, data)
            assert at < index

            async def is_back() -> bool:
                keys = [await server.keys() for server in servers.values()]
                return keys == [("counter", *(f"key/{n}" for n in range(5)))] * 3

            await eventually(is_back)
            await client.register(Service("web", "web-2"))

            async def is_followed() -> bool:
                return "web-2" in [one.service.id for one in web.view.instances]

            await eventually(is_followed)
    found = await client.get("key/1")
    assert found is not None
    assert (big + bytes(1), at) == (found.value, found.modify_index)

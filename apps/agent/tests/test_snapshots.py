"""Snapshot files: what is in them, and what is refused."""

from __future__ import annotations

import gzip
import json
from hashlib import sha256

import pytest
from hypothesis import given
from hypothesis import strategies as st

from catalog.errors import ProtocolError
from catalog_agent.snapshots import MARK, Saved, unpack

IMAGE = b"the image"
HEAD = {
    "cluster": "c",
    "index": 7,
    "sha256": sha256(IMAGE).hexdigest(),
    "size": len(IMAGE),
    "version": "1",
}


def pack(**changes):
    """Return a file with a modified header."""
    return MARK + json.dumps({**HEAD, **changes}).encode() + b"\n" + IMAGE


def test_a_file_has_a_header_and_an_image():
    """The header is for people, and the image for the servers."""
    assert Saved("c", 7, "1", IMAGE) == unpack(pack())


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

"""Tests of the encoding of journal record bodies."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorum._core.effects import Persist, Trim
from quorum._core.messages import Entries, Members, SnapshotMark
from quorum.storage._record_bodies import (
    NAME_BYTES_MAX,
    SegmentHeader,
    Write,
    pack_segment_header,
    pack_trim,
    pack_write,
    unpack_body,
)
from quorum.storage._replay import LogMetadata

RUN = Entries(8, (3, 3), (5, 5), b"\x00\x01", (b"x", b""))
MARK = SnapshotMark(7, 2, 99, Members(("a", "b")), 4)


@pytest.mark.parametrize("vote", [None, "a", "ünïcode"])
def test_a_segment_header_round_trips(vote: str | None) -> None:
    """It holds the segment's owner and the state of the storage."""
    opening = SegmentHeader("n1", "blue", LogMetadata(5, vote, MARK, 8, 2, 19))

    assert opening == unpack_body(pack_segment_header(opening))


def test_a_write_round_trips_in_order() -> None:
    """A batch is read as the same operations in the same order, under its newest hard state."""
    batch = [Persist(1, 3, "a", RUN), Persist(2, 4, None), Persist(3, 4, "b", RUN, MARK)]
    expected = Write(
        (
            Persist(0, 4, "b", RUN),
            Persist(0, 4, "b", reset=MARK),
            Persist(0, 4, "b", RUN),
            Persist(0, 4, "b"),
        )
    )

    assert expected == unpack_body(b"".join(pack_write(batch)))


def test_a_trim_record_round_trips() -> None:
    """A trim keeps the hard state that was active."""
    trim = Trim(MARK, 6, 1)

    assert Write((trim, Persist(0, 4, None))) == unpack_body(pack_trim(trim, term=4, vote=None))


@given(st.binary(max_size=120) | st.binary(max_size=80).map(lambda tail: b"\x02" + tail))
def test_arbitrary_bytes_raise_value_error_only(data: bytes) -> None:
    """Random bytes either decode to a body or raise ValueError."""
    try:
        unpack_body(data)
    except ValueError:
        return


@pytest.mark.parametrize(
    "body",
    [
        pytest.param(
            pack_segment_header(SegmentHeader("n1", "blue", LogMetadata(5, "a", MARK, 8, 2, 19))),
            id="o",
        ),
        pytest.param(b"".join(pack_write([Persist(1, 3, "a", RUN, MARK)])), id="w"),
        pytest.param(pack_trim(Trim(MARK, 6, 1), term=4, vote=None), id="t"),
    ],
)
def test_every_truncation_is_refused_or_shorter(body: bytes) -> None:
    """A cut body is refused, unless it was cut between two operations."""
    whole = unpack_body(body)
    for size in range(len(body)):
        try:
            assert unpack_body(body[:size]) != whole
        except ValueError:
            continue


@pytest.mark.parametrize("name", ["", "x" * (NAME_BYTES_MAX + 1)])
def test_the_length_of_a_name_is_limited(name: str) -> None:
    """A name that could not be read back is not written."""
    with pytest.raises(ValueError, match="name"):
        pack_segment_header(SegmentHeader(name, "blue", LogMetadata()))


@pytest.mark.parametrize(
    "body", [b"", b"\x03", b"\x01\x02", b"\x02" + bytes(8) + b"\xff\xff\x09" + bytes(4)]
)
def test_unknown_kinds_and_versions_are_refused(body: bytes) -> None:
    """Records of a later format are rejected, not guessed at."""
    with pytest.raises(ValueError):
        unpack_body(body)

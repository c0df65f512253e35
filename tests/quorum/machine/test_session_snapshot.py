"""Tests of quorum._machine.session_snapshot: a table of sessions at rest."""

from __future__ import annotations

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from quorum._machine.result_codec import encode
from quorum._machine.session_snapshot import Limits, SessionRow, SessionTable, pack, unpack

LIMITS = Limits(sessions_max=3, window_max=4, ttl_ms=100, result_bytes_max=1024)
NONE = encode(None, bytes_max=1)
ROW = SessionRow(
    id=5,
    ttl_ms=50,
    last_contact=60,
    first_unacked=3,
    results=((3, NONE), (6, encode(True, bytes_max=1))),
)
IMAGE = SessionTable(
    LIMITS, 100, (ROW, SessionRow(id=2, ttl_ms=100, last_contact=70, first_unacked=1, results=()))
)


def test_a_session_table_round_trips_with_trailing_data():
    """The machine's own snapshot follows the table, and may be empty."""
    assert (IMAGE, b"rest") == unpack(pack(IMAGE) + b"rest")
    assert (SessionTable(LIMITS, 0, ()), b"") == unpack(pack(SessionTable(LIMITS, 0, ())))


def test_a_truncated_session_table_is_refused():
    """Truncation at any byte is detected."""
    data = pack(IMAGE)
    for cut in range(len(data)):
        with pytest.raises(ValueError, match="snapshot"):
            unpack(data[:cut])


@pytest.mark.parametrize(
    ("row", "reason"),
    [
        (evolve(ROW, id=0), "start at 1"),
        (evolve(ROW, id=2), "the same id"),
        (evolve(ROW, first_unacked=0, results=()), "start at 1"),
        (evolve(ROW, ttl_ms=0), "TTL exceeds"),
        (evolve(ROW, ttl_ms=101), "TTL exceeds"),
        (evolve(ROW, ttl_ms=39), "expired"),
        (evolve(ROW, last_contact=101), "expired"),
        (evolve(ROW, last_contact=71), "by last activity"),
        (evolve(ROW, results=((2, NONE),)), "out of its window"),
        (evolve(ROW, results=((7, NONE),)), "out of its window"),
        (evolve(ROW, results=((4, NONE), (4, NONE))), "out of its window"),
        (evolve(ROW, results=((4, NONE), (3, NONE))), "out of its window"),
        (evolve(ROW, results=tuple((n, NONE) for n in range(3, 8))), "many results"),
        (evolve(ROW, results=((3, encode(bytes(1022), bytes_max=1025)),)), "length"),
        (evolve(ROW, results=((3, b""),)), "cannot be decoded"),
        (evolve(ROW, results=((3, NONE * 2),)), "valid encoding|cannot be decoded"),
    ],
)
def test_an_inconsistent_table_is_refused(row, reason):
    """Each rule of the table is checked, so that what is restored can be worked with."""
    with pytest.raises(ValueError, match=reason):
        unpack(pack(evolve(IMAGE, rows=(row, IMAGE.rows[1]))))


def test_a_snapshot_with_too_many_sessions_is_refused():
    """The limits are part of the table."""
    rows = tuple(SessionRow(key, 100, 100, 1, ()) for key in range(1, 5))
    with pytest.raises(ValueError, match="many sessions"):
        unpack(pack(SessionTable(LIMITS, 100, rows)))


@given(st.integers(18, len(pack(IMAGE)) - 1), st.integers(1, 255))
def test_a_changed_byte_gives_another_valid_table_or_an_error(position, change):
    """No other error is raised, and no table has two encodings."""
    data = bytearray(pack(IMAGE))
    data[position] ^= change
    try:
        image, rest = unpack(bytes(data))
    except ValueError:
        return
    assert bytes(data) == pack(image) + rest

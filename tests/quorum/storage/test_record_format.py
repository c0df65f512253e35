"""quorum.storage._record_format: records, and how to tell torn from damaged."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorum.storage._record_format import (
    FRAME_SIZE,
    HEADER_SIZE,
    RECORD_BYTES_MAX,
    SECTOR,
    ChainEnd,
    Tail,
    classify_tail,
    pack_record,
    read_record,
)

ZEROS = bytes(2000)


def chain(*bodies: bytes) -> tuple[bytes, ChainEnd, list[int]]:
    """Records with these bodies, where the chain is then, and where each record begins."""
    data, chain_end, starts = b"", ChainEnd(), []
    for body in bodies:
        starts.append(len(data))
        record, chain_end = pack_record([body], chain_end, file_size=0)
        data += record
    return data, chain_end, starts


@given(st.binary(max_size=50), st.integers(0, 2**63), st.integers(0, 2**32 - 1))
def test_a_record_round_trips(body: bytes, sequence: int, checksum: int) -> None:
    """A record comes back with its body and its place in the chain."""
    data, chain_end = pack_record([body], ChainEnd(sequence, checksum), file_size=77)
    record = read_record(b"before" + data + b"behind", 6)

    assert record is not None
    assert (record.start, record.stop) == (6, 6 + FRAME_SIZE + len(body))
    assert (bytes(record.body), record.chain_end, record.file_size) == (body, chain_end, 77)
    assert record.continues(ChainEnd(sequence, checksum))


@given(st.binary(max_size=200), st.integers(0, 10))
def test_arbitrary_bytes_are_no_record(data: bytes, start: int) -> None:
    """Random bytes are not mistaken for a record, and `classify_tail` does not fail on them."""
    assert read_record(data, start) is None
    assert classify_tail(data, min(start, len(data)), ChainEnd()) in Tail


def test_a_record_from_another_checksum_chain_is_not_a_continuation() -> None:
    """A whole record that follows something else is recognized by its chain_end."""
    record, _ = pack_record([b"body"], ChainEnd(4, 123), file_size=0)
    found = read_record(record, 0)

    assert found is not None
    assert not found.continues(ChainEnd(4, 124))
    assert not found.continues(ChainEnd(3, 123))


def test_trailing_zeros_are_a_clean_end_of_the_journal() -> None:
    """Unused preallocated space, or no space at all, is the end."""
    data, chain_end, _ = chain(b"one", b"two")

    assert classify_tail(data, len(data), chain_end) is Tail.CLEAN
    assert classify_tail(data + ZEROS, len(data), chain_end) is Tail.CLEAN


@pytest.mark.parametrize("size", [5, 300, 1500])
def test_a_write_cut_at_any_byte_is_torn(size: int) -> None:
    """Wherever a crash cuts the last write, in zeros or at the file's end, it shows as torn."""
    data, chain_end, _ = chain(b"acknowledged")
    record, _ = pack_record([b"\x55" * size], chain_end, file_size=0)
    for cut in range(1, len(record)):
        for behind in (b"", bytes(len(record) - cut), ZEROS):
            assert classify_tail(data + record[:cut] + behind, len(data), chain_end) is Tail.TORN, (
                cut
            )


@pytest.mark.parametrize("lead", [0, 100, 480, 505])
def test_a_write_without_any_one_sector_is_torn(lead: int) -> None:
    """Sectors reach the disk in any order; a record that lacks one shows as torn."""
    chain_end = ChainEnd()
    record, _ = pack_record([b"\x55" * 1700], chain_end, file_size=0)
    data = b"\xaa" * lead + record
    for low in range(0, len(data), SECTOR):
        lost = bytearray(data)
        lost[max(lead, low) : low + SECTOR] = bytes(len(lost[max(lead, low) : low + SECTOR]))

        assert classify_tail(bytes(lost) + ZEROS, lead, chain_end) is Tail.TORN, low


def test_every_flipped_bit_of_the_last_record_is_corruption() -> None:
    """A flipped bit does not make an acknowledged record look torn."""
    data, chain_end, _ = chain(b"first")
    record, _ = pack_record([b"last, but acknowledged"], chain_end, file_size=0)
    for bit in range(8 * len(record)):
        flipped = bytearray(record)
        flipped[bit // 8] ^= 1 << bit % 8

        assert classify_tail(data + bytes(flipped) + ZEROS, len(data), chain_end) is Tail.DAMAGED, (
            bit
        )


def test_every_flipped_bit_before_the_last_record_is_corruption() -> None:
    """A record of the chain further on proves that what is before it was acknowledged."""
    data, _, starts = chain(b"first", bytes(1000), b"third")
    start, chain_end = (
        starts[1],
        ChainEnd(1, int.from_bytes(data[starts[1] - 5 : starts[1] - 1], "little")),
    )
    for bit in range(8 * start, 8 * starts[2]):
        flipped = bytearray(data)
        flipped[bit // 8] ^= 1 << bit % 8

        assert classify_tail(bytes(flipped) + ZEROS, start, chain_end) is Tail.DAMAGED, bit


@pytest.mark.parametrize("length", [1, 4, HEADER_SIZE])
def test_every_zeroed_stretch_before_the_last_record_is_corruption(length: int) -> None:
    """Zeros in a record do not make it look torn when the chain continues behind it."""
    data, _, starts = chain(b"first", b"\x55" * 300, b"third")
    start, chain_end = (
        starts[1],
        ChainEnd(1, int.from_bytes(data[starts[1] - 5 : starts[1] - 1], "little")),
    )
    for place in range(start, starts[2] - length + 1):
        zeroed = bytearray(data)
        zeroed[place : place + length] = bytes(length)
        if bytes(zeroed) != data:
            assert classify_tail(bytes(zeroed) + ZEROS, start, chain_end) is Tail.DAMAGED, place


def test_a_record_of_another_checksum_chain_is_corruption() -> None:
    """A whole record that does not continue the chain is not dropped as torn."""
    data, chain_end, _ = chain(b"one")
    stray, _ = pack_record(
        [b"stray"], ChainEnd(chain_end.sequence, chain_end.checksum ^ 1), file_size=0
    )

    assert classify_tail(data + stray, len(data), chain_end) is Tail.DAMAGED


def test_the_size_of_a_record_body_is_limited() -> None:
    """A length beyond the limit is not believed, and not written."""

    class Huge(bytes):
        def __len__(self) -> int:
            return RECORD_BYTES_MAX + 1

    with pytest.raises(ValueError, match="limit"):
        pack_record([Huge()], ChainEnd(), file_size=0)
    assert HEADER_SIZE < FRAME_SIZE

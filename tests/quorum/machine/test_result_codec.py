"""Tests of quorum._machine.result_codec: plain values as bytes, and back, exactly."""

from __future__ import annotations

import enum
import struct
from typing import NamedTuple

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorum._machine.result_codec import DEPTH_MAX, decode, encode
from quorum.lowlevel import Failed, WithoutResult

KEYS = st.none() | st.booleans() | st.integers() | st.text() | st.binary()
SAYINGS = st.builds(Failed, st.text()) | st.builds(WithoutResult, st.text())
SCALARS = KEYS | st.floats(allow_nan=False) | SAYINGS
VALUES = st.recursive(
    SCALARS,
    lambda inner: (
        st.lists(inner, max_size=4)
        | st.lists(inner, max_size=4).map(tuple)
        | st.dictionaries(KEYS | st.tuples(KEYS), inner, max_size=4)
    ),
    max_leaves=12,
)


class Colour(enum.IntEnum):
    """An int that is not plain."""

    RED = 1


class Point(NamedTuple):
    """A tuple that is not plain."""

    x: int


def exactly(value):
    """The value with its types, and its dicts with their order."""
    if isinstance(value, dict):
        return "dict", [(exactly(key), exactly(item)) for key, item in value.items()]
    if isinstance(value, (list, tuple)):
        return type(value).__name__, [exactly(item) for item in value]
    return type(value).__name__, repr(value)


@given(VALUES)
def test_values_round_trip(value):
    """Values, types and order survive at every level."""
    data = encode(value, bytes_max=1 << 20)
    assert exactly(value) == exactly(decode(data))
    assert data == encode(decode(data), bytes_max=1 << 20)


@given(VALUES, st.data())
def test_a_truncated_encoding_is_refused(value, data):
    """No encoding is the beginning of another one."""
    encoded = encode(value, bytes_max=1 << 20)
    cut = data.draw(st.integers(0, len(encoded) - 1))
    with pytest.raises(ValueError):
        decode(encoded[:cut])
    with pytest.raises(ValueError):
        decode(encoded + b"\0")


@given(
    st.binary(max_size=40)
    | st.lists(st.sampled_from(b"\xd8:;<\x81\x82\xa1\xc2\xf6@Aa\0\1")).map(bytes)
)
def test_arbitrary_bytes_are_a_canonical_encoding_or_refused(data):
    """Decoding raises only ValueError, and every value has exactly one encoding."""
    try:
        value = decode(data)
    except ValueError:
        return
    assert data == encode(value, bytes_max=1 << 20)


@pytest.mark.parametrize(
    ("value", "name"),
    [
        (Colour.RED, "Colour"),
        (Point(1), "Point"),
        ({1, 2}, "set"),
        (bytearray(b"x"), "bytearray"),
        ([1, {"a": object()}], "object"),
        (2j, "complex"),
        (Failed(7), "Failed"),  # type: ignore[arg-type]
    ],
    ids=lambda value: str(value)[:12],
)
def test_other_types_are_refused_by_name(value, name):
    """A subclass would be decoded as its base class, and other types have no encoding."""
    with pytest.raises(ValueError, match=f"a {name} is not a plain value"):
        encode(value, bytes_max=1 << 20)


def test_text_that_is_not_unicode_is_refused():
    """Half a surrogate pair has no UTF-8."""
    with pytest.raises(ValueError, match="not valid Unicode"):
        encode("\ud800", bytes_max=100)


def test_the_encoded_size_limit_is_enforced():
    """The limit is exact, for a long value and for many short ones."""
    assert 2 + 98 == len(encode(b"x" * 98, bytes_max=100))
    for value in (b"x" * 99, [None] * 99, [[None] * 48] * 2, 1 << 800):
        with pytest.raises(ValueError, match="more than 100 bytes"):
            encode(value, bytes_max=100)


def nested(depth):
    """A list in a list in a list."""
    value: list[object] = []
    for _ in range(depth - 1):
        value = [value]
    return value


def test_containers_nest_to_a_limit():
    """Encoder and decoder have the same limit, which also stops cycles."""
    deepest = nested(DEPTH_MAX)
    assert deepest == decode(encode(deepest, bytes_max=1000))
    with pytest.raises(ValueError, match="containers within each other"):
        encode([deepest], bytes_max=1000)
    with pytest.raises(ValueError, match="containers within each other"):
        decode(b"\x81" * DEPTH_MAX + b"\x80")
    cycle: list[object] = []
    cycle.append(cycle)
    with pytest.raises(ValueError, match="containers within each other"):
        encode(cycle, bytes_max=1000)


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"", "cannot be decoded"),
        (b"\xc1\0", "cannot be decoded"),  # a date
        (b"\x18\1", "one valid encoding"),  # 1 in two bytes
        (b"\x82\0", "cannot be decoded"),  # a list that ends early
        (b"\x61\xff", "cannot be decoded"),  # not UTF-8
        (b"\xa2\0\1\0\2", "one valid encoding"),  # a key twice
        (b"\xd8\x3a\x81\1", "not a plain value"),  # a failure whose reason is a number
    ],
)
def test_invalid_encodings_are_refused(data, reason):
    """Each error gives its reason."""
    with pytest.raises(ValueError, match=reason):
        decode(data)


def test_a_float_keeps_its_bits():
    """This includes the sign of zero and NaN."""
    for bits in (0x8000000000000000, 0x7FF8000000000000, 0xFFF0000000000000):
        (value,) = struct.unpack("<d", bits.to_bytes(8, "little"))
        back = decode(encode(value, bytes_max=9))
        assert bits == int.from_bytes(struct.pack("<d", back), "little")

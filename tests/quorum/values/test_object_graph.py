"""The size of a value chooses its encoding, so all releases must count alike."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from decimal import Decimal
from enum import StrEnum
from types import MappingProxyType

import pytest

from quorum._values.object_graph import has_more_values


class Text(StrEnum):
    """A string of another class."""

    LONG = "x" * 2048


@dataclass
class Box:
    """A record with one field."""

    items: list[int]


@dataclass
class Pair:
    """A record whose second field has no value."""

    first: object
    second: object = field(init=False)


@pytest.mark.parametrize(
    ("value", "count"),
    [
        (Decimal(1), 0),
        (bytes(3000), 2),
        (Text.LONG, 2),
        ([(1, 2), {3}, deque([4])], 7),
        ({"a": [1, 2]}, 5),
        (MappingProxyType({"a": 1}), 3),
        (Box([1, 2, 3]), 4),
        (Pair(Box([1])), 4),
    ],
    ids=lambda value: type(value).__name__,
)
def test_values_are_counted_exactly(value, count):
    """Each item and each field counts, and so does each KiB of a string."""
    assert has_more_values(value, count - 1)
    assert not has_more_values(value, count)


def test_the_count_ends_for_a_value_that_contains_itself():
    """It has more values than any limit."""
    value: list[object] = []
    value.append(value)

    assert has_more_values(value, 1000)

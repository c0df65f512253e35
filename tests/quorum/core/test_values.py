"""The core's class decorators make classes that behave like those of attrs."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import attrs
import pytest

from quorum.core import values


def observe(decorate) -> list[object]:
    """Return what can be seen of the objects of two equal classes."""

    def make() -> Any:
        fields = {"x": attrs.field(), "note": attrs.field(default="", eq=False, repr=False)}
        return decorate(type("Point", (), fields))

    point, other = make(), make()
    seen = [repr(point("a")), point(1) == point(1, "b"), point(1) == point(2), point(1) == other(1)]
    with suppress(TypeError):
        seen.append(len({point(1), point(1, "b"), point(2)}))
    with suppress(attrs.exceptions.FrozenInstanceError):
        point(1).x = 2
        seen.append("changed")
    return seen


@pytest.mark.parametrize(
    ("ours", "theirs"),
    [
        (values.define, attrs.define),
        (values.frozen, attrs.frozen),
        (values.value, attrs.define(unsafe_hash=True)),
    ],
)
def test_objects_are_shown_compared_hashed_and_changed_alike(ours, theirs):
    """Fields with `eq=False` or `repr=False` are left out."""
    assert observe(theirs) == observe(ours)

"""A local read returns what `deepcopy` would."""

from dataclasses import dataclass
from typing import Any

import attrs
import pytest
from pydantic import BaseModel

from quorum._replica.copies import copy_of


@dataclass(frozen=True)
class Plain:
    content: Any


@attrs.define
class Slotted:
    content: Any


class Model(BaseModel):
    content: Any


@pytest.mark.parametrize("kind", [Plain, Slotted, Model])
def test_a_copy_shares_objects_within_itself_but_not_with_the_state(kind):
    items = [1]
    original = kind(content={"a": items, "b": (items,)})
    copy = copy_of(original)
    assert copy == original
    assert copy.content["a"] is copy.content["b"][0] is not items


def test_a_result_may_contain_itself():
    """The copy has the same cycle."""
    original = Plain([])
    original.content.append(original)
    copy = copy_of(original)
    assert copy.content[0] is copy is not original


def test_a_class_decides_how_it_is_copied():
    """Its `__getstate__` may leave out what cannot be copied."""

    class Forgetful(Plain):
        def __getstate__(self):
            return {"content": None}

    assert copy_of(Forgetful(1)).content is None

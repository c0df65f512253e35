"""Values are translated between the schemas of two releases, or refused with their place."""

from __future__ import annotations

import dataclasses
from datetime import UTC, datetime
from enum import Enum, Flag
from typing import Any, Generic, Literal, TypedDict, TypeVar
from uuid import uuid4

import cbor2
import pytest
from attrs import define, field, frozen

from quorum._values.conversion import Form
from quorum._values.schema import Schema
from quorum._values.translation import Translator, Untranslatable

T = TypeVar("T")

Colour = Enum("Colour", {"RED": "red"})
NewColour = Enum("NewColour", {"RED": "red", "BLUE": "blue"})
Mode = Flag("Mode", {"READ": 1, "WRITE": 2})
NewMode = Flag("NewMode", {"READ": 1, "WRITE": 2, "RUN": 4})
NOON = datetime(2020, 1, 1, 12, tzinfo=UTC)


@frozen
class Job:
    name: str


@frozen
class NewJob:
    name: str
    priority: int = 0


@dataclasses.dataclass(kw_only=True)
class DataJob:
    tags: list[str] = dataclasses.field(default_factory=list)
    name: str


@define
class NumberedJob:
    name: str
    id: str = field(factory=lambda: uuid4().hex)


@frozen
class Pause:
    seconds: int


@frozen
class Alarm:
    name: str
    at: datetime


@define
class Tree:
    size: int
    children: list[Tree]


@define
class NewTree:
    children: list[NewTree]
    size: int
    job: NewJob = NewJob("idle")


@define
class Box(Generic[T]):
    item: T


class Row(TypedDict):
    job: Job


class NewRow(TypedDict):
    job: NewJob


def translated(new: Any, old: Any, value: Any) -> bytes:
    """Return what the new release writes for the old one, whose schema it has from the log."""
    recorded = Schema.from_plain(cbor2.loads(cbor2.dumps(Schema.of_type(old).to_plain())))
    return cbor2.dumps(Translator(Schema.of_type(new), recorded).translate(Form(new).plain(value)))


@pytest.mark.parametrize(
    ("new", "value", "old", "expected"),
    [
        (NewJob, NewJob("a"), Job, Job("a")),
        (DataJob, DataJob(name="a"), Job, Job("a")),
        (dict[str, list[NewJob]], {"k": [NewJob("a")]}, dict[str, list[Job]], {"k": [Job("a")]}),
        (tuple[datetime, NewJob], (NOON, NewJob("a")), tuple[datetime, Job], (NOON, Job("a"))),
        (set[NewJob], {NewJob("a"), NewJob("b")}, set[Job], {Job("a"), Job("b")}),
        (NewJob | None, None, Job | None, None),
        (datetime | None, NOON, datetime, NOON),
        (Box[NewJob], Box(NewJob("a")), Box[Job], Box(Job("a"))),
        (NewRow, {"job": NewJob("a")}, Row, {"job": Job("a")}),
        (NewTree, NewTree([NewTree([], 2)], 1), Tree, Tree(1, [Tree(2, [])])),
        (NewJob | Pause | Alarm, NewJob("a"), Job | Pause, Job("a")),
        (NewJob | Pause | Alarm, Pause(1), Job | Pause, Pause(1)),
        (NewColour, NewColour.RED, Colour, Colour.RED),
        (NewMode, NewMode.READ | NewMode.WRITE, Mode, Mode.READ | Mode.WRITE),
    ],
)
def test_both_releases_write_the_same_bytes_for_old_values(new, value, old, expected):
    """The new release reads them back without a loss."""
    data = translated(new, old, value)
    assert cbor2.dumps(Form(old).plain(expected)) == data
    assert value == Form(new).typed(cbor2.loads(data))


@pytest.mark.parametrize(
    ("new", "value", "old", "words"),
    [
        (list[NewJob], [NewJob("a"), NewJob("b", 5)], list[Job], r"`\[1\].priority` = 5"),
        (NewJob, NewJob("a", False), Job, "`priority` = False"),
        (NumberedJob, NumberedJob("a"), Job, "`id`"),
        (dict[str, NewColour], {"k": NewColour.BLUE}, dict[str, Colour], r"`\['k'\]` = 'blue'"),
        (dict[NewColour, int], {NewColour.BLUE: 1}, dict[Colour, int], "blue"),
        (NewMode, NewMode.READ | NewMode.RUN, Mode, "5"),
        (Literal["a", "b"], "b", Literal["a"], "'b'"),
        (int | None, None, int, "None"),
        (int | str, "a", int, "'a'"),
        (NewJob | Alarm, Alarm("a", NOON), Job, "`at`"),
        (Job | Pause, Pause(1), Job, "seconds"),
    ],
)
def test_a_value_that_the_old_release_does_not_know_is_refused(new, value, old, words):
    """The error names its place."""
    with pytest.raises(Untranslatable, match=words):
        translated(new, old, value)


def test_a_reader_of_results_skips_all_unknown_fields():
    """An old client continues working after the upgrade."""
    plain = Form(list[NewJob | Pause]).plain([NewJob("a", 5), Pause(1)])
    known = Translator(None, Schema.of_type(list[Job | Pause])).translate(plain)
    assert [Job("a"), Pause(1)] == Form(list[Job | Pause]).typed(known)

"""The ordinary field types and configurations of pydantic arrive exactly."""

import enum
import re
import typing
from collections import Counter, OrderedDict, deque
from collections.abc import Mapping, MutableMapping, MutableSequence, MutableSet, Sequence
from collections.abc import Set as AbstractSet
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from fractions import Fraction
from pathlib import Path, PurePosixPath
from types import GenericAlias
from typing import Annotated, Any, Literal, NamedTuple, NewType, NotRequired, TypeVar
from uuid import UUID

import pydantic as p
import pytest
from typing_extensions import TypeAliasType, TypedDict

from quorum._objects.replicated_object import Replicated
from quorum._values.conversion import Form
from quorum._values.schema import Schema
from quorum._values.translation import Translator
from tests.quorum.values.test_application_types import apply, call, keeper, restored

T = TypeVar("T")
UserId = NewType("UserId", int)
Tree = TypeAliasType("Tree", "dict[str, Tree] | list[Tree] | int | None")
Pair = TypeAliasType("Pair", tuple[T, T], type_params=(T,))
ID = "8f14e45f-ceea-467f-a0e6-3f5b6f3e8a11"


class Colour(enum.Enum):
    RED = "red"


class Size(enum.StrEnum):
    LARGE = "large"


class Level(enum.IntEnum):
    HIGH = 3


class Options(TypedDict):
    day: date
    note: NotRequired[str]


class Point(NamedTuple):
    x: int
    day: date


class Cat(p.BaseModel):
    kind: Literal["cat"]


class Dog(p.BaseModel):
    kind: Literal["dog"]


@p.dataclasses.dataclass
class Box:
    width: p.PositiveInt
    made: date


class Birthday(p.Secret[date]):
    pass


FIELDS = [
    (p.StrictInt | p.StrictStr, ["a", 1]),
    (p.PositiveInt | p.StrictBool | p.FiniteFloat | None, [1, True, 1.5, None]),
    (p.conlist(p.constr(min_length=1)), [["a"]]),
    (p.condecimal(gt=0) | p.conint(lt=0), ["1.50", -1]),
    (p.JsonValue, [{"a": [1, None, 2.5, {"b": True}]}, "a", None]),
    (dict[str, p.JsonValue], [{"a": [1]}]),
    (p.Json, ['{"a": [1]}']),
    (p.Json[list[date]], ['["2026-01-01"]']),
    (p.ByteSize, ["1KiB"]),
    (p.ByteSize | str, [5, "much"]),
    (p.Base64Bytes, [b"YQ=="]),
    (p.UUID4 | int, [ID, 1]),
    (p.PastDate, ["2000-01-01"]),
    (p.FutureDatetime, ["2999-01-01T00:00:00"]),
    (p.AwareDatetime | None, ["2026-01-01T00:00:00+02:00", None]),
    (p.AnyUrl, ["ftp://a.example/b"]),
    (p.HttpUrl | Path, ["https://a.example", Path("a")]),
    (p.PostgresDsn, ["postgres://u:p@a.example:1,b.example:2/db"]),
    (dict[p.HttpUrl, int], [{"https://a.example": 1}]),
    (p.IPvAnyAddress, ["10.0.0.1", "::1"]),
    (p.IPvAnyNetwork | p.IPvAnyInterface, ["10.0.0.0/8", "10.0.0.1/8"]),
    (p.SecretStr | None, ["x", None]),
    (p.SecretBytes, [b"x"]),
    (p.Secret[date], ["2026-01-01"]),
    (Birthday, ["2026-01-01"]),
    (p.DirectoryPath, ["."]),
    (PurePosixPath, ["a/b"]),
    (re.Pattern, ["a+", re.compile(b"a", re.IGNORECASE)]),
    (typing.Pattern[str], ["a+"]),
    (complex, ["1+2j"]),
    (Fraction, ["1/3"]),
    (Sequence[int], [[1], (1,)]),
    (typing.Sequence[Cat] | None, [[{"kind": "cat"}], (), None]),
    (Sequence, [[1]]),
    (MutableSequence[date], [["2026-01-01"]]),
    (Mapping[str, date], [{"a": "2026-01-01"}]),
    (MutableMapping[str, int], [{"a": 1}]),
    (AbstractSet[int], [{1}]),
    (MutableSet[int], [{1}]),
    (frozenset[Colour], [["red"]]),
    (deque[int], [[1]]),
    (OrderedDict[str, date], [{"b": "2026-01-01", "a": "2026-01-02"}]),
    (Counter[str], [{"a": 2}]),
    (tuple[int, ...], [[1, 2]]),
    (list, [[1, "a"]]),
    (dict, [{"a": {"b": 1}}]),
    (object, [1]),
    (None, [None]),
    (Any, [{"a": [1]}]),
    (Options, [{"day": "2026-01-01"}]),
    (Options | Cat, [{"day": "2026-01-01"}, {"kind": "cat"}]),
    (Point, [(1, "2026-01-01")]),
    (Box, [{"width": 1, "made": "2026-01-01"}]),
    (UserId | str, [1, "a"]),
    (Tree, [{"a": [1, {"b": None}]}]),
    (Pair[date], [("2026-01-01", "2026-01-02")]),
    (str | list[str], ["a", ["a"]]),
    (list[int] | list[str] | dict[str, int], [[1], ["a"], [], {"a": 1}]),
    (set[int] | tuple[int, int], [{1}, (1, 2)]),
    (date | datetime, [date(2026, 1, 1), "2026-01-01T12:00:00"]),
    (date | str, [date(2026, 1, 1), "2026-01-01"]),
    (datetime | float, ["2026-01-01T12:00:00Z", 1.5]),
    (time | timedelta, [time(1), timedelta(1)]),
    (Decimal | UUID | str, [Decimal(1), UUID(ID), "1"]),
    (Colour | str, [Colour.RED, "red"]),
    (Size | Level | int | str, [Size.LARGE, Level.HIGH, 3, "large"]),
    (dict[Colour | str, int], [{Colour.RED: 1, "red": 2}]),
    (Literal["auto"] | int, ["auto", 1]),
    (Literal[Colour.RED, 1], [Colour.RED, 1]),
    (Cat | dict[str, Any], [Cat(kind="cat"), {"kind": "cow"}]),
    (Cat | list[Cat], [{"kind": "cat"}, [{"kind": "cat"}]]),
    (Annotated[Cat | Dog, p.Field(discriminator="kind")], [{"kind": "dog"}]),
    (list[Annotated[Cat | Dog, p.Field(discriminator="kind")]], [[{"kind": "dog"}]]),
    (p.SerializeAsAny[Cat], [{"kind": "cat"}]),
    (p.SkipValidation[int], [1]),
    (p.RootModel[dict[str, date]], [{"a": "2026-01-01"}]),
]


def assert_arrives(model):
    machine = Replicated(keeper(type(model))())
    result = apply(machine, call(machine, model))
    for copy in (result, *machine.state.values, *restored(type(model), machine).state.values):
        assert copy == model
        assert repr(copy) == repr(model) or "tzinfo" in repr(model)  # pydantic has its own class


@pytest.mark.long
@pytest.mark.parametrize(
    ("kind", "values"), FIELDS, ids=[f"{at} {kind!s:.50}" for at, (kind, _) in enumerate(FIELDS)]
)
def test_a_field_round_trips_exactly(kind, values):
    """Arguments, results and snapshots all preserve the field."""
    request = p.create_model("Request", field=(type(None) if kind is None else kind, ...))
    for value in values:
        assert_arrives(request(field=value))


@pytest.mark.parametrize(
    "config",
    [
        {"use_enum_values": True},
        {"use_enum_values": True, "validate_default": True},
        {"frozen": True, "extra": "forbid"},
        {"extra": "allow", "validate_assignment": True},
        {"alias_generator": str.upper, "populate_by_name": True},
        {"str_to_upper": True, "revalidate_instances": "always"},
        {"defer_build": True, "from_attributes": True},
    ],
    ids=str,
)
def test_a_model_round_trips_under_each_pydantic_config(config):
    """With `use_enum_values` a field holds the value, unless it has its default."""

    class Order(p.BaseModel):
        model_config = config
        name: str
        colour: Colour
        sizes: dict[Size, list[Level | None]]
        only: Literal[Colour.RED] = Colour.RED
        level: Level = Level.HIGH

        @p.computed_field
        def title(self) -> str:
            return self.name.title()

    given = {"name": "a", "colour": "red", "sizes": {"large": [3, None]}, "only": Colour.RED}
    assert_arrives(Order.model_validate(given))


def test_a_default_round_trips_although_it_does_not_match_the_annotation():
    """Pydantic does not validate defaults, and many models rely on that."""
    request = p.create_model(
        "Request",
        name=(str, None),
        day=(date, None),
        cat=(Cat, None),
        price=(Decimal, 0),
        path=(Path, "a"),
        size=(Size, "large"),
    )
    assert_arrives(request())
    assert_arrives(request(name="a", price="1.5", path="b", size="large"))


def test_extra_values_round_trip_with_their_annotated_type():
    """Without the annotation they must be plain."""

    class Holidays(p.BaseModel, extra="allow"):
        __pydantic_extra__: dict[str, date]

    assert_arrives(Holidays.model_validate({"new year": "2026-01-01"}))


def test_a_wrapped_member_of_a_union_can_gain_a_field():
    """The older release reads it while that field has its default."""
    old = p.create_model("Job", name=(str, ...))
    new = p.create_model("Job", name=(str, ...), size=(int, 0))
    older, newer = (GenericAlias(Sequence, job) for job in (old, new))
    translator = Translator(Schema.of_type(newer), Schema.of_type(older))
    for container in (list, tuple):
        plain = translator.translate(Form(newer).plain(container([new(name="a")])))
        assert Form(older).typed(plain) == container([old(name="a")])

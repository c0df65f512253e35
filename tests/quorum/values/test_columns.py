"""Columns hold what rows hold, and the checks by columns find what those by rows find."""

from __future__ import annotations

import dataclasses
from collections import OrderedDict
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from enum import Enum
from http import HTTPMethod
from types import GenericAlias
from typing import Annotated, Any, Final, Generic, NamedTuple, NewType, TypeVar

import attrs
import cattrs
import cbor2
import pytest
from hypothesis import given
from hypothesis import strategies as st
from pydantic import BaseModel

from quorum import ConfigError, command, register_type
from quorum._objects.replicated_object import Replicated
from quorum._values.active_schema import ActiveSchema, encode_schemas
from quorum._values.column_format import plain_of
from quorum._values.columns import LEVELS_MAX, Columns
from quorum._values.conversion import Form
from quorum._values.object_graph import BLOCK, DEPTH_MAX, differ, difference
from quorum._values.shared_objects import may_have_shared, shared_paths
from quorum.errors import MachineTooOld

T = TypeVar("T")


class Colour(Enum):
    """Is stored as text."""

    RED = "red"
    BLUE = "blue"


class Name(str):
    """Equals a text, but is none."""

    __slots__ = ()


class Model(BaseModel):
    """Knows whether its field was given."""

    size: int = 0


@attrs.frozen
class Values:
    """Immutable values that are equal to others, and differ from them."""

    number: float
    count: int
    price: Decimal
    at: datetime
    name: str
    colour: Colour | None
    sizes: tuple[float, ...]
    pair: tuple[str, int]


@attrs.define
class Box(Generic[T]):
    """Has fields that `__init__` takes in another way, or not at all."""

    _items: list[T] = attrs.field(kw_only=True)
    opened: int = attrs.field(default=0, init=False)


@dataclasses.dataclass
class Job:
    """Has mutable parts, and may contain others of its class."""

    values: Values
    tags: list[str]
    by_pair: dict[tuple[str, int], Box[int]]
    model: Model
    anything: Any
    steps: list[Job]


class UrgentJob(Job):
    """Would come back as a `Job`."""


@dataclasses.dataclass
class Jobs:
    """A replicated object."""

    jobs: dict[str, Job] = dataclasses.field(default_factory=dict)

    @command
    def clear(self) -> None:
        """Remove all jobs."""
        self.jobs.clear()


def box(items: list[int], opened: int) -> Box[int]:
    made = Box(items=items)
    made.opened = opened
    return made


NOON = datetime(2026, 1, 1, 12, tzinfo=UTC)
ZONES = [UTC, *(timezone(timedelta(hours=hours), name) for hours, name in [(2, "A"), (2, "B")])]
numbers = st.sampled_from([1, 1.0, True, 0, 0.0, -0.0, False, float("nan"), 2**70])
texts = st.sampled_from(["", "a", "ä\0"])
pairs = st.tuples(texts, st.integers(0, 1))
values = st.builds(
    Values,
    numbers,
    st.sampled_from([1, True, 0, -(2**70)]),
    st.sampled_from(["1", "1.0", "1.00", "0", "-0", "1E+1", "10"]).map(Decimal),
    st.sampled_from(ZONES).map(NOON.astimezone),
    texts,
    st.sampled_from([None, *Colour]),
    st.lists(numbers, max_size=2).map(tuple),
    pairs,
)


def jobs_with(steps):
    return st.builds(
        Job,
        values,
        st.lists(texts, max_size=2),
        st.dictionaries(pairs, st.builds(box, st.lists(st.integers()), st.integers()), max_size=2),
        st.builds(Model) | st.builds(Model, size=st.integers(0, 1)),
        numbers | st.lists(numbers, max_size=2),
        steps,
    )


jobs = jobs_with(st.lists(jobs_with(st.builds(list)), max_size=1))
states = st.builds(Jobs, st.dictionaries(st.text(max_size=2), jobs, min_size=1, max_size=5))


def decoded(plain: Any) -> Any:
    return cbor2.loads(cbor2.dumps(plain))


def through(columns: Columns, value: Any) -> Any:
    return columns.unpack(decoded(columns.pack(value)))


COLUMNS = Columns(Jobs)


@pytest.mark.long
@given(states)
def test_values_round_trip_through_columns_and_share_nothing_mutable(state):
    """The copy has the same columns, so replicas do not differ by having restored a snapshot."""
    copy = through(COLUMNS, state)

    assert repr(state) == repr(copy)
    given_fields = [
        [job.model.model_fields_set for job in version.jobs.values()] for version in (state, copy)
    ]
    assert given_fields[0] == given_fields[1]
    assert [] == shared_paths(copy)
    assert not may_have_shared(copy)
    assert not differ([state], [copy], DEPTH_MAX)
    assert cbor2.dumps(COLUMNS.pack(state)) == cbor2.dumps(COLUMNS.pack(copy))


@pytest.mark.long
@given(states)
def test_columns_are_read_as_rows_without_their_type(state):
    """The translation between releases needs exactly these rows."""
    rows = plain_of(decoded(COLUMNS.pack(state)))

    assert cbor2.dumps(Form(Jobs).plain(state)) == cbor2.dumps(rows)


@pytest.mark.long
@given(states, values, st.sampled_from(list(attrs.fields_dict(Values))))
def test_columnar_and_row_comparison_find_the_same_changes(state, other, name):
    """One field of one record gets another value, which may be an equal one."""
    copy = through(COLUMNS, state)
    job = list(copy.jobs.values())[-1]
    job.values = attrs.evolve(job.values, **{name: getattr(other, name)})

    assert bool(difference(state, copy, DEPTH_MAX)) == differ([state], [copy], DEPTH_MAX)


CHANGES = {
    "a subclass of a record": lambda job: setattr(job, "__class__", UrgentJob),
    "a subclass of a text": lambda job: job.tags.append(Name("a")),
    "a subclass of a dict": lambda job: setattr(job, "by_pair", OrderedDict()),
    "a tuple for a list": lambda job: setattr(job, "tags", ()),
    "a number for a text": lambda job: job.tags.append(1),
    "an attribute that is no field": lambda job: setattr(job, "cache", {}),
}


def many_jobs() -> Jobs:
    sample = Values(1.0, 1, Decimal(1), NOON, "a", None, (), ("a", 1))
    return Jobs({str(at): Job(sample, ["a"], {}, Model(), at, []) for at in range(BLOCK + 1)})


@pytest.mark.long
@pytest.mark.parametrize("change", CHANGES)
def test_one_value_that_would_change_is_refused_among_many(change):
    """It is in the last block. If its type is supported, it is kept instead."""
    machine = Replicated(Jobs())
    machine.state = many_jobs()
    CHANGES[change](machine.state.jobs[str(BLOCK)])

    if change in ("a subclass of a record", "a tuple for a list", "a number for a text"):
        state = machine.state
        machine.restore(machine.snapshot())
        assert difference(state, machine.state, DEPTH_MAX) is None
        return
    with pytest.raises(ValueError, match=rf"jobs\['{BLOCK}'\]"):
        machine.snapshot()


@dataclasses.dataclass
class Doubled:
    """Changes its field whenever an object is made."""

    size: int

    def __post_init__(self) -> None:
        self.size *= 2


@dataclasses.dataclass
class Handwritten:
    """Does so in its own `__init__`."""

    size: int

    def __init__(self, size: int) -> None:
        self.size = 2 * size


@dataclasses.dataclass
class Assigned:
    """Does so in `__setattr__`."""

    size: int

    def __setattr__(self, name: str, value: int) -> None:
        super().__setattr__(name, 2 * value)


@dataclasses.dataclass
class Simple:
    """Only stores its field."""

    size: int


class WithProperty(Simple):
    """Changes it in a property."""

    size = property(lambda self: 2 * vars(self)["size"], lambda self, n: vars(self).update(size=n))


@attrs.frozen
class Converted:
    """Does so in a converter."""

    size: int = attrs.field(converter=lambda size: 2 * size)


@dataclasses.dataclass
class Sorted:
    """Changes a list in place."""

    sizes: list[int]

    def __post_init__(self) -> None:
        self.sizes.sort()


@pytest.mark.parametrize("kind", [Doubled, Handwritten, Assigned, Converted])
def test_a_constructor_changes_no_stored_value(kind):
    assert [kind(1)] == through(Columns(GenericAlias(list, kind)), [kind(1)])
    assert kind(1) == Form(kind).arrives(kind(1))


def test_a_constructor_changes_no_stored_list_in_place():
    """The list was stored before the class began to sort it."""
    assert [2, 1] == Form(Sorted).typed({"sizes": [2, 1]}).sizes


def test_a_class_with_custom_code_is_verified_by_decoding():
    """Checking the types of its fields would find nothing."""
    columns = Columns(list[WithProperty])

    assert [WithProperty(0)] == through(columns, [WithProperty(0)])
    with pytest.raises(ValueError, match="unchanged"):
        columns.pack([WithProperty(1)])


def test_a_simple_class_needs_no_verification_by_decoding(monkeypatch):
    """Skipping the verification accounts for most of the time that columns save."""
    monkeypatch.setattr("quorum._values.layouts.differ", None)

    assert Columns(dict[str, list[Simple]]).pack({"a": [Simple(1)]})


def test_an_object_in_two_blocks_stays_one_object():
    """The snapshot has columns, in which the name of a field appears once for each block."""
    machine = Replicated(Jobs())
    machine.state = many_jobs()
    machine.schema = ActiveSchema(encode_schemas(machine.schemas), machine.schemas)
    machine.state.jobs["0"].tags = machine.state.jobs[str(BLOCK)].tags

    machine.restore(data := machine.snapshot())

    first, second, *_, last = machine.state.jobs.values()
    assert first.tags is last.tags is not second.tags
    assert data.count(b"anything") < 10


@pytest.mark.parametrize("size", [0, BLOCK - 1, BLOCK, BLOCK + 1])
def test_containers_may_span_column_blocks(size):
    """Blocks have a fixed size, whatever the containers are to which their items belong."""
    value = [{at: [at % 3] * 2 for at in range(size)}, {}, {0: []}]

    assert value == through(Columns(list[dict[int, list[int]]]), value)


def test_a_recursive_type_falls_back_to_row_encoding():
    """The limit of nesting counts the levels of both."""
    job = many_jobs().jobs["0"]
    for _ in range(LEVELS_MAX):
        job = dataclasses.replace(job, steps=[job])
    assert job == through(Columns(Job), job)

    for _ in range(DEPTH_MAX // 2 - LEVELS_MAX):
        job = dataclasses.replace(job, steps=[job])
    with pytest.raises(ValueError, match="unchanged"):
        Columns(Job).pack(job)


@dataclasses.dataclass(frozen=True)
class Point:
    """Is converted to a dict, which cannot be a key."""

    x: int


class Edge(NamedTuple):
    """Contains such a value. Its annotation is a text here."""

    start: Point


class Road(Edge):
    """Inherits its annotations."""

    __slots__ = ()


class Route(frozenset[int]):
    """A custom type that is stored as a list."""


register_type(Route, list[int], sorted, Route)

Origin = NewType("Origin", Point)


@dataclasses.dataclass(frozen=True)
class Limits:
    """Has a field whose type cattrs takes from its default."""

    size: Final = 3


HALVES = cattrs.override(unstruct_hook=lambda n: 2 * n, struct_hook=lambda n, _: n // 2)
Scaled = dataclasses.make_dataclass("Scaled", [("size", Annotated[int, HALVES])], frozen=True)


@dataclasses.dataclass(eq=False)
class Worker:
    """Equals only itself."""

    name: str


@dataclasses.dataclass(frozen=True)
class Crate(Generic[T]):
    """Needs a type argument."""

    item: T


U = TypeVar("U")


@dataclasses.dataclass(frozen=True)
class Renamed(Crate[U]):
    """Has another name for the type variable of its base."""


@dataclasses.dataclass(frozen=True)
class Reused(Crate[tuple[Point, ...]], Generic[T]):
    """Gives the type variable of a base another meaning."""

    label: T


@dataclasses.dataclass(frozen=True)
class Constants:
    """Has the types of its defaults."""

    method: Final = HTTPMethod.GET  # type: ignore[misc]
    sizes: Final = (1, 2)  # type: ignore[misc]


Last: Any = dataclasses.make_dataclass("Final", [("score", int)], frozen=True)
Match: Any = dataclasses.make_dataclass("Match", [("result", None | Last, None)], frozen=True)
"""The text of its annotation ends like that of a bare `Final`."""


@dataclasses.dataclass(frozen=True)
class Derived:
    """Computes a field, although it is frozen."""

    x: int
    point: Point = dataclasses.field(init=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "point", Point(self.x))


def two_releases(key: Any, keys: list[Any]) -> list[Replicated[Any]]:
    """Return a machine with a dict of these keys, and an empty one that has a further field."""
    fields: list[Any] = [("by_key", GenericAlias(dict, (key, int)))]
    old, new = (
        Replicated(
            dataclasses.make_dataclass("Keys", declared, namespace={"clear": Jobs.clear})({})
        )
        for declared in (fields, [*fields, ("added", int, 0)])
    )
    old.schema = ActiveSchema(encode_schemas(old.schemas), old.schemas)
    old.state.by_key = dict.fromkeys(keys, 1)
    return [old, new]


@pytest.mark.parametrize(
    ("kind", "key"),
    [
        (tuple[str, ...], ("a", "b")),
        (Edge, Edge(Point(1))),
        (Road, Road(Point(1))),
        (Route, Route({1})),
        (Origin, Point(1)),
        (Limits, Limits()),
        (Constants, Constants()),
        (Match, Match(Last(1))),
        (Renamed[Point], Renamed(Point(1))),
        (Reused[int], Reused((Point(1),), 2)),
        (Derived, Derived(1)),
        (Scaled, Scaled(4)),
    ],
)
def test_columnar_data_survives_an_upgrade(kind, key):
    """A snapshot is verified as columns, but digests and other releases use rows."""
    old, new = two_releases(kind, [key])

    new.restore(old.snapshot())
    old.restore(new.snapshot())

    assert {key: 1} == new.state.by_key == old.state.by_key
    assert old.state_digest() == new.state_digest()


@pytest.mark.parametrize("kind", [Crate[Crate], Crate | None])  # type: ignore[type-arg]
def test_a_generic_class_without_its_arguments_is_refused_at_the_start(kind):
    """Otherwise a snapshot would fail, or only the upgrade that reads it as rows."""
    with pytest.raises(ConfigError, match="not a supported type"):
        two_releases(kind, [])


def test_a_named_tuple_whose_items_have_changed_places_is_refused():
    """They are stored by position, so their values would be swapped. They may be renamed."""

    class Place(NamedTuple):
        x: int
        y: int

    class Renamed(NamedTuple):
        x: int
        height: int

    class Swapped(NamedTuple):
        y: int
        x: int

    snapshot = two_releases(Place, [Place(1, 2)])[0].snapshot()

    two_releases(Renamed, [])[1].restore(snapshot)
    with pytest.raises(MachineTooOld, match=r"= \.\.\., which this release would lose"):
        two_releases(Swapped, [])[1].restore(snapshot)


def test_a_class_that_needs_more_than_its_fields_is_refused_at_the_start():
    """Otherwise all snapshots would fail once the state has such a value."""
    fields = [("name", str), ("password", dataclasses.InitVar[str])]
    kind = dataclasses.make_dataclass("Login", fields)
    with pytest.raises(ConfigError, match="InitVar `password`"):
        two_releases(kind, [])


def test_keys_that_would_collide_in_an_upgrade_are_refused():
    """No item is dropped. A release that only adds a field reads no rows, and so keeps both."""
    old, new = two_releases(Worker, [Worker("a"), Worker("a")])
    new.restore(old.snapshot())
    assert len(new.state.by_key) == 2

    wider = dataclasses.make_dataclass("Worker", [("name", str | None)], eq=False)
    _, new = two_releases(wider, [])
    with pytest.raises(MachineTooOld, match="two keys"):
        new.restore(old.snapshot())


def test_a_reader_with_other_classes_falls_back_to_row_decoding():
    """What is shared in an immutable type must not be shared in a mutable one."""
    column = Columns(tuple[tuple[int, ...], ...]).pack(((1,), (1,)))
    records = Columns(list[Box[int]]).pack([box([1], 2)])

    first, second = Columns(list[Any]).unpack(decoded(column))
    assert [1] == first == second
    assert first is not second
    rows = Columns(list[Mapping[str, Any]]).unpack(decoded(records))
    assert [{"_items": [1], "opened": 2}] == rows


@pytest.mark.parametrize(
    "column",
    [
        ["lists", ["rows", [3]], [["rows", [1, 2]]]],
        ["lists", ["rows", [1]], [["rows", [1, 2]]]],
        ["lists", ["rows", [3]], []],
        ["lists", ["rows", [0]], [["rows", [1]]]],
        ["lists", ["rows", [2**40]], [["repeated", [1], b""]]],
        ["lists", ["rows", []], []],
        ["unknown"],
    ],
)
def test_a_damaged_column_is_refused(column):
    """No value is dropped or made up."""
    with pytest.raises(ValueError, match="column"):
        Columns(list[int]).unpack(column)


def test_a_record_in_the_field_of_a_generic_base_can_gain_a_field():
    """Otherwise the releases would seem to differ, and the older one could not read a snapshot."""

    def release(*added: Any) -> Replicated[Any]:
        job = dataclasses.make_dataclass("Job", [("number", int), *added])
        crate: Any = Crate
        kind = dataclasses.make_dataclass(
            "Jobs", [], bases=(crate[job],), frozen=True, namespace={"clear": Jobs.clear}
        )
        return Replicated(kind(job(1)))

    old, new = release(), release(("added", int, 0))
    for machine in old, new:
        machine.schema = ActiveSchema(encode_schemas(old.schemas), machine.schemas)
    assert old.state_digest() == new.state_digest()
    old.restore(new.snapshot())
    assert old.state.item.number == 1

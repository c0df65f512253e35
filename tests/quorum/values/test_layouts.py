"""The fast path and the checked one agree, for any type, and also for values of other types."""

import dataclasses
from collections import defaultdict, deque
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum, Flag, IntEnum, StrEnum
from fractions import Fraction
from functools import cached_property
from ipaddress import IPv4Address, IPv6Address
from pathlib import PurePosixPath
from types import GenericAlias, MappingProxyType, NoneType
from typing import Any, Literal, NamedTuple, NewType, Union
from uuid import UUID

import attrs
import cbor2
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from pydantic import BaseModel, create_model
from typing_extensions import TypedDict

from quorum import command, register_type
from quorum._objects.commands import CommandMethod
from quorum._values.active_schema import ActiveSchema, encode_schemas
from quorum._values.column_digest import digest_of
from quorum._values.column_format import column_of, plain_of
from quorum._values.columns import ATOMS, Columns
from quorum._values.conversion import Form
from quorum._values.layouts import NeedsRoundTrip
from quorum._values.object_graph import BLOCK, DEPTH_MAX, difference
from quorum._values.pydantic_models import values_only
from quorum._values.schema import Schema
from quorum._values.shared_objects import shared_paths
from quorum._values.tuples import dumps_with_tuples
from quorum.lowlevel import Replicated

Status = StrEnum("Status", ["OPEN", "PAID"])
Level = IntEnum("Level", ["LOW", "HIGH"])
Shape = Enum("Shape", {"DOT": "dot", "PAIR": (1, 2)})
Right = Flag("Right", ["READ", "WRITE"])
UserId = NewType("UserId", int)


class Point(NamedTuple):
    x: int


class Options(TypedDict):
    size: int


NOON = datetime(2026, 1, 1, 12, tzinfo=UTC)
ZONES = [None, UTC, timezone(timedelta(0), "Z"), timezone(timedelta(hours=2), "A")]
TEXTS = st.sampled_from(["", "a", "ä\n", "\ud800", "~defaultdict", "~date"])
KEYS: dict[Any, st.SearchStrategy[Any]] = {
    bool: st.booleans(),
    int: st.integers(),
    bytes: st.binary(max_size=2),
    str: TEXTS,
    date: st.dates(),
    timedelta: st.timedeltas(),
    UUID: st.uuids(),
    IPv4Address: st.ip_addresses(v=4),
    UserId: st.integers(),
    Status: st.sampled_from(Status),
    Level: st.sampled_from(Level),
    Literal["a", "b"]: st.sampled_from(["a", "b"]),
}
LEAVES = KEYS | {
    NoneType: st.none(),
    float: st.floats() | st.integers(),
    Decimal: st.decimals() | st.sampled_from(["-0", "1E+3", "1." + "1" * 50]).map(Decimal),
    datetime: st.datetimes(timezones=st.sampled_from(ZONES))
    | st.timedeltas(timedelta(-30_000), timedelta(90_000)).map(NOON.__add__),
    time: st.times(),
    Fraction: st.fractions(),
    complex: st.just(1j),
    bytearray: st.builds(bytearray),
    PurePosixPath: st.builds(PurePosixPath),
    IPv6Address: st.ip_addresses(v=6),
    Shape: st.sampled_from(Shape),
    Right: st.integers(0, 3).map(Right),
    Literal["a", 1]: st.sampled_from(["a", 1, True]),
    Point: st.builds(Point),
    Options: st.fixed_dictionaries({"size": st.integers()}),
    Any: st.floats() | st.lists(TEXTS, max_size=2) | st.dictionaries(TEXTS, TEXTS, max_size=2),
}
MISTYPED_VALUES = st.sampled_from(
    [None, True, 1, 0.5, "open", Status.OPEN, NOON, Decimal(1), (1,), []]
)
"""Values that Python lets a command store under any annotation. The list is always the same one."""


def mostly(values):
    return st.integers(0, 15).flatmap(lambda dice: MISTYPED_VALUES if dice == 7 else values)


def containers(key, kind, values):
    items = st.lists(values, max_size=3)
    pairs = st.dictionaries(KEYS[key], values, max_size=3)
    return [
        (GenericAlias(list, kind), items),
        (GenericAlias(tuple, (kind, ...)), items.map(tuple)),
        (GenericAlias(tuple, (key, kind)), st.tuples(KEYS[key], values)),
        (GenericAlias(Sequence, kind), items | items.map(tuple)),
        (GenericAlias(deque, kind), items.map(deque)),
        (GenericAlias(dict, (key, kind)), pairs),
        (GenericAlias(Mapping, (key, kind)), pairs | pairs.map(MappingProxyType)),
        (GenericAlias(dict, (key, int)), st.builds(defaultdict, st.just(int))),
        (GenericAlias(set, key), st.sets(KEYS[key], max_size=3)),
        (GenericAlias(frozenset, key), st.frozensets(KEYS[key], max_size=3)),
    ]


def record(style, name, kind, values):
    """Return a class whose second field has a default, and the strategy for its objects."""
    made: Any
    if style == "model":
        config: Any = {"arbitrary_types_allowed": True}
        made = create_model(name, __config__=config, one=(kind, ...), size=(int, 0))
    elif style == "dataclass":
        made = dataclasses.make_dataclass(name, [("one", kind), ("size", int, 0)])
    else:
        size = attrs.field(type=int, default=0, converter=abs)
        made = attrs.make_class(name, {"one": attrs.field(type=kind), "size": size}, frozen=True)
    fields = st.fixed_dictionaries({"one": values}, optional={"size": st.integers(0, 1)})
    return made, fields.map(lambda it: getattr(made, "model_construct", made)(**it))


@st.composite
def types(draw, depth=3, name="Row"):
    """Return an annotation, and the strategy for its values."""
    styles = ["leaf", "container", "container", "optional", "union", "dataclass", "attrs", "model"]
    style = draw(st.sampled_from(styles)) if depth else "leaf"
    if style == "leaf":
        kind = draw(st.sampled_from(list(LEAVES)))
        return kind, mostly(LEAVES[kind])
    kind, values = draw(types(depth - 1, name + "A"))
    if style == "container":
        key = draw(st.sampled_from(list(KEYS)))
        kind, values = draw(st.sampled_from(containers(key, kind, values)))
    elif style in ("optional", "union"):
        other = draw(types(depth - 1, name + "B")) if style == "union" else (None, st.none())
        kind, values = Union[kind, other[0]], values | other[1]  # noqa: UP007 - `Any` has no `|`
    else:
        kind, values = record(style, name, kind, values)
    return kind, mostly(values)


def decoded(plain):
    return cbor2.loads(cbor2.dumps(plain))


def unless_refused(function):
    try:
        return function()
    except Exception:  # noqa: BLE001 - the hooks of another type may raise anything
        return None


def check_both_paths(kind, value):
    form, columns, schema = Form(kind), Columns(kind), Schema.of_type(kind)
    arrives = unless_refused(lambda: not difference(value, form.arrives(value), DEPTH_MAX))
    seen: list[int] = []
    with suppress(NeedsRoundTrip):
        row = columns.row(value, seen)
        assert arrives
        assert cbor2.dumps(row) == dumps_with_tuples(form.plain(value))
        assert (len(set(seen)) < len(seen)) == bool(shared_paths(value))
    column = unless_refused(lambda: decoded(columns.pack(value)))
    if column is not None:
        assert difference(value, columns.unpack(column), DEPTH_MAX) is None
    if arrives:
        assert cbor2.dumps(plain_of(column)) == cbor2.dumps(form.plain(value))
        with values_only():
            digest = digest_of(column_of(form.plain(value)), schema)
            for variant in (value, columns.unpack(column)):
                assert digest == digest_of(columns.pack(variant, verify=False), schema)
            assert digest == digest_of(columns.pack(value), schema)


def test_each_class_with_a_layout_has_a_test_strategy():
    """A class cannot get a layout without a strategy for its values."""
    assert ATOMS.keys() <= LEAVES.keys()


@pytest.mark.long
@pytest.mark.parametrize("kind", LEAVES, ids=str)
@settings(max_examples=30)
@given(data=st.data())
def test_fast_and_generic_encoding_agree_for_scalars(kind, data):
    """Values on the fast path round-trip, and columns have the same values and digest as rows."""
    values = data.draw(st.lists(mostly(LEAVES[kind]), min_size=1, max_size=3))
    check_both_paths(GenericAlias(list, kind), values)


@pytest.mark.long
@settings(max_examples=300, suppress_health_check=list(HealthCheck))
@given(st.data())
def test_fast_and_generic_encoding_agree_for_any_type(data):
    """Containers, unions and records are nested up to three levels deep."""
    kind, values = data.draw(types())
    check_both_paths(GenericAlias(list, kind), data.draw(st.lists(values, min_size=1, max_size=3)))


def test_an_ancient_time_keeps_the_name_of_its_zone():
    """Otherwise a restarted server would have another digest."""
    check_both_paths(datetime, datetime(26, 1, 1, tzinfo=timezone(timedelta(0), "Z")))


def test_a_record_inherits_the_conversion_of_a_registered_base():
    """The decoder would not understand a row with its fields."""
    base = type("Figure", (), {})
    square = dataclasses.make_dataclass("Square", [("side", int)], bases=(base,))
    register_type(base, int, lambda it: vars(it)["side"], square)
    assert method_of(square).plain_arguments([[square(2)]], {}) == {"values": [2]}


# Everyday records take the fast path.


@dataclasses.dataclass
class Order:
    status: Status
    total: Decimal
    placed: datetime
    tags: list[str]
    note: str | None = None

    @cached_property
    def first_tag(self):
        return self.tags[0]


class OrderModel(BaseModel):
    status: Status
    total: Decimal
    placed: datetime
    tags: list[str]
    note: str | None = None


@attrs.frozen
class Service:
    """Is written like the rows of a registry."""

    name: str = attrs.field(validator=attrs.validators.min_len(1))
    tags: tuple[str, ...] = attrs.field(converter=lambda tags: tuple(sorted(tags)))
    meta: Mapping[str, str] = attrs.field(converter=lambda it: MappingProxyType(dict(it)))
    check: UUID | Level | None = None


def order(kind: Any = Order, **more):
    return kind(status=Status.PAID, total=Decimal("1.50"), placed=NOON, tags=["a"], **more)


def method_of(kind):
    def echo(_self, values): ...

    echo.__annotations__ = dict.fromkeys(("values", "return"), GenericAlias(list, kind))
    return CommandMethod(echo, "echo")


class Base:
    @command
    def nothing(self) -> None: ...


def machine_of(kind):
    fields = [("rows", GenericAlias(list, kind))]
    return Replicated(dataclasses.make_dataclass("Rows", fields, bases=(Base,))([]))


@pytest.mark.parametrize("count", [1, 200])
@pytest.mark.parametrize(
    "make",
    [order, lambda: order(OrderModel), lambda: Service("a", ("b",), {"c": "d"}, Level.LOW)],
    ids=["dataclass", "model", "frozen"],
)
def test_common_records_skip_the_round_trip_check(make, count, monkeypatch):
    values = [make() for _ in range(count)]
    method, machine = method_of(type(values[0])), machine_of(type(values[0]))

    def copies():
        machine.state.rows = values
        assert machine.digest_with_trial() == b"\1" + machine.state_digest()
        machine.restore(machine.snapshot())
        return [
            machine.state.rows,
            method.arguments(decoded(method.plain_arguments([values], {})))["values"],
            method.decode_result(method.encode_result(values)),
            method.client_result(method.encode_query_answer(values)),
        ]

    copies()  # the members of an enum are compared once
    for name in (
        "_values.layouts.differ",
        "_objects.commands.differ",
        "_objects.commands.difference",
    ):
        monkeypatch.setattr(f"quorum.{name}", lambda *_: pytest.fail("it was compared"))
    assert difference([values] * 4, copies(), DEPTH_MAX) is None


def test_a_cached_property_keeps_a_state_on_the_fast_path(monkeypatch):
    """It is computed again after a restore, as the indexes of a table are."""
    columns, placed = Columns(Order), order()
    assert placed.first_tag == "a"
    monkeypatch.setattr("quorum._values.layouts.differ", None)
    assert placed == columns.unpack(decoded(columns.pack(placed)))


def test_an_argument_with_an_attribute_that_is_not_a_field_is_refused():
    """Its field types alone would qualify it for the fast path."""
    placed = order()
    placed.discount = 5
    with pytest.raises(TypeError, match="discount` would be lost"):
        method_of(Order).plain_arguments([[placed]], {})


def test_a_frozen_row_keeps_what_its_class_would_now_refuse_or_change():
    """A converter still chooses the class of an equal value."""
    row = Form(Service).typed({"name": "", "tags": ["b", "a"], "meta": {}, "check": None})
    assert (row.name, row.tags, type(row.meta)) == ("", ("b", "a"), MappingProxyType)


# Other releases.


def with_priority(kind):
    if kind is OrderModel:
        return create_model("Order", __base__=OrderModel, priority=(int, 0))
    return dataclasses.make_dataclass("Order", [("priority", int, 0)], bases=(Order,))


@pytest.mark.parametrize("kind", [Order, OrderModel])
def test_a_release_that_adds_a_field_keeps_the_columns_and_the_digest(kind):
    """A value in the new field is saved, and changes the digest."""
    old, new = machine_of(kind | None), machine_of(with_priority(kind) | None)
    old.schema = ActiveSchema(encode_schemas(old.schemas), old.schemas)
    old.state.rows = [None, order(kind, note=None), *(order(kind) for _ in range(BLOCK))]
    new.restore(old.snapshot())
    assert old.snapshot() == new.snapshot()
    assert old.state_digest() == new.state_digest()

    new.state.rows[-1].priority = 1
    new.restore(new.snapshot())
    assert new.state.rows[-1].priority == 1
    assert old.state_digest() != new.state_digest()

    new.state.rows[-1].priority = 0
    new.state.rows[-1].total = Decimal("1.5")
    assert old.state_digest() != new.state_digest()


def test_a_client_of_another_release_reads_an_answer_in_columns():
    """It ignores a new field, and refuses another type."""
    newer = with_priority(Order)
    answer = method_of(newer).encode_query_answer([order(newer, priority=1)] * 200)
    assert answer.count(b"total") == 1
    assert method_of(Order).client_result(answer) == [order()] * 200
    with pytest.raises(TypeError, match="use the same class as the servers"):
        method_of(str).client_result(method_of(int).encode_query_answer([1] * 1000))

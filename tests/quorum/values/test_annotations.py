"""Every annotation works the same in all processes, or is refused at startup with advice."""

# mypy: disable-error-code="valid-type, name-defined, misc"
# No `from __future__ import annotations`: it would hide the forward references.

import builtins
import re
import sys
from collections import ChainMap, Counter, OrderedDict, UserDict, defaultdict, deque
from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from operator import neg
from typing import Annotated, Any, Generic, Literal, NamedTuple, Optional, TypedDict, TypeVar

import pytest
from attrs import Factory, define
from sortedcontainers import SortedDict

import quorum
from quorum import Form, command, register_type
from quorum.batteries import Table
from quorum.errors import ConfigError
from quorum.lowlevel import Replicated
from quorum.testing import open_cluster

T = TypeVar("T")

frozendict: Any = getattr(builtins, "frozendict", None)
needs_frozendict = pytest.mark.skipif(frozendict is None, reason="it is new in Python 3.15")


@dataclass
class Tree(Generic[T]):
    value: T
    children: list["Tree[T]"]
    colour: Annotated[Literal["red"], "not a name"] = "red"


@define
class Link:
    next: Optional["Link"]
    rows: Table[str, "Row"] = Factory(Table)


class Branch(NamedTuple):
    rows: list["Row"]
    branches: list["Branch"]


@dataclass(frozen=True)
class Row:
    host: str


def keeper_of(kind: Any) -> Any:
    @dataclass
    class Keeper:
        kept: list[kind] = field(default_factory=list)

        @command
        def keep(self, item: kind) -> None:
            self.kept.append(item)

    return Keeper


async def after_restart(kind: Any, *arguments: Any, query: Any = lambda it: it.kept[0]) -> Any:
    """Call the command `keep`, restart from a snapshot, and return the result of the query."""
    async with open_cluster(kind, names=["a"]) as cluster:
        await cluster.replicas["a"].do(kind.keep, *arguments)
        await cluster.servers["a"].take_snapshot()
        await cluster.stop("a")
        await cluster.start("a")
        return await cluster.replicas["a"].read(query)


def hash_ordered(base: Any) -> Any:
    """Return a new mapping or set class, since a registration cannot be undone."""

    class Hashed(base):
        def __init__(self, items=()):
            self._items: Any = dict(items) if base is Mapping else set(items)

        def __getitem__(self, key):
            return self._items[key]

        def __contains__(self, key):
            return key in self._items

        def __iter__(self):
            return iter(sorted(self._items, key=hash))

        def __len__(self):
            return len(self._items)

    return Hashed


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (Tree[Row], Tree(Row("a"), [Tree(Row("b"), [])])),
        (Link, Link(Link(None))),
        (Branch, Branch([], [Branch([Row("a")], [])])),
        (Counter[frozenset[str]], Counter([frozenset("ab")])),
        (OrderedDict[Row, int], OrderedDict({Row("a"): 1})),
    ],
)
async def test_forward_references_and_compound_keys_work(autojump_clock, kind, value):
    assert value == await after_restart(keeper_of(kind), value)


@pytest.mark.skipif(sys.version_info < (3, 14), reason="annotations are evaluated eagerly")
async def test_a_forward_reference_needs_no_quotes(autojump_clock):
    @dataclass
    class Early:
        late: list[Late]  # noqa: F821 - it is evaluated lazily

    @dataclass
    class Late:
        number: int

    assert Early([Late(1)]) == await after_restart(keeper_of(Early), Early([Late(1)]))


@pytest.mark.parametrize("kind", [UserDict, ChainMap, SortedDict])
def test_a_mapping_that_may_have_settings_is_refused(kind):
    with pytest.raises(ConfigError, match="restores its settings"):
        Replicated(keeper_of(kind[str, int])())


@pytest.mark.parametrize(
    "base", [dict, defaultdict, OrderedDict, Counter, list, tuple, set, frozenset, deque]
)
def test_a_subclass_of_a_container_is_refused(base):
    with pytest.raises(ConfigError, match=r"Own is not a supported type.*register_type"):
        Replicated(keeper_of(type("Own", (base,), {}))())


async def test_the_advised_registration_keeps_a_sort_key(autojump_clock):
    bids: Any = type("Bids", (SortedDict,), {})
    with pytest.raises(ConfigError) as refusal:
        Replicated(keeper_of(bids[int, Row])())
    (advice,) = re.findall(r"`(quorum.register_type.*?)`", str(refusal.value))
    eval(advice, {"quorum": quorum, "Bids": bids, "SETTINGS": neg})

    kept = await after_restart(keeper_of(bids[int, Row]), bids(neg, {50: Row("a")}))
    kept[90] = Row("b")
    assert [(90, Row("b")), (50, Row("a"))] == list(kept.items())


def test_an_undefined_name_is_refused():
    @dataclass
    class Orphan:
        parents: list["Missing"]  # noqa: F821 - the mistake under test

    with pytest.raises(ConfigError, match=r"Orphan .* 'Missing' is not defined: import them"):
        Replicated(keeper_of(Orphan)())


def test_an_unknown_mapping_is_refused_wherever_it_is():
    hashed = hash_ordered(Mapping)

    class InDict(TypedDict):
        prices: hashed[str, int]

    class InTuple(NamedTuple):
        prices: hashed[str, int]

    for kind in (hashed, hashed[str, int] | None, Tree[hashed], InDict, InTuple):
        with pytest.raises(ConfigError, match="Hashed is not a supported type"):
            Replicated(keeper_of(kind)())


@pytest.mark.parametrize("base", [Mapping, AbstractSet])
async def test_the_advice_for_an_unknown_collection_works(autojump_clock, base):
    hashed, rows = hash_ordered(base), {name: Row(name) for name in "abcdefgh"}
    kind = hashed[str, Row] if base is Mapping else hashed[Row]
    value = hashed(rows if base is Mapping else rows.values())
    with pytest.raises(ConfigError) as refusal:
        Replicated(keeper_of(kind)())
    (advice,) = re.findall(r"`(quorum.register_type.*?)`", str(refusal.value))
    eval(advice, {"quorum": quorum, "Hashed": hashed})  # as a user would paste it
    assert value == await after_restart(keeper_of(kind), value)
    stored = list(Form(kind).plain(value))
    assert sorted(stored, key=str) == stored


async def test_a_registration_covers_type_arguments(autojump_clock):
    @dataclass
    class Box(Generic[T]):
        item: T

    register_type(Box, list[T], lambda box: [box.item], lambda items: Box(*items))
    assert Box(Row("a")) == await after_restart(keeper_of(Box[Row]), Box(Row("a")))


@pytest.mark.long  # the environment of the quick tests has no NumPy
async def test_a_registration_covers_numpy_annotations(autojump_clock):
    np = pytest.importorskip("numpy")
    register_type(np.ndarray, list[float], np.ndarray.tolist, np.array)
    assert [1.0, 1.0] == list(
        await after_restart(keeper_of(np.typing.NDArray[np.float64]), np.ones(2))
    )


def test_a_mapping_loads_that_was_stored_before_its_registration():
    """If its items were read as a list of pairs, the key "ab" would become one item."""
    hashed = hash_ordered(Mapping)
    register_type(hashed, list[tuple[str, str]], lambda it: sorted(it.items()), hashed)
    form = Form(hashed[str, str])
    assert hashed({"ab": "c"}) == form.typed({"ab": "c"}) == form.typed([["ab", "c"]])


@needs_frozendict
async def test_a_frozendict_keeps_its_order_and_its_shared_values(autojump_clock):
    """The command makes the values share a list, because arguments arrive as copies."""

    @dataclass
    class Keeper:
        kept: list[frozendict[Row, list[int]]] = field(default_factory=list)

        @command
        def keep(self, item: frozendict[Row, list[int]]) -> None:
            self.kept.append(frozendict.fromkeys(item, item[Row("a")]))

    value = frozendict({Row("b"): [1], Row("a"): [1]})
    kept = await after_restart(Keeper, value)
    assert repr(value) == repr(kept)
    assert kept[Row("a")] is kept[Row("b")]


@needs_frozendict
async def test_a_frozendict_works_as_a_mapping(autojump_clock):
    """An argument arrives as a dict. What a command creates keeps its class."""

    @dataclass(frozen=True)
    class Host:
        tags: Mapping[str, list[Row]] = frozendict()

    @dataclass
    class Hosts:
        rows: Table[str, Host] = field(default_factory=Table)
        limits: Mapping[str, int] = frozendict()

        @command
        def keep(self, host: Host) -> None:
            self.rows.put("given", host)
            self.rows.put("made", Host(frozendict(a=[Row("a")])))

    rows = await after_restart(Hosts, Host(), query=lambda it: dict(it.rows))
    assert {"given": Host({}), "made": Host({"a": [Row("a")]})} == rows
    assert type(rows["made"].tags) is frozendict
    with pytest.raises(TypeError, match="read-only"):
        await after_restart(Hosts, Host(), query=lambda it: it.rows["made"].tags["a"].clear())

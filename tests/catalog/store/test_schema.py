"""The mistakes of a new author of a feature get errors that name them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from typing import Any
from uuid import UUID

import pytest
from attrs import evolve, field, frozen, make_class
from pydantic import BaseModel

import catalog
from catalog import Command, ConfigError, Feature, Query, Refused, Store, Table
from catalog.extend import Refusal
from catalog.store.store import ReplicatedStore
from catalog.store.write import encode
from catalog.testing import open_cluster
from tests.catalog.stores import write


@frozen
class Shard:
    name: str
    number: int = 0
    id: UUID | None = None
    price: Decimal | None = None
    made: datetime | None = None
    zones: frozenset[str] = frozenset()
    limits: Mapping[int, timedelta] = field(factory=dict)


SHARDS = Table("shards", Shard, "name")


@frozen
class Put(Command[Shard]):
    shard: Shard

    def apply(self, db: Store) -> Shard:
        return db[SHARDS].put(self.shard)


@frozen
class Count(Command[int]):
    """It forgets to count."""

    def apply(self, db: Store) -> Any:
        return db[SHARDS].put(Shard("a"))


@frozen
class Total(Query[int]):
    def run(self, db: Store) -> Any:
        return db[SHARDS].all()


@frozen
class Fetch(Command[None]):
    async def apply(self, db: Store) -> None: ...  # type: ignore[override]


FEATURE = Feature("shards", [SHARDS], [Put, Count], [Total])


def test_the_documented_types_arrive_unchanged():
    """Commands and rows are encoded in the same way."""
    made = datetime(2030, 1, 2, tzinfo=timezone(timedelta(hours=2)))
    limits = {2**70: timedelta(1), 1: timedelta(2)}
    shard = Shard("a", 1, UUID(int=7), Decimal("1.10"), made, frozenset("xy"), limits)
    store = ReplicatedStore([FEATURE])
    (applied,) = write(store, Put(shard))

    assert (shard, made.utcoffset()) == (applied.value, applied.value.made.utcoffset())
    assert Put(shard) == store.schema.decode(encode(Put(shard)), validate=True)


@pytest.mark.parametrize(
    ("shard", "text"),
    [
        (Shard("a", 5.5), "`Put.shard.number`: expected int, not 5.5"),  # type: ignore[arg-type]
        (Shard("a", zones=["x"]), "`Put.shard.zones` would arrive as"),  # type: ignore[arg-type]
        ("a", "cannot encode `Put.shard`"),
    ],
)
def test_a_value_that_cannot_arrive_unchanged_is_not_sent(shard, text):
    """The error names the field, and is a `TypeError` as in `quorum`."""
    with pytest.raises(TypeError, match=text):
        encode(Put(shard))


@dataclass(frozen=True)
class Rack:
    name: str
    shards: tuple[Shard, ...] = ()
    modify_index: int = 0


class Hall(BaseModel, frozen=True, arbitrary_types_allowed=True):
    name: str
    racks: tuple[Rack, ...] = ()
    modify_index: int = 0


RACKS, HALLS = Table("racks", Rack, "name"), Table("halls", Hall, "name")


@dataclass(frozen=True)
class PutRack(Command[Rack]):
    rack: Rack

    def apply(self, db: Store) -> Rack:
        return db[RACKS].put(self.rack)


class PutHall(BaseModel, Command[Hall]):
    hall: Hall

    def apply(self, db: Store) -> Hall:
        return db[HALLS].put(self.hall)


async def test_rows_and_commands_may_be_dataclasses_and_models(autojump_clock):
    """They get their log indexes, too."""
    rack = Rack("r", (Shard("a", id=UUID(int=7)),))
    async with open_cluster(Feature("x", [RACKS, HALLS], [PutRack, PutHall]), servers=1) as cluster:
        stored = await cluster.nodes["c1"].do(PutRack(rack))
        hall = await cluster.nodes["c1"].do(PutHall(hall=Hall(name="h", racks=(rack,))))

    assert (rack.shards, (rack,)) == (stored.shards, hall.racks)
    assert 0 < stored.modify_index < hall.modify_index


@pytest.mark.parametrize(
    "kind",
    [
        list[str],
        dict[str, str],
        set[str],
        bytearray,
        Any,
        Sequence[str],
        Mapping[str, list[str]],
        tuple[list[int], ...] | None,
        make_class("Open", ["name"]),
    ],
    ids=str,
)
def test_a_row_that_could_be_changed_in_place_is_refused(kind):
    """Neither subscribers nor indexes would learn of such a change."""
    row = make_class("Worker", {"tags": field(type=kind)}, frozen=True)
    with pytest.raises(TypeError, match=r"changed in place, because `Worker\.tags`"):
        Table("workers", row, "")


def test_a_trigger_that_would_never_run_is_refused():
    """Commands would succeed, and leave the two tables inconsistent."""
    table = Table("shards", Shard, "")

    async def coroutine(*_):
        pass

    def generator(*_):
        yield

    async def async_generator(*_):
        yield

    for mark in table.on_change_of(table), table.on_commit_of(table):
        for trigger in coroutine, generator, async_generator:
            with pytest.raises(ConfigError, match="would never run"):
                mark(trigger)  # type: ignore[type-var]


def test_an_integer_key_is_refused_with_the_table():
    """Otherwise the first command would fail."""
    with pytest.raises(TypeError, match=r"must be a text, and Shard\.number is not"):
        Table("shards", Shard, "number")


@pytest.mark.parametrize(
    ("changes", "text"),
    [({"commands": [Fetch]}, "must not be async"), ({"queries": [Put]}, "is not a query")],
)
def test_a_wrong_declaration_is_refused_before_the_server_starts(changes, text):
    """Nothing is in the log then."""
    with pytest.raises(ConfigError, match=text):
        ReplicatedStore([evolve(FEATURE, **changes)])


def test_a_result_of_the_wrong_class_undoes_the_command(caplog):
    """Its sender could not decode it, and would not know that the command took effect."""
    store = ReplicatedStore([FEATURE])
    (applied,) = write(store, Count())

    assert (Refusal.FAILED, ()) == (applied.refusal, store[SHARDS].all())
    assert "raised Unencodable: the log" in applied.detail
    assert "`Count.result`" in caplog.text
    with pytest.raises(TypeError, match=r"`Total\.result`"):
        store.find(Total())


async def test_a_command_that_its_feature_does_not_list_says_what_to_do(autojump_clock):
    """It is easy to write the class, and to forget the list."""
    async with open_cluster(evolve(FEATURE, commands=[Count]), servers=1) as cluster:
        node: Any = cluster.nodes["c1"]
        with pytest.raises(Refused, match="features lists the command 'put'"):
            await node.do(Put(Shard("a")))


def test_the_facades_need_no_import_of_their_own():
    """The guide writes `catalog.aio.open_node` after `import catalog`."""
    assert {"aio", "blocking"} <= set(catalog.__all__)

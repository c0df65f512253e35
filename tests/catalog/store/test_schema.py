"""The mistakes of a new author of a feature get errors that name them."""

from __future__ import annotations

from datetime import UTC, datetime
from decimal import Decimal
from typing import Any
from uuid import UUID

import pytest
from attrs import evolve, frozen

import catalog
from catalog import Command, ConfigError, Feature, ProtocolError, Query, Store, Table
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
    extra: Any = None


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
    made = datetime(2030, 1, 2, tzinfo=UTC)
    shard = Shard("a", 1, UUID(int=7), Decimal("1.10"), made, frozenset("xy"))
    store = ReplicatedStore([FEATURE])
    (applied,) = write(store, Put(shard))

    assert shard == applied.value
    assert Put(shard) == store.schema.decode(encode(Put(shard)), validate=True)


@pytest.mark.parametrize(
    ("shard", "text"),
    [
        (Shard("a", made=datetime(2030, 1, 2)), "has no time zone"),  # noqa: DTZ001
        (Shard("a", extra=object()), "Each value must match its annotation"),
        ("a", "Each value must match its annotation"),
    ],
)
def test_a_value_that_cannot_arrive_unchanged_is_not_sent(shard, text):
    """A time without a zone would depend on the zone of each machine."""
    with pytest.raises(ProtocolError, match=text):
        encode(Put(shard))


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
    assert "raised TypeError; nothing changed" in applied.detail
    assert "Count returned a value of the class Shard" in caplog.text
    with pytest.raises(TypeError, match="Total returned a value of the class tuple"):
        store.find(Total())


async def test_a_request_that_is_sent_in_the_wrong_way_says_what_to_do(autojump_clock):
    """So does a command that its feature does not list."""
    async with open_cluster(evolve(FEATURE, commands=[Count]), servers=1) as cluster:
        node: Any = cluster.nodes["c1"]
        with pytest.raises(TypeError, match="send a command with `do`"):
            await node.read(Count())
        with pytest.raises(TypeError, match="send a query with `read`"):
            await node.do(Total())
        with pytest.raises(ProtocolError, match="list its class in the commands"):
            await node.do(Put(Shard("a")))


def test_the_facades_need_no_import_of_their_own():
    """The guide writes `catalog.aio.open_node` after `import catalog`."""
    assert {"aio", "blocking"} <= set(catalog.__all__)

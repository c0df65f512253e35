"""A registry treats large results, bugs and wrong values as carefully as a replicated class."""

from typing import Any

import pytest
import trio
from attrs import frozen

import catalog
from catalog import Command, Feature, Query, Refused, Store, Table
from catalog.store import shared_runs
from quorum.objects import large_results
from tests.catalog.test_quorum_command import settings


@frozen
class Order:
    key: str
    tax: int


ORDERS = Table("orders", Order, "key")


def tax_rate_of(country: str) -> Any:
    return {"DE": 19, "CH": 8.1}[country]


@frozen
class Add(Command[None]):
    country: str

    def apply(self, db: Store) -> None:
        for number in range(30):
            db[ORDERS].put(Order(str(number), tax_rate_of(self.country)))


@frozen
class Listing(Query[list[Order]]):
    def run(self, db: Store) -> list[Order]:
        return list(db[ORDERS].all())


SHOP = Feature("shop", [ORDERS], [Add], [Listing])


async def test_a_large_result_is_checked_once_outside_the_loop(monkeypatch):
    """A client and the server's own process share that."""
    in_loop, config = [], settings()
    monkeypatch.setattr(large_results, "INLINE_VALUES_MAX", 20)
    monkeypatch.setattr(
        shared_runs, "check_result", lambda *_: in_loop.append(trio.lowlevel.in_trio_run())
    )
    async with catalog.open_node(config, SHOP) as node, catalog.connect(config.bind) as client:
        await node.do(Add("DE"))
        assert len(await client.read(Listing())) == len(await anext(node.watch(Listing()))) == 30
    assert set(in_loop) == {False}


async def test_a_failed_command_shows_its_frames_and_stores_nothing():
    """The exception's text may be secret. A row that no snapshot could hold fails its command."""
    config = settings()
    async with catalog.open_node(config, SHOP) as node, catalog.connect(config.bind) as client:
        for caller in (node, client):
            with pytest.raises(Refused, match="in tax_rate_of") as raised:
                await caller.do(Add("Atlantis"))
            assert "Atlantis" not in str(raised.value)
        with pytest.raises(Refused, match="Unencodable"):
            await node.do(Add("CH"))
        assert await node.read(Listing()) == []

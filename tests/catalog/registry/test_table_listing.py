"""Programs without an application's classes can list its tables."""

from __future__ import annotations

import cbor2
import pytest
from attrs import Factory, define, frozen

import quorum
from catalog import WRITE, Caller, KeptTable, Refused, Registry
from catalog._registry.access.part import Tokens
from catalog._registry.access.values import Mode
from catalog._registry.table_listing import TableListing, TableSummary
from quorum.batteries import Table
from tests.catalog.stores import Store


@frozen
class Model:
    team: str

    def visible_to(self, _caller: Caller) -> Model | None:
        return self if self.team == "red" else None


@define
class Serving(Registry):
    models: KeptTable[Model] = Factory(KeptTable)
    secrets: Table[int, str] = Factory(Table)

    @quorum.command
    def fill(self) -> None:
        self.models.put("ant", Model("red"), ttl=9)
        self.models.put("bee", Model("blue"), ttl=9)
        self.secrets.put(1, "password")


@pytest.fixture
def full() -> Store:
    store = Store(Serving())
    store.do(Serving.fill)
    return store


def test_only_the_tables_of_the_application_are_listed(full):
    """The library's own have their own permissions, and holds have secrets."""
    assert (
        TableSummary("models", "Serving", 2, ("team",)),
        TableSummary("secrets", "Serving", 1, ()),
    ) == full.read(TableListing.tables)
    assert {"bee": cbor2.dumps({"team": "blue"})} == full.read(
        TableListing.rows, "models", "team", "blue"
    )
    assert ["1"] == [*full.read(TableListing.rows, "secrets", "key", "1")]
    for name in ("tokens.token_rows", "models.holds"):
        with pytest.raises(Refused, match="no table"):
            full.read(TableListing.rows, name)
    with pytest.raises(ValueError, match="has no field"):
        full.read(TableListing.rows, "models", "size", "1")


def test_without_a_management_token_only_rows_with_visible_to_are_listed(full):
    """Other rows stay hidden even if the default policy allows everything."""
    full.do(Tokens.set_mode, Mode(WRITE, "dc1", False, ""))
    full.token = ""

    assert [("models", 1)] == [(table.name, table.rows) for table in full.read(TableListing.tables)]
    assert ["ant"] == [*full.read(TableListing.rows, "models")]
    with pytest.raises(Refused, match="no table"):
        full.read(TableListing.rows, "secrets")

"""A restore sorts the keys of a large table, so that no command has to."""

from dataclasses import dataclass, field
from random import Random
from typing import Any
from unittest.mock import Mock
from uuid import UUID

from quorum import command
from quorum._objects.table import loading_tables
from quorum.batteries import Table
from tests.quorum.batteries.tables import Machine


@dataclass(frozen=True, eq=False)
class Part:
    name: str = ""


@dataclass
class Stock:
    counts: Table[UUID, int] = field(default_factory=Table)
    parts: Table[Any, Part] = field(default_factory=Table)

    @command
    def count(self, key: UUID) -> None:
        self.counts.put(key, 1)


def test_the_first_write_after_a_restart_sorts_nothing(monkeypatch):
    """A sort would block the event loop, and cause an election."""
    random = Random(1)
    rows = {UUID(int=random.getrandbits(128)): 0 for _ in range(2000)}
    machine = Machine(Stock(Table(rows))).restarted()
    compare = Mock(wraps=UUID.__lt__)
    monkeypatch.setattr(UUID, "__lt__", lambda *pair: compare(*pair))  # noqa: PLW0108 - a method

    assert "" == machine.do(Stock.count, UUID(int=7))
    assert 0 < compare.call_count < 30


def test_stored_keys_without_an_order_and_shared_rows_still_load():
    """An older release may have stored them."""
    machine = Machine(Stock())
    with loading_tables():
        machine.state.parts = Table(dict.fromkeys(["odd", *range(2000)], Part()))
    restarted = machine.restarted()

    assert machine.digest_with_trial() == restarted.digest_with_trial()
    assert restarted.state.parts["odd"] is restarted.state.parts[0]

"""The gossip simulator must detect each deliberately broken rule.

A sweep without violations means as much as the sweep can see. `python -m tests.mutation.gossip`
prints the table that is run here row by row.
"""

from __future__ import annotations

import json

import pytest

from tests.mutation.__main__ import main
from tests.mutation.gossip import ROWS


@pytest.mark.long
@pytest.mark.parametrize("name", ROWS)
def test_the_simulator_notices(name: str) -> None:
    """A broken rule violates an invariant that depends on it."""
    assert [] == [verdict for verdict in ROWS[name].verdicts() if not verdict.caught]


def test_enough_rules_are_broken() -> None:
    """The table has at least 25 rows, each with a description."""
    assert len(ROWS) >= 25
    assert all(row.pitfall for row in ROWS.values())


def test_the_table_is_an_object_too(capsys: pytest.CaptureFixture[str]) -> None:
    """The command says of each row its name, the mistake, who noticed, and after how many seeds."""
    assert 0 == main(["deadline_in_the_past", "--json"], rows=ROWS)
    (told,) = json.loads(capsys.readouterr().out)

    assert {"name", "pitfall", "caught_by", "seeds", "caught"} == set(told)
    assert told["caught"]

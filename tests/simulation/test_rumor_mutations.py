"""The gossip simulator must detect each deliberately broken rule.

A sweep without violations means as much as the sweep can see. `python -m tests.mutation.gossip`
prints the table that is run here one mutation at a time.
"""

from __future__ import annotations

import json

import pytest

from tests.mutation.__main__ import main
from tests.mutation.gossip import MUTATIONS


@pytest.mark.long
@pytest.mark.parametrize("name", MUTATIONS)
def test_the_simulator_catches_the_mutation(name: str) -> None:
    """Each mutation violates an invariant that depends on the mutated rule."""
    assert [] == [verdict for verdict in MUTATIONS[name].verdicts() if not verdict.caught]


def test_the_mutation_table_is_available_as_json(capsys: pytest.CaptureFixture[str]) -> None:
    """Each mutation has its name, its description, what caught it, and the number of seeds."""
    assert 0 == main(["deadline_in_the_past", "--json"], mutations=MUTATIONS)
    (told,) = json.loads(capsys.readouterr().out)

    assert {"name", "pitfall", "caught_by", "seeds", "caught"} == set(told)
    assert told["caught"]

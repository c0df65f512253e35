"""The registry's simulator must detect each deliberately broken rule."""

from __future__ import annotations

import pytest

from tests.mutation.registry import ROWS
from tests.mutation.rows import rows_of_this_run


@pytest.mark.long
@pytest.mark.parametrize("name", rows_of_this_run(ROWS))
def test_the_simulator_notices(name: str) -> None:
    """A broken rule violates an invariant that depends on it."""
    assert [] == [verdict for verdict in ROWS[name].verdicts() if not verdict.caught]


def test_enough_rules_are_broken() -> None:
    """The table has at least 25 rows, each with a description."""
    assert len(ROWS) >= 25
    assert all(row.pitfall for row in ROWS.values())

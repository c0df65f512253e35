"""The registry's simulator must detect each deliberately broken rule.

`python -m tests.sabotage.registry` runs the whole table. Here are the rows that one or two seeds
show, one at least for each kind of promise.
"""

from __future__ import annotations

import pytest

from tests.sabotage.registry import ROWS

QUICK = (
    "answered_without_news",
    "change_left_out",
    "datacenter_not_looked_at",
    "deregistered_left_there",
    "subscribed_locally",
    "lock_taken_from_its_holder",
    "machine_looks_at_its_clock",
    "pools_share_a_label",
    "session_expires_early",
)


@pytest.mark.long
@pytest.mark.parametrize("name", QUICK)
def test_the_simulator_notices(name: str) -> None:
    """A broken rule violates an invariant that depends on it."""
    assert [] == [verdict for verdict in ROWS[name].verdicts() if not verdict.caught]


def test_enough_rules_are_broken() -> None:
    """The table has at least 25 rows, each with a description."""
    assert len(ROWS) >= 25
    assert all(row.pitfall for row in ROWS.values())

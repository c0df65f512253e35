"""The tests notice each rule that `mutation.py` breaks."""

import pytest

from apps.balancer.tests.mutations import ROWS


@pytest.mark.long
@pytest.mark.parametrize("name", ROWS)
def test_a_broken_rule_is_noticed(name):
    """Every watcher of the row detects it."""
    assert [] == [verdict for verdict in ROWS[name].verdicts() if not verdict.caught]

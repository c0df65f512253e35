"""The tests catch each mutation in `mutations.py`."""

import pytest

from apps.balancer.tests.mutations import MUTATIONS


@pytest.mark.long
@pytest.mark.parametrize("name", MUTATIONS)
def test_a_mutation_is_caught(name):
    """Each of its detectors catches it."""
    assert [] == [verdict for verdict in MUTATIONS[name].verdicts() if not verdict.caught]

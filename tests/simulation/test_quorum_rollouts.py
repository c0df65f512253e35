"""Each rollout of an edited command ends in one state."""

import pytest

from tests.simulation.api.rollouts import KINDS, run


@pytest.mark.long
@pytest.mark.parametrize("seed", range(2 * len(KINDS)))
def test_a_rollout_ends_with_equal_and_ready_servers(seed):
    """One that waits for readiness needs no operator."""
    outcome = run(seed)
    assert not (outcome.needed_operator and outcome.kind in ("waits", "harmless"))
    assert not (outcome.contradicted and outcome.kind == "harmless")


@pytest.mark.long
def test_fresh_seeds_find_no_violation(fresh_seeds):
    """Each commit explores runs that no earlier one has."""
    for seed in fresh_seeds(1):
        test_a_rollout_ends_with_equal_and_ready_servers(seed)

"""Trace validation: each run of the real core in the Raft simulator is a behaviour of `raft.pml`.

So a change of the rules for commits or elections fails here until the model has it too.
"""

import pytest

from tests.mutation import offers
from tests.specification.spin import follow, needs_spin
from tests.specification.tracer import trace

pytestmark = [pytest.mark.long, needs_spin]

RUNS = 100


def validate(seed):
    """Return Spin's output for a run. It ends with "accepted", or names the failed assertion."""
    records = trace(seed)
    longest_copy = max(record.x for record in records if record.action in "AX")
    width = longest_copy + sum(record.action in "LP" for record in records) + 2
    text = "".join(f"{it.action}{it.p} {it.q} {it.entry_term * width + it.x} " for it in records)
    terms = max(record.hard_state[0] for record in records) + 1
    return follow(f"{text}E0 0 0 ", terms=terms, indexes=width - 1)


def test_new_runs_of_the_simulator_follow_the_specification(run_seed):
    commits_by_offer = 0
    for seed in range(run_seed * RUNS, (run_seed + 1) * RUNS):
        output = validate(seed)
        assert "accepted" in output, f"seed {seed}: {output[:1000]}"
        commits_by_offer += output.count("first")

    assert commits_by_offer


@pytest.mark.parametrize(
    "mutation",
    [offers.offer_before_the_sync, offers.offer_accepted_before_the_sync],
    ids=lambda mutation: mutation.name,
)
def test_runs_of_a_broken_core_are_rejected(mutation, monkeypatch):
    mutation.apply(monkeypatch)

    assert any("assertion violated" in validate(seed) for seed in range(RUNS))

"""Mutations of the rule for two processes with one name (`identity`, rule 6)."""

from __future__ import annotations

from quorum._core import state
from quorum._core.extensions import identity
from tests.mutation.framework import ExhaustiveSearch, NamedTest, Scenario, caught_by


@caught_by(
    Scenario("twins", "a_vote_counts_only_for_the_disk_that_asked"),
    NamedTest(
        "tests/simulation/test_quorum_runs.py::test_invariants_hold_while_two_processes_have_one_name"
    ),
    ExhaustiveSearch("Leader Completeness", 3, 4, {"replaced": True, "instant_disks": True}),
)
def twins_vote_counted(patch):
    """Counts a vote that was granted to another process of its name, as 0.9 did."""
    patch.setattr(identity, "is_for_other_disk", lambda *_: False)


@caught_by(
    Scenario("twins", "the_leaders_twin_cannot_refuse_a_followers_requests"),
    Scenario("twins", "a_replaced_servers_digest_makes_no_majority"),
)
def twins_answer_taken(patch):
    """Takes refusals and digests from any process that has the right name."""
    patch.setattr(identity, "is_from_other_disk", lambda *_: False)


@caught_by(Scenario("twins", "twins_with_equal_seeds_and_clocks_use_different_request_ids"))
def twins_share_request_ids(patch):
    """Leaves the server ID out of its request IDs."""
    patch.setattr(state, "crc32", lambda _: 0)

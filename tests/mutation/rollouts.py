"""Broken rules that keep a cluster available during the rollout of a changed command."""

from __future__ import annotations

from attrs import evolve

from quorum._core.extensions import comparison, readiness, repair
from tests.mutation.api import Procedure
from tests.mutation.framework import NamedTest, caught_by

FIXES = "tests/quorum/replica/test_bug_fixes.py::test_"
CORE = "tests/quorum/core/extensions/test_comparison.py::test_"
COPY = f"{FIXES}a_copy_of_the_leaders_state_does_not_make_a_server_ready"
STEADY_CALLS_AND_LARGE_STATE = {"bug_fix.CALL_PAUSES": (0.5,), "bug_fix.LARGE_SHARE": 1.0}


@caught_by(
    Procedure("roll_out_fix", "Ready means compared", constants=STEADY_CALLS_AND_LARGE_STATE),
    NamedTest(f"{COPY}[killed]"),
)
def compared_before_the_catch_up(patch):
    """A server asks for its comparison early, and so compares a copy of the leader's state."""
    update, report = readiness.update_caught_up, comparison._own_server_digests

    def keep_goal(state):
        goal = state.catch_up_index
        update(state)
        state.catch_up_index = goal or state.catch_up_index

    def ask_early(state):
        return report(evolve(state, caught_up=state.catch_up_index > 0))

    patch.setattr(readiness, "update_caught_up", keep_goal)
    patch.setattr(comparison, "_own_server_digests", ask_early)


@caught_by(NamedTest(f"{COPY}[diverged]"))
def repair_needs_no_catch_up(patch):
    """A repaired server is ready as soon as its copy matches the leader's state."""
    patch.setattr(repair, "reset_catch_up", lambda _: None)


@caught_by(
    Procedure("roll_out_fix", "Some server is ready|Calls succeed|Progress"),
    NamedTest(f"{FIXES}the_leader_wins_if_the_first_call_comes_during_the_second_restart"),
)
def rollout_ends_in_a_tie(patch):
    """An old and a new server tie while the third one restarts."""
    patch.setattr(comparison, "_voter_codes", lambda _: set())


@caught_by(NamedTest(f"{CORE}a_leader_that_has_never_seen_other_code_learns_of_the_rollout"))
def rollout_forgotten_in_a_restart(patch):
    """The last server to be upgraded does not know of the rollout."""
    patch.setattr(comparison, "_losing_code", lambda _: 0)


@caught_by(NamedTest(f"{FIXES}a_damaged_leader_does_not_win_once_the_rollout_is_over"))
def rollout_never_ends(patch):
    """After one rollout, a damaged leader wins every tie."""
    compare = comparison._compare_states

    def mutated(state, index, digests):
        in_rollout = state.comparison.in_rollout
        compare(state, index, digests)
        state.comparison.in_rollout = in_rollout

    patch.setattr(comparison, "_compare_states", mutated)


@caught_by(NamedTest(f"{CORE}a_learner_that_cannot_compare_does_not_prolong_a_rollout"))
def learner_prolongs_the_rollout(patch):
    """The voters believe a learner that has missed the end of a rollout."""
    receive = comparison.on_digests

    def mutated(state, sender, message):
        state.comparison.in_rollout |= bool(message.losing_code)
        receive(state, sender, message)

    patch.setattr(comparison, "on_digests", mutated)

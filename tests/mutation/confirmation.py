"""Mutations of the rounds that only confirm leadership."""

from __future__ import annotations

from attrs import evolve

from quorum._core.effects import Send
from quorum._core.extensions import confirmation, thrift
from quorum._core.messages import ConfirmLeader, ConfirmReply
from quorum._core.raft import Raft
from tests.mutation.fault_mixes import PAUSES
from tests.mutation.framework import (
    ExhaustiveSearch,
    Scenario,
    Seeds,
    caught_by,
)

STALE = "Read linearizability"
WRONG_REPLIES = Scenario("confirmation", "only_a_reply_to_this_request_counts")


@caught_by(
    Scenario("confirmation", "a_follower_in_a_newer_term_deposes_the_leader"),
    WRONG_REPLIES,
)
def confirmation_of_an_older_term(patch):
    """A short step accepts messages of older terms."""
    patch.setattr(confirmation, "is_current", lambda state, event: event.message.term <= state.term)


@caught_by(
    Seeds(STALE, {"faults": PAUSES}),
    ExhaustiveSearch(STALE, 2, 8, {"reads": 1, "instant_disks": True}),
    Scenario("confirmation", "a_follower_in_a_newer_term_deposes_the_leader"),
)
def replaced_leader_confirmed(patch):
    """A follower confirms a leader although it is in a newer term."""
    reject = Raft._reject_stale

    def mutated(raft, sender, message):
        if isinstance(message, ConfirmLeader):
            raft._state.effects.append(Send(sender, ConfirmReply(message.term, message.round)))
        else:
            reject(raft, sender, message)

    patch.setattr(Raft, "_reject_stale", mutated)


@caught_by(WRONG_REPLIES)
def confirmation_of_any_cluster(patch):
    """A short step does not compare cluster IDs."""
    patch.setattr(confirmation, "is_current", lambda state, event: event.message.term == state.term)


@caught_by(WRONG_REPLIES)
def confirmation_of_any_disk(patch):
    """A server with a new disk confirms a leader, although it has forgotten its votes."""
    count = confirmation.on_confirm_reply

    def mutated(state, sender, reply, _):
        if sender in state.peers:
            count(state, sender, reply, state.peers[sender].server_id)

    patch.setattr(confirmation, "on_confirm_reply", mutated)


@caught_by(WRONG_REPLIES)
def confirmation_of_any_round(patch):
    """A delayed reply counts for the newest round."""
    count = confirmation.on_confirm_reply

    def mutated(state, sender, reply, server_id):
        count(state, sender, evolve(reply, round=state.round), server_id)

    patch.setattr(confirmation, "on_confirm_reply", mutated)


@caught_by(
    Scenario("confirmation", "a_reply_waits_until_its_term_is_durable"),
    Scenario("confirmation", "a_leader_confirms_no_other_leader"),
)
def confirmation_without_conditions(patch):
    """A server replies before its term is durable, and even if it leads that term itself."""

    def mutated(state, sender, message):
        state.effects.append(Send(sender, ConfirmReply(message.term, message.round)))

    patch.setattr(confirmation, "on_confirm_leader", mutated)


@caught_by(Scenario("confirmation", "constant_reads_do_not_delay_heartbeats"))
def short_step_skips_timers(patch):
    """A step is short although a timer is due."""
    step = Raft.step

    def mutated(raft, events, *, now):
        with patch.context() as during_step:
            during_step.setattr(Raft, "deadline", float("inf"))
            return step(raft, events, now=now)

    patch.setattr(Raft, "step", mutated)


@caught_by(
    Scenario("thrift", "constant_reads_do_not_hold_back_a_write"),
    Scenario("thrift", "constant_reads_do_not_hide_a_failed_follower"),
    Scenario("thrift", "constant_reads_do_not_hide_a_slow_follower"),
)
def reads_postpone_every_batch(patch):
    """Reads postpone the batch for deferred followers although it is needed."""
    patch.setattr(
        thrift.ThriftyRounds, "_can_skip_deferred_batch", lambda _, state: bool(state.reads)
    )

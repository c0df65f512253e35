"""Mutations of reads, and of answers that must come."""

from __future__ import annotations

from attrs import evolve

from quorum._core import election, forwarding, membership, reads
from quorum._core.extensions import thrift
from quorum._core.majority import reached, won
from quorum._core.messages import ReadIndex, ReadIndexReply
from quorum._core.raft import Raft
from quorum._core.state import State
from quorum._server.futures import SharedWaiter, Waiter
from quorum.pending._requests import Pending
from tests.mutation.framework import (
    RAFT_SWEEP,
    ExhaustiveSearch,
    NamedTest,
    Scenario,
    Seeds,
    caught_by,
)

STALE = "Read linearizability"
TESTS = "tests/quorum/core/test_reads.py::"


@caught_by(NamedTest(TESTS + "test_a_leader_that_was_replaced_answers_no_read"))
def read_unconfirmed(patch):
    """A server answers reads without asking a majority whether it still leads."""
    patch.setattr(reads, "confirmed_round", lambda _: 10**9)


@caught_by(Seeds(STALE), Scenario("reads", "an_answer_to_an_earlier_round_confirms_nothing"))
def read_by_earlier_round(patch):
    """A reply to a round from before the read confirms it."""
    begin = reads.begin

    def mutated(state, *asker):
        begin(state, *asker)
        if state.reads:
            state.reads[-1].round = 1

    patch.setattr(reads, "begin", mutated)


@caught_by(
    Seeds(STALE),
    Scenario("reads", "a_new_leader_answers_only_after_its_first_commit"),
    ExhaustiveSearch(STALE, 3, 11, {"reads": 1, "instant_disks": True}),
)
def read_before_first_commit(patch):
    """A new leader answers reads by a commit index that may be out of date."""
    begin = reads.begin

    def mutated(state, *asker):
        start, state.term_start = state.term_start, 0
        begin(state, *asker)
        state.term_start = start

    patch.setattr(reads, "begin", mutated)


@caught_by(Seeds(STALE), Scenario("reads", "a_read_waits_until_the_machine_has_caught_up"))
def read_not_waited_for(patch):
    """A server answers a read before the machine has caught up."""
    answer = reads.answer

    def mutated(state):
        applied, state.applied = state.applied, state.commit
        answer(state)
        state.applied = applied

    patch.setattr(reads, "answer", mutated)


@caught_by(NamedTest(TESTS + "test_learners_confirm_no_read"))
def learners_confirm(patch):
    """Learners count when a leader asks whether it still leads."""

    def mutated(members, values, absent):
        voters = (*members.voters, *members.learners)
        return reached(evolve(members, voters=voters), values, absent)

    patch.setattr(reads, "reached", mutated)


def _request_test(name):
    return Scenario("read_requests", name)


@caught_by(_request_test("the_leader_and_one_follower_are_no_majority_of_four_or_five"))
def any_request_proves_the_term(patch):
    """A leader answers a follower's read without a round, however many voters there are."""
    patch.setattr(reads, "request_proves_term", lambda *_: True)


@caught_by(_request_test("a_learners_read_index_confirms_no_leadership"))
def request_of_a_learner_proves_the_term(patch):
    """The leader and the asking server count as two of three voters, even if one is a learner."""
    patch.setattr(reads, "won", lambda members, votes: 2 * len(votes) > len(members.voters))


@caught_by(_request_test("a_request_in_a_joint_configuration_needs_both_majorities"))
def request_ignores_the_old_voters(patch):
    """In a joint configuration, a majority of the new voters is enough to skip the round."""
    patch.setattr(reads, "won", lambda members, votes: won(evolve(members, outgoing=()), votes))


@caught_by(_request_test("a_leader_that_is_being_removed_does_not_count_itself"))
def request_counts_a_removed_leader(patch):
    """A leader that is no longer a voter counts itself when it skips the round."""

    def mutated(state, sender, _server_id):
        return sender in state.log.members.voters and len(state.log.members.voters) <= 3

    patch.setattr(reads, "request_proves_term", mutated)


@caught_by(_request_test("a_read_index_from_another_server_id_confirms_nothing"))
def request_of_any_disk_proves_the_term(patch):
    """The request of a voter that has lost its disk replaces the round."""
    proves = reads.request_proves_term

    def mutated(state, sender, _server_id):
        return proves(state, sender, state.peers[sender].server_id)

    patch.setattr(reads, "request_proves_term", mutated)


@caught_by(_request_test("a_new_leader_gives_no_read_index_before_its_first_commit"))
def request_answered_before_first_commit(patch):
    """A new leader gives a follower a commit index that may be out of date."""
    handle = reads.on_read_index

    def mutated(state, *arguments):
        start, state.term_start = state.term_start, 0
        handle(state, *arguments)
        state.term_start = start

    patch.setattr(reads, "on_read_index", mutated)


@caught_by(_request_test("a_replaced_leader_gives_no_read_index_to_a_voter_of_its_successor"))
def request_of_any_term_proves_the_term(patch):
    """A leader answers a request for a read index without comparing the terms."""
    receive = Raft._receive

    def mutated(raft, sender, message, origin):
        if isinstance(message, (ReadIndex, ReadIndexReply)):
            message = evolve(message, term=raft._state.term)
        receive(raft, sender, message, origin)

    patch.setattr(Raft, "_receive", mutated)


@caught_by(_request_test("a_repeated_request_confirms_no_later_read"))
def request_confirms_other_reads(patch):
    """A follower's request, which may be old, counts as its reply to the newest round."""
    handle = reads.on_read_index

    def mutated(state, sender, *arguments):
        state.peers[sender].acked_round = state.round
        handle(state, sender, *arguments)

    patch.setattr(reads, "on_read_index", mutated)


@caught_by(_request_test("a_later_read_does_not_join_a_request_that_was_sent"))
def read_joins_a_sent_request(patch):
    """A follower adds a read to a request that left before the read began."""
    ask = reads._request_read_index

    def mutated(state, leader, read):
        if state.last_request_id in state.read_requests:
            state.read_requests[state.last_request_id].tags += (read.tag,)
        else:
            ask(state, leader, read)

    patch.setattr(reads, "_request_read_index", mutated)


@caught_by(_request_test("a_read_after_a_write_does_not_wait_for_the_commit_delay"))
def awaited_commit_not_sent(patch):
    """A follower whose caller waits for a commit learns of it no sooner than the others."""
    patch.setattr(State, "note_awaited", lambda *_: None)


@caught_by(NamedTest(TESTS + "test_a_read_index_reply_from_before_a_restart_is_ignored"))
def read_request_ids_reused(patch):
    """Request IDs restart at 1 after a restart, so an old reply matches a new request."""

    def mutated(state):
        state.last_request_id += 1
        return state.last_request_id

    patch.setattr(State, "new_request_id", mutated)


@caught_by(NamedTest(TESTS + "test_a_linearizable_read_never_uses_an_earlier_confirmation"))
def proof_of_the_same_moment(patch):
    """An earlier confirmation serves a new read because the clock has not advanced."""
    handle = reads.on_read_requested

    def mutated(state, event):
        handle(state, evolve(event, max_age=max(event.max_age, 1e-9)))

    patch.setattr(reads, "on_read_requested", mutated)


@caught_by(NamedTest(TESTS + "test_the_age_of_a_read_counts_from_its_request"))
def age_counts_from_the_answer(patch):
    """The age of a read counts from the reply instead of from the request."""
    handle = reads.on_read_index_reply

    def mutated(state, reply):
        for asked in state.read_requests.values():
            asked.started_at = state.now
        handle(state, reply)

    patch.setattr(reads, "on_read_index_reply", mutated)


@caught_by(NamedTest(TESTS + "test_a_leader_that_was_replaced_answers_no_read"))
def readers_left_waiting(patch):
    """A leader that steps down never answers its unconfirmed reads."""

    def mutated(state):
        state.reads.clear()
        state.early_reads.clear()

    patch.setattr(reads, "refuse_all", mutated)


@caught_by(Seeds("Liveness|Deadline"), RAFT_SWEEP)
def lost_read_request_awaited(patch):
    """A server waits for ever for the leader's answer to a ReadIndex request that got lost."""
    patch.setattr(reads, "expire_requests", lambda _: None)
    patch.setattr(reads, "abort_requests", lambda _: None)


@caught_by(Seeds("Liveness|Deadline"), RAFT_SWEEP)
def lost_proposal_awaited(patch):
    """Waits for ever for the leader's answer to a proposal that was passed on and got lost."""
    patch.setattr(forwarding, "expire_requests", lambda *_, **__: None)


@caught_by(
    NamedTest(
        "tests/quorum/core/test_election.py"
        "::test_a_server_that_may_not_campaign_still_forgets_a_silent_leader"
    )
)
def silent_leader_awaited(patch):
    """A server that may not campaign waits for its leader for ever, and its callers with it."""
    expire = election.election_timeout

    def mutated(state):
        if membership.may_lead(state) and not state.stalled:
            expire(state)
        else:
            state.restart_election_timer()

    patch.setattr(election, "election_timeout", mutated)


@caught_by(
    NamedTest(
        "tests/quorum/core/extensions/test_thrift.py::test_a_read_survives_the_failure_of_the_chosen_follower"
    )
)
def deferred_follower_forgotten(patch):
    """Sets no deadline for the followers that a thrifty round leaves out."""
    begin = thrift.ThriftyRounds.begin_round

    def mutated(self, state, *, to_all):
        notice = state.commit_notice_at
        begin(self, state, to_all=to_all)
        state.commit_notice_at = notice

    patch.setattr(thrift.ThriftyRounds, "begin_round", mutated)


@caught_by(
    NamedTest(
        "tests/quorum/core/extensions/test_thrift.py::test_a_follower_with_a_stalled_disk_is_not_chosen_again"
    )
)
def deferred_for_ever(patch):
    """Each new round postpones the batch for the deferred followers, without a limit."""
    patch.setattr(
        thrift.ThriftyRounds, "deferred_until", property(lambda _: float("inf"), lambda *_: None)
    )


@caught_by(
    NamedTest(
        "tests/quorum/server/test_lone_caller.py"
        "::test_a_refusal_that_is_ready_at_once_reaches_the_caller"
    )
)
def early_result_lost(patch):
    """A result that comes before its caller waits is dropped."""
    for kind in (Waiter, SharedWaiter):
        patch.setattr(kind, "_early_outcome", property(lambda _: None, lambda *_: None))


@caught_by(
    NamedTest(
        "tests/quorum/pending/test_requests.py::test_a_late_reader_does_not_join_a_round_that_has_begun"
    )
)
def reader_joins_a_running_round(patch):
    """A reader shares a round that began before its request."""
    gather = Pending.gather

    def mutated(pending):
        waiters = dict(pending._new_reads)
        events = gather(pending)
        pending._new_reads.update(waiters)
        return events

    patch.setattr(Pending, "gather", mutated)

"""Mutations of terms, votes and elections."""

from __future__ import annotations

from itertools import count

from attrs import evolve

from quorum._core import election, majority, roles, transfer
from quorum._core.effects import Persist
from quorum._core.messages import AppendEntries, Members
from quorum._core.raft import Raft
from quorum._core.state import State
from tests.mutation.fault_mixes import CHANGES, CRASHES, ELECTED, INSTANT, PAUSES, PLAIN
from tests.mutation.framework import (
    RAFT_SWEEP,
    CrashPoints,
    ExhaustiveSearch,
    NamedTest,
    Scenario,
    Seeds,
    caught_by,
)
from tests.simulation.raft.world.simulated_disk import SimulatedDisk

TESTS = "tests/quorum/core/test_election.py::"
PAPER = "tests/quorum/core/test_paper.py::"


@caught_by(
    Seeds("Vote durability|Election Safety", {"faults": CRASHES}),
    ExhaustiveSearch("Vote durability", 3, 6),
    NamedTest("tests/quorum/core/test_paper.py::test_a_vote_is_given_once_in_a_term"),
)
def second_vote(patch):
    """A server grants a second vote in a term."""
    handle = election.on_request_vote

    def mutated(state, sender, request, origin):
        if not request.pre_vote and request.term == state.term:
            state.vote = None
        handle(state, sender, request, origin)

    patch.setattr(election, "on_request_vote", mutated)


@caught_by(
    Seeds("Vote durability|Election Safety", {"faults": CRASHES}),
    Scenario(
        "election", "a_vote_stands_when_the_candidate_turns_out_to_be_leader_of_the_same_term"
    ),
)
def vote_cleared(patch):
    """A server forgets its vote when it hears the leader of the same term."""
    follow = roles.become_follower

    def mutated(state, term, leader, reason):
        follow(state, term, leader, reason)
        state.vote = None

    patch.setattr("quorum._core.replication.become_follower", mutated)


@caught_by(
    Seeds("Vote durability|Election Safety", {"faults": CRASHES}),
    ExhaustiveSearch("Vote durability", 3, 7, {"crashes": 1}),
    RAFT_SWEEP,
)
def vote_forgotten(patch):
    """A server restarts without its vote: the vote was never made durable."""
    load = SimulatedDisk.load
    patch.setattr(SimulatedDisk, "load", lambda disk: evolve(load(disk), vote=None))


@caught_by(Seeds("Term durability"), RAFT_SWEEP)
def term_forgotten(patch):
    """A server restarts with the term of its last entry: the term itself was never made durable."""
    load = SimulatedDisk.load

    def mutated(disk):
        recovered = load(disk)
        terms = recovered.entries.terms or (recovered.base_term,)
        return evolve(recovered, term=terms[-1])

    patch.setattr(SimulatedDisk, "load", mutated)


@caught_by(CrashPoints(), RAFT_SWEEP)
def hard_state_forgotten(patch):
    """A server restarts without term and vote."""
    load = SimulatedDisk.load
    patch.setattr(SimulatedDisk, "load", lambda disk: evolve(load(disk), vote=None, term=0))


@caught_by(
    Seeds("Vote durability"),
    Scenario("election", "a_vote_that_a_crash_has_lost_does_not_count_in_the_term_before"),
)
def vote_and_term_in_two_writes(patch):
    """Writes the vote before the term: a crash between them leaves a new vote in an old term."""
    crash = SimulatedDisk.crash

    def mutated(disk, random):
        queue, term = list(disk.queue), disk.term
        survivors = crash(disk, random)
        lost = queue[len(survivors) :]
        if lost and isinstance(lost[0], Persist) and lost[0].term > term:
            disk.vote = lost[0].vote
        return survivors

    patch.setattr(SimulatedDisk, "crash", mutated)


@caught_by(Seeds("Term durability|Vote durability"), RAFT_SWEEP)
def term_written_after_entries(patch):
    """Writes entries at once, and the term that they came with only with the next write."""
    carry_out = SimulatedDisk.execute
    behind = {}

    def mutated(disk, order):
        if isinstance(order, Persist):
            term, vote = behind.get(id(disk), (disk.term, disk.vote))
            behind[id(disk)] = order.term, order.vote
            order = evolve(order, term=term, vote=vote)
        carry_out(disk, order)

    patch.setattr(SimulatedDisk, "execute", mutated)


@caught_by(
    Seeds("durability|Acknowledgement"),
    ExhaustiveSearch("Term durability", 2, 1),
    Scenario("paper", "a_vote_is_durable_before_it_is_sent"),
)
def sent_before_persisted(patch):
    """The server sends messages before the state behind them is durable."""

    def mutated(raft):
        state = raft._state
        state.effects.extend(send for send, _ in state.outbox)
        state.outbox.clear()

    patch.setattr(Raft, "_flush_outbox", mutated)


@caught_by(
    Seeds(ELECTED, {"faults": evolve(CRASHES, duplicate=0.5), "nodes": 5}),
    Scenario("paper", "a_duplicate_vote_counts_once"),
)
def votes_counted_by_number(patch):
    """A server counts votes, not voters, so that a repeated answer counts twice."""
    handle, number = election.on_vote_reply, count()
    patch.setattr(Members, "may_vote", lambda it, name, _: it.is_voter(name.split()[0]))
    patch.setattr(
        election, "won", lambda members, votes: 2 * sum(votes.values()) > len(members.voters)
    )
    patch.setattr(
        election,
        "on_vote_reply",
        lambda state, sender, *rest: handle(state, f"{sender} {next(number)}", *rest),
    )


@caught_by(NamedTest("tests/quorum/core/test_paper.py::test_votes_of_another_term_do_not_count"))
def stale_votes_counted(patch):
    """A server counts votes of an earlier term for its candidacy in this one."""
    handle = election.on_vote_reply

    def mutated(state, sender, reply):
        handle(state, sender, evolve(reply, term=max(reply.term, state.term)))

    patch.setattr(election, "on_vote_reply", mutated)


@caught_by(Seeds(ELECTED, {"faults": evolve(CRASHES, duplicate=0.5), "config": PLAIN}), RAFT_SWEEP)
def refused_vote_granted_later(patch):
    """Notes a candidate that it refused as the one it voted for, and says yes when asked again."""
    handle = election.on_request_vote

    def mutated(state, sender, request, origin):
        if not request.pre_vote and (request.term, sender) == (state.term, state.vote):
            request = evolve(request, last_term=10**9, last_index=10**9)
        handle(state, sender, request, origin)
        if not request.pre_vote and request.term == state.term and state.vote is None:
            state.vote, state.vote_server_id = sender, origin.server_id
            state.hard_state_changed = True

    patch.setattr(election, "on_request_vote", mutated)


@caught_by(
    Seeds(ELECTED),
    ExhaustiveSearch("Leader Completeness", 3, 8, INSTANT),
    NamedTest(
        "tests/quorum/core/test_election.py::test_votes_go_to_logs_that_are_at_least_as_up_to_date"
    ),
)
def log_not_compared(patch):
    """A server votes for candidates whose log is behind its own."""
    handle = election.on_request_vote

    def mutated(state, sender, request, origin):
        handle(state, sender, evolve(request, last_term=10**9, last_index=10**9), origin)

    patch.setattr(election, "on_request_vote", mutated)


@caught_by(
    Seeds(ELECTED, {"steps": 2000}),
    NamedTest(PAPER + "test_up_to_date_means_later_term_then_longer_log"),
)
def length_only(patch):
    """A server compares logs by length, not by the term of the last entry first."""
    handle = election.on_request_vote

    def mutated(state, sender, request, origin):
        handle(state, sender, evolve(request, last_term=max(state.log.last_term, 1)), origin)

    patch.setattr(election, "on_request_vote", mutated)


@caught_by(NamedTest(TESTS + "test_votes_go_to_logs_that_are_at_least_as_up_to_date"))
def both_must_be_newer(patch):
    """A server demands that a candidate's last term and its length are both at least its own."""
    handle = election.on_request_vote

    def mutated(state, sender, request, origin):
        behind = request.last_index < state.log.last_index
        handle(state, sender, evolve(request, last_term=-1) if behind else request, origin)

    patch.setattr(election, "on_request_vote", mutated)


@caught_by(Seeds(ELECTED), ExhaustiveSearch("Election Safety", 2, 4), RAFT_SWEEP)
def minority_elects(patch):
    """Half of the votes are enough."""
    patch.setattr(
        election, "won", lambda members, votes: sum(votes.values()) * 2 >= len(members.voters)
    )


@caught_by(Seeds("Election|Configuration"), Scenario("membership", "learners_elect_no_leader"))
def learners_elect(patch):
    """A server asks learners for their votes, and counts them."""
    won = majority.won

    def mutated(members, votes):
        voters = (*members.voters, *members.learners)
        return won(evolve(members, voters=voters, outgoing=()), votes)

    patch.setattr(election, "won", mutated)
    patch.setattr(
        "quorum._core.messages.Members.is_voter", lambda members, name: name in members.everyone
    )


@caught_by(
    Seeds("Liveness", {"faults": CHANGES}),
    Scenario("identity", "a_leader_is_elected_while_the_disks_of_new_voters_are_unknown"),
)
def newcomers_do_not_vote(patch):
    """A new voter refuses to vote until it learns of its promotion."""
    handle = election.on_request_vote

    def mutated(state, sender, request, origin):
        if state.log.members.is_voter(state.id):
            handle(state, sender, request, origin)

    patch.setattr(election, "on_request_vote", mutated)


@caught_by(
    Seeds("Liveness"),
    Scenario("paper", "a_candidate_increments_its_term_votes_for_itself_and_asks_all"),
)
def campaigns_once(patch):
    """A server campaigns in one term only: safe, and stuck after a split vote."""
    expire = election.election_timeout

    def mutated(state):
        if state.term == 0:
            expire(state)
        else:
            state.restart_election_timer()

    patch.setattr(election, "election_timeout", mutated)


@caught_by(
    NamedTest("tests/quorum/core/test_replication.py::test_a_stale_leader_learns_the_newer_term")
)
def old_leader_not_corrected(patch):
    """Messages of older terms get no reply, so a server with a higher term never rejoins."""
    correct = Raft._reject_stale

    def mutated(raft, sender, message):
        if not isinstance(message, AppendEntries):
            correct(raft, sender, message)

    patch.setattr(Raft, "_reject_stale", mutated)


@caught_by(NamedTest(TESTS + "test_a_pre_vote_changes_nothing"))
def pre_vote_resets_election_timer(patch):
    """A yes to PreVote counts as hearing from a leader."""
    handle = election.on_request_vote

    def mutated(state, sender, request, origin):
        handle(state, sender, request, origin)
        if request.pre_vote:
            state.last_leader_contact = state.now
            state.restart_election_timer()

    patch.setattr(election, "on_request_vote", mutated)


@caught_by(NamedTest(TESTS + "test_a_follower_with_a_leader_does_not_elect_another"))
def live_leader_ignored(patch):
    """Follows any candidate, though a leader is alive: removed servers disturb the others."""
    patch.setattr(election, "_has_leader", lambda _: False)


@caught_by(NamedTest(TESTS + "test_a_leader_without_contact_to_a_majority_steps_down"))
def isolated_leader_stays(patch):
    """A leader without a majority does not step down, which blocks the election of another."""
    patch.setattr(roles, "quorum_contact", lambda state: state.now)


@caught_by(NamedTest(TESTS + "test_a_leader_whose_disk_stalls_steps_down_and_does_not_campaign"))
def stalled_disk_leads(patch):
    """A leader with a stalled disk keeps sending heartbeats, and nothing is committed."""
    patch.setattr(State, "stalled", property(lambda _: False))


@caught_by(NamedTest(TESTS + "test_timeout_now_of_another_term_or_sender_is_ignored"))
def stale_timeout_now_accepted(patch):
    """The server accepts TimeoutNow from a leader of an older term."""
    handle = election.on_timeout_now

    def mutated(state, _sender, message):
        handle(state, state.leader, evolve(message, term=state.term))

    patch.setattr(election, "on_timeout_now", mutated)


@caught_by(
    NamedTest("tests/quorum/core/test_membership.py::test_leadership_is_transferred_on_request")
)
def pre_vote_before_a_transfer(patch):
    """The target of a transfer uses PreVote, which fails because the leader is alive."""
    campaign = election.campaign

    def mutated(state, *, pre_vote, disrupt=False):
        campaign(state, pre_vote=pre_vote or disrupt, disrupt=False)

    patch.setattr(election, "campaign", mutated)


@caught_by(
    Seeds("Liveness", {"faults": PAUSES}),
    Scenario("membership", "proposals_are_refused_only_until_a_transfer_ends"),
)
def transfer_never_over(patch):
    """A leadership transfer never times out, so the leader refuses proposals for ever."""

    def mutated(state, pending):
        pending.deadline = float("inf")

    patch.setattr(transfer, "advance", mutated)

"""Mutations of configurations and of snapshots."""

from __future__ import annotations

from attrs import evolve

from quorum._core import election, membership, replication, snapshots
from quorum._core.extensions import versions
from quorum._core.log import Log
from quorum._core.majority import reached, won
from quorum._core.messages import Entries, Members
from quorum._core.progress import Mode, Progress
from quorum._core.raft import Raft
from tests.mutation.fault_mixes import CHANGES, CRASHES
from tests.mutation.framework import (
    RAFT_SWEEP,
    ExhaustiveSearch,
    NamedTest,
    Scenario,
    Seeds,
    caught_by,
)

TESTS = "tests/quorum/core/test_membership.py::"


@caught_by(
    Seeds("Commit", {"faults": CHANGES}),
    ExhaustiveSearch("Commit", 3, 12, {"changes": 1, "instant_disks": True}),
    Scenario("membership", "a_demoted_voter_that_alone_has_the_demotion_may_still_be_elected"),
)
def one_majority_commits(patch):
    """In a joint configuration the new majority alone commits."""

    def mutated(members, values, absent):
        return reached(evolve(members, outgoing=()), values, absent)

    patch.setattr("quorum._core.state.reached", mutated)


@caught_by(
    Seeds("Election", {"faults": CHANGES}),
    NamedTest(
        "tests/quorum/core/test_election.py::test_an_election_during_a_change_needs_both_majorities"
    ),
)
def one_majority_elects(patch):
    """In a joint configuration the new majority alone elects."""
    patch.setattr(election, "won", lambda members, votes: won(evolve(members, outgoing=()), votes))


@caught_by(
    Seeds("Configuration", {"faults": CHANGES}),
    NamedTest("tests/quorum/core/test_membership.py::test_any_set_of_voters_can_follow_any_other"),
)
def joint_skipped(patch):
    """A server goes straight from one set of voters to any other."""
    patch.setattr(
        membership, "_next_configuration", lambda old, new: evolve(new, learners=old.learners[:0])
    )


@caught_by(
    Seeds("Liveness", {"faults": CHANGES}),
    Scenario("membership", "a_crash_of_the_leader_does_not_strand_the_joint_configuration"),
)
def joint_left_by_its_author_only(patch):
    """A joint configuration stays for ever when the leader that began it is gone."""
    leave = membership.leave_joint

    def mutated(state):
        if state.log.members_index >= state.term_start:
            leave(state)

    patch.setattr(membership, "leave_joint", mutated)


@caught_by(
    Seeds("Configuration", {"faults": CHANGES}),
    Scenario("membership", "no_change_before_the_leader_has_committed_in_its_term"),
)
def change_before_first_commit(patch):
    """A new leader changes members before it has committed an entry of its own term."""
    propose = membership.on_members_proposed

    def mutated(state, event):
        start, state.term_start = state.term_start, 0
        propose(state, event)
        state.term_start = start

    patch.setattr(membership, "on_members_proposed", mutated)


@caught_by(Seeds("Configuration", {"faults": CHANGES}), RAFT_SWEEP)
def changes_overlap(patch):
    """A server begins a change of members while the one before is not committed."""
    propose = membership.on_members_proposed

    def mutated(state, event):
        commit, state.commit = state.commit, state.log.last_index
        propose(state, event)
        state.commit = commit

    patch.setattr(membership, "on_members_proposed", mutated)


@caught_by(
    Seeds("Configuration", {"steps": 2000}),
    Scenario("membership", "a_truncated_configuration_is_rolled_back"),
)
def configuration_kept(patch):
    """The server keeps using a configuration whose entry was truncated."""
    truncate = Log.truncate

    def mutated(log, start):
        kept = list(log._members)
        truncate(log, start)
        log._members, log.members = kept, kept[-1][1]

    patch.setattr(Log, "truncate", mutated)


@caught_by(
    Seeds("Configuration|Commit|Election", {"faults": CHANGES}),
    Scenario("log", "truncation_rolls_back_the_configuration"),
)
def active_when_committed(patch):
    """A configuration takes effect when it is committed, instead of when it is appended."""
    states = {}
    hear = Raft._handle

    def mutated(raft, event):
        states[id(raft._state.log)] = raft._state
        hear(raft, event)

    def newest(log):
        state = states.get(id(log))
        commit = log.last_index if state is None else state.commit
        known = [pair for pair in log._members if pair[0] <= commit]
        return (known or log._members[:1])[-1]

    patch.setattr(Raft, "_handle", mutated)
    patch.setattr(Log, "members", property(lambda log: newest(log)[1], lambda *_: None))
    patch.setattr(Log, "members_index", property(lambda log: newest(log)[0]))


@caught_by(
    Seeds("Configuration", {"faults": CHANGES}),
    Scenario("membership", "a_removed_leader_leads_until_the_change_is_committed_then_steps_down"),
)
def removed_leader_stays(patch):
    """A leader stays in office after its own removal is committed."""
    patch.setattr(membership, "is_removed", lambda _: False)


@caught_by(
    NamedTest(TESTS + "test_a_removed_leader_leads_until_the_change_is_committed_then_steps_down")
)
def removed_leader_goes_early(patch):
    """A server steps down as soon as its removal is in its log, not when it is committed."""
    patch.setattr(membership, "is_removed", lambda state: state.id not in state.log.members.voters)


@caught_by(
    NamedTest(TESTS + "test_a_demoted_voter_that_alone_has_the_demotion_may_still_be_elected")
)
def demoted_server_gives_up(patch):
    """A server does not stand for election although its demotion is in its own log only."""
    patch.setattr(membership, "may_lead", lambda state: state.log.members.is_voter(state.id))


@caught_by(NamedTest(TESTS + "test_a_slow_learner_is_not_promoted"))
def slow_learner_promoted(patch):
    """A server makes a voter of a learner that has not caught up."""
    watch = membership.track_catch_up

    def mutated(state, name, peer):
        watch(state, name, peer)
        peer.caught_up = True

    patch.setattr(membership, "track_catch_up", mutated)


@caught_by(
    NamedTest(
        "tests/simulation/test_quorum_versions.py::test_no_leader_promotes_a_server_that_is_too_old"
    )
)
def old_version_promoted(patch):
    """A leader promotes a learner that does not support the version of the log."""
    patch.setattr(versions, "why_outdated", lambda *_: "")


@caught_by(
    NamedTest(
        "tests/quorum/replica/test_outdated_learners.py::"
        "test_an_outdated_learner_votes_only_after_its_upgrade"
    )
)
def other_release_trusted(patch):
    """A leader promotes a learner with another release that has only stored the log."""
    why_outdated = versions.why_outdated

    def mutated(state, name):
        state.machine_has_digest = False
        return why_outdated(state, name)

    patch.setattr(versions, "why_outdated", mutated)


@caught_by(NamedTest(TESTS + "test_compare_and_set_on_the_configuration"))
def expectation_ignored(patch):
    """A server changes members although they are not those that the operator decided about."""
    propose = membership.on_members_proposed
    patch.setattr(
        membership,
        "on_members_proposed",
        lambda state, event: propose(state, evolve(event, expected=None)),
    )


@caught_by(Seeds("Configuration|Snapshot|Commit|Liveness", {"faults": CHANGES}), RAFT_SWEEP)
def configuration_lost_in_snapshot(patch):
    """A server leaves the members out of its snapshots."""
    mark_at = Log.mark_at
    patch.setattr(Log, "mark_at", lambda log, index: evolve(mark_at(log, index), members=Members()))


@caught_by(
    NamedTest("tests/quorum/core/test_snapshots.py::test_a_snapshot_replaces_a_log_that_diverged")
)
def newer_configuration_survives_snapshot(patch):
    """Keeps an uncommitted configuration when a snapshot replaces the log that it was in."""
    reset = Log.reset

    def mutated(log, mark):
        kept = [pair for pair in log._members if pair[0] > mark.members_index]
        reset(log, mark)
        log._members += kept
        log.members = log._members[-1][1]

    patch.setattr(Log, "reset", mutated)


@caught_by(
    NamedTest(
        "tests/quorum/core/test_snapshots.py::test_a_conflicting_snapshot_discards_even_a_longer_log"
    )
)
def log_kept_under_a_snapshot(patch):
    """A server keeps the entries behind a snapshot that its log disagrees with."""

    def mutated(log, mark):
        stop = log.last_index + 1
        tail = log.slice(mark.index + 1, stop) if mark.index + 1 < stop else None
        log.__init__(mark, tail or Entries(mark.index + 1), mark.term)

    patch.setattr(Log, "reset", mutated)


@caught_by(
    Seeds("Term durability|No exception|Vote durability", {"faults": CRASHES, "steps": 800}),
    RAFT_SWEEP,
)
def term_of_the_snapshot(patch):
    """A server takes over the term of a snapshot's last entry as its own."""
    install = snapshots._install

    def mutated(state, mark):
        install(state, mark)
        state.hard_state_changed = state.hard_state_changed or state.term != mark.term
        state.term = mark.term

    patch.setattr(snapshots, "_install", mutated)


@caught_by(
    Seeds("Liveness"),
    Scenario("snapshots", "a_snapshot_is_sent_to_a_newcomer_when_the_log_is_fully_compacted"),
)
def nothing_sent_when_compacted(patch):
    """Has nothing to send to a follower that needs entries which a snapshot has replaced."""
    patch.setattr(replication, "_send_snapshot", lambda *_: None)


@caught_by(
    Seeds("Liveness", {"steps": 2000}),
    Scenario("snapshots", "a_snapshot_that_was_lost_is_sent_again"),
)
def lost_snapshot_awaited(patch):
    """A server waits for ever for a snapshot that was lost in transit."""
    handle = snapshots.on_snapshot_sent

    def mutated(state, event):
        if event.ok:
            handle(state, event)

    patch.setattr(snapshots, "on_snapshot_sent", mutated)


@caught_by(
    NamedTest(
        "tests/quorum/core/test_progress.py::test_a_match_at_the_snapshot_index_ends_snapshot_mode"
    )
)
def only_the_report_ends_a_snapshot(patch):
    """The leader waits for a snapshot's receipt although a reply proves its installation."""
    handle = Progress.matched

    def mutated(peer, match):
        mode = peer.mode
        is_new = handle(peer, match)
        if mode is Mode.SNAPSHOT:
            peer.mode = mode
        return is_new

    patch.setattr(Progress, "matched", mutated)


@caught_by(Seeds("Snapshot|State Machine Safety|No exception"), RAFT_SWEEP)
def snapshot_of_what_is_not_applied(patch):
    """Marks a snapshot with the commit index, not with what its machine had applied by then."""
    mark_at = Log.mark_at

    def mutated(log, index):
        return mark_at(log, min(index + 1, log.last_index))

    patch.setattr(Log, "mark_at", mutated)

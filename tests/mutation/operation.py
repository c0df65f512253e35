"""Mutations of everyday operation: identities, invalid messages, transfers, and limits."""

from __future__ import annotations

from attrs import evolve

from quorum._core import election, membership, replication, snapshots, transfer
from quorum._core.effects import Answer
from quorum._core.extensions import identity, validation
from quorum._core.messages import ANONYMOUS, Members
from quorum._core.state import State
from tests.mutation.framework import RAFT_SWEEP, NamedTest, Scenario, Seeds, caught_by
from tests.simulation.raft.world import Faults

WIPES = {"faults": Faults(timed=("wiped disk", "leader cut off"), interval=1.0), "steps": 800}
TWICE = {"faults": Faults(timed=("second bootstrap",))}


@caught_by(
    Seeds("Election|Commit", WIPES),
    Scenario(
        "identity", "a_server_with_an_empty_disk_elects_no_leader_that_lacks_a_committed_entry"
    ),
)
def any_disk_counts(patch):
    """Counts votes and acknowledgements by name, although the disk is another one."""
    patch.setattr(Members, "counts", lambda *_: True)


@caught_by(Seeds("Configuration", WIPES), RAFT_SWEEP)
def disk_replaced_in_one_step(patch):
    """Replaces a voter's disk in one change, so that two majorities need not share a disk."""

    def mutated(state, members):
        known = {name: peer.server_id for name, peer in state.peers.items() if peer.server_id}
        ids = dict(members.server_ids) | known
        membership.append_configuration(state, evolve(members, server_ids=ids.items()))

    patch.setattr(identity, "append_configuration", mutated)


@caught_by(Scenario("identity", "a_disk_that_is_needed_for_a_majority_stays_in_the_configuration"))
def needed_disk_dropped(patch):
    """Drops a missing disk from the configuration although the others are no majority."""
    patch.setattr(identity, "_has_majority", lambda state: True)


@caught_by(Scenario("identity", "a_change_that_depends_on_a_lost_disk_is_refused"))
def change_needs_lost_disk(patch):
    """Begins a membership change that only a lost disk could commit."""
    patch.setattr(membership, "_has_reachable_majority", lambda *_: True)


@caught_by(Scenario("identity", "a_leader_is_elected_while_the_disks_of_new_voters_are_unknown"))
def new_voters_cannot_vote(patch):
    """New voters may vote only after a leader has named their disks, which needs their votes."""
    patch.setattr(
        Members, "may_vote", lambda it, name, disk: it.is_voter(name) and it.counts(name, disk)
    )


@caught_by(Scenario("identity", "a_vote_is_not_repeated_if_the_candidates_server_id_changed"))
def vote_for_a_name(patch):
    """Gives its vote to every disk that campaigns under the same name."""
    vote = election.on_request_vote
    patch.setattr(
        election,
        "on_request_vote",
        lambda state, sender, request, _: vote(state, sender, request, ANONYMOUS),
    )


@caught_by(
    Seeds("Acknowledgement|Log Matching|Commit|Match|Safety|Vote|Election|clock", TWICE),
    Scenario("identity", "the_log_of_an_unfinished_bootstrap_is_discarded"),
)
def clusters_mix(patch):
    """Accepts messages of any cluster whose servers have the same names."""
    patch.setattr(identity, "is_same_bootstrap", lambda *_: True)


@caught_by(Scenario("identity", "the_log_of_an_unfinished_bootstrap_is_discarded"))
def unfinished_bootstrap_kept(patch):
    """Takes the entry of another bootstrap for the leader's, because index and term are equal."""
    patch.setattr(replication, "on_other_bootstrap", replication.on_append_entries)


@caught_by(
    Scenario("identity", "empty_servers_that_hear_of_their_cluster_do_not_bootstrap_another")
)
def second_bootstrap(patch):
    """Empty servers bootstrap a cluster although they hear that it exists."""
    patch.setattr(identity, "_note_existing_cluster", lambda *_: None)


@caught_by(Scenario("validation", "committed_entries_are_verified"))
def committed_entries_trusted(patch):
    """Assumes that entries up to its commit index match the leader's."""
    patch.setattr(validation, "contradicts_commit", lambda *_: False)


@caught_by(Scenario("validation", "no_message_makes_a_core_fail"))
def any_term_accepted(patch):
    """Adopts any term, also the last one that fits into a message."""
    patch.setattr(validation, "TERM_STEP_MAX", 1 << 64)


@caught_by(Scenario("validation", "no_message_makes_a_core_fail"))
def impossible_message_processed(patch):
    """Processes snapshots with impossible indexes, and messages of a second leader of its term."""
    patch.setattr(validation, "_rejection_reason", lambda *_: "")


@caught_by(Scenario("transfer", "a_transfer_whose_target_is_not_elected_fails"))
def transfer_not_confirmed(patch):
    """Reports a transfer as successful although the target has not become leader."""
    patch.setattr(State, "refuse", lambda state, tag, *_: state.effects.append(Answer(tag, 0)))


@caught_by(Scenario("transfer", "a_transfer_waits_for_the_end_of_a_membership_change"))
def transfer_within_a_change(patch):
    """Sends TimeoutNow before it has appended the final configuration."""
    patch.setattr(
        transfer, "is_ready", lambda state, it: state.peers[it.to].match == state.log.last_index
    )


@caught_by(Scenario("transfer", "a_transfer_waits_until_the_log_is_committed"))
def transfer_before_the_commit(patch):
    """Sends TimeoutNow while entries are uncommitted, as 0.10 did."""

    def is_ready(state, it):
        return state.peers[it.to].match == state.log.last_index and not state.log.members.joint

    patch.setattr(transfer, "is_ready", is_ready)


@caught_by(Scenario("transfer", "a_removed_leader_transfers_leadership_at_once"))
def removed_leader_just_leaves(patch):
    """A removed leader lets the others wait for an election timeout."""
    patch.setattr(transfer, "transfer_after_removal", lambda state: None)


@caught_by(Scenario("snapshots", "the_log_is_kept_for_a_follower_that_receives_a_snapshot"))
def log_dropped_during_a_transfer(patch):
    """Compacts the entries that a follower needs after the snapshot that it is receiving."""
    patch.setattr(snapshots, "entries_needed", lambda state, stop, tail: tail)


@caught_by(Seeds("Bounded state"), RAFT_SWEEP)
def log_kept_for_ever(patch):
    """Keeps all entries, in case a follower needs them."""
    patch.setattr(snapshots, "entries_needed", lambda state, stop, tail: stop)


@caught_by(Scenario("snapshots", "a_follower_gets_one_snapshot_at_a_time"))
def two_snapshots_at_once(patch):
    """Sends a snapshot to a follower that is still receiving one."""
    send = replication._send_snapshot

    def mutated(state, name, peer):
        state.snapshot_recipients.clear()
        send(state, name, peer)

    patch.setattr(replication, "_send_snapshot", mutated)


@caught_by(Seeds("Bounded state"), RAFT_SWEEP)
def every_round_remembered(patch):
    """Keeps the time of every heartbeat round."""
    replicate = replication.replicate

    def mutated(state):
        replicate(state)
        state.last_vote_reply_at[str(state.round)] = state.now

    patch.setattr(replication, "replicate", mutated)


@caught_by(
    NamedTest(
        "tests/quorum/objects/test_object_snapshot.py::test_a_state_that_grows_too_deep_keeps_its_log"
    )
)
def snapshot_not_verified(patch):
    """Lets a snapshot replace the log without comparing its copy."""
    for module in ("_values.layouts", "_objects.object_snapshot"):
        patch.setattr(f"quorum.{module}.differ", lambda *_: False)

"""Mutations of replication, of the commit index and of what is applied."""

from __future__ import annotations

from attrs import evolve

from quorum._core import forwarding, majority, replication
from quorum._core.durability import DurabilityGate
from quorum._core.effects import Persist
from quorum._core.log import Log
from quorum._core.majority import reached
from quorum._core.messages import AppendReply, Members
from quorum._core.progress import Mode, Progress
from quorum._core.raft import Raft
from quorum._core.state import State
from quorum._machine.state_machine import CommandMachine, Failed
from tests.mutation.fault_mixes import CHANGES, CRASHES, INSTANT, LOGS, NARROW_LINKS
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

TESTS = "tests/quorum/core/test_replication.py::"


@caught_by(
    Seeds("Acknowledgement"),
    ExhaustiveSearch("Acknowledgement", 2, 6),
    Scenario("paper", "entries_are_acknowledged_when_they_are_durable"),
)
def acknowledged_too_early(patch):
    """A server acknowledges entries that are still on their way to the disk."""
    answer = State.acknowledge
    patch.setattr(
        State,
        "acknowledge",
        lambda state, to, reply, durable: answer(state, to, reply, durable=False),
    )


@caught_by(
    Seeds("Commit|" + LOGS, {"faults": CRASHES, "steps": 800}),
    Scenario("durability", "truncation_lowers_the_durable_index"),
)
def stale_write_trusted(patch):
    """A write that was overtaken by a truncation still counts when it completes."""
    patch.setattr(DurabilityGate, "truncated", lambda _gate, _start: None)


@caught_by(
    Seeds("Commit"),
    ExhaustiveSearch("Commit", 2, 8),
    Scenario("replication", "a_leader_counts_its_own_log_only_as_far_as_it_is_durable"),
)
def own_disk_assumed(patch):
    """The leader counts itself for what its own disk does not have yet."""
    advance = replication.advance_commit

    def mutated(state):
        durable, state.gate.durable = state.gate.durable, state.log.last_index
        advance(state)
        state.gate.durable = durable

    patch.setattr(replication, "advance_commit", mutated)


@caught_by(
    Seeds("State Machine Safety", {"faults": CRASHES}),
    Scenario("replication", "nothing_is_applied_before_it_is_durable_here"),
)
def applied_too_early(patch):
    """A server applies what is committed, but not on its own disk yet."""
    apply = Raft._apply

    def mutated(raft):
        gate = raft._state.gate
        durable, gate.durable = gate.durable, raft._state.log.last_index
        apply(raft)
        gate.durable = durable

    patch.setattr(Raft, "_apply", mutated)


@caught_by(
    Seeds("Commit"),
    ExhaustiveSearch("Commit", 2, 16, {"timeouts": 2, "crashes": 1}),
    Scenario("paper", "an_entry_of_an_older_term_is_not_committed_by_counting"),
)
def old_term_counted(patch):
    """A server commits an entry of an older term because a majority has it (Figure 8)."""
    advance = replication.advance_commit

    def mutated(state):
        start, state.term_start = state.term_start, 0
        advance(state)
        state.term_start = start

    patch.setattr(replication, "advance_commit", mutated)


@caught_by(
    Seeds("Liveness"), Scenario("paper", "an_entry_of_an_older_term_is_not_committed_by_counting")
)
def old_term_stops_commits(patch):
    """Stops at the first entry of an older term instead of committing it with one of its own."""
    advance = replication.advance_commit

    def mutated(state):
        if state.log.term_at(state.commit + 1) == state.term:
            advance(state)

    patch.setattr(replication, "advance_commit", mutated)


@caught_by(Seeds("Commit"), RAFT_SWEEP)
def median_of_the_unsorted(patch):
    """A server takes the middle one of the followers' match indexes without sorting them."""

    def mutated(voters, values, absent):
        return [values.get(voter, absent) for voter in voters][len(voters) // 2]

    patch.setattr(majority, "_majority_value", mutated)


@caught_by(Seeds("Commit", {"faults": CHANGES}), RAFT_SWEEP)
def learners_commit(patch):
    """Learners count for commits."""

    def mutated(members, values, absent):
        voters = (*members.voters, *members.learners)
        return max(reached(it, values, absent) for it in (members, evolve(members, voters=voters)))

    patch.setattr(Members, "counts", lambda *_: True)
    patch.setattr("quorum._core.state.reached", mutated)


@caught_by(
    Seeds("Log Matching"),
    ExhaustiveSearch("Log Matching", 2, 11, {"requests": 1, "repeats": 1}),
    Scenario("paper", "only_new_entries_are_appended"),
)
def matching_truncated(patch):
    """A server truncates whatever follows, although the entries are the same."""
    patch.setattr(Log, "last_matching_index", lambda _log, entries: entries.first - 1)


@caught_by(
    Seeds(LOGS, {"faults": CRASHES, "steps": 800}),
    ExhaustiveSearch("Acknowledgement", 3, 7, {**INSTANT, "crashes": 1}),
    RAFT_SWEEP,
)
def conflict_kept(patch):
    """A server appends only beyond its log's end, and never looks whether what it has agrees."""
    patch.setattr(
        Log, "last_matching_index", lambda log, entries: min(entries.last, log.last_index)
    )


@caught_by(
    Seeds(LOGS + "|Liveness|Cluster clock", {"faults": CRASHES, "steps": 800}),
    NamedTest(
        "tests/quorum/core/test_paper.py::test_entries_after_a_gap_or_a_term_mismatch_are_rejected"
    ),
)
def consistency_unchecked(patch):
    """A server accepts entries whatever comes before them."""
    handle = replication.on_append_entries

    def mutated(state, sender, message):
        term = state.log.term_at(message.previous_index)
        handle(state, sender, message if term is None else evolve(message, previous_term=term))

    patch.setattr(replication, "on_append_entries", mutated)


@caught_by(
    Seeds(LOGS + "|No exception|Persistence"),
    NamedTest(
        "tests/quorum/core/test_paper.py::test_entries_after_a_gap_or_a_term_mismatch_are_rejected"
    ),
)
def unknown_past_trusted(patch):
    """A follower appends entries although it cannot check the entry before them."""
    handle = replication.on_append_entries

    def mutated(state, sender, message):
        log, entries = state.log, message.entries
        if log.term_at(message.previous_index) is None and entries:
            moved = evolve(entries, first=log.last_index + 1)
            message = evolve(
                message,
                previous_index=log.last_index,
                previous_term=log.last_term,
                entries=moved,
            )
        handle(state, sender, message)

    patch.setattr(replication, "on_append_entries", mutated)


@caught_by(
    Seeds("Commit|State Machine Safety", {"faults": CRASHES, "steps": 800}),
    Scenario("paper", "the_commit_index_is_capped_at_the_last_new_entry"),
)
def last_index_committed(patch):
    """A follower sets its commit index to min(leaderCommit, last index of its log)."""
    handle = replication.on_append_entries

    def mutated(state, sender, message):
        handle(state, sender, message)
        state.commit = max(state.commit, min(message.commit, state.log.last_index))

    patch.setattr(replication, "on_append_entries", mutated)


@caught_by(
    Seeds("Commit|State Machine Safety|No exception"),
    Scenario("replication", "the_commit_index_never_falls"),
)
def commit_falls(patch):
    """A follower lowers its commit index after a reordered message."""
    handle = replication.on_append_entries

    def mutated(state, sender, message):
        handle(state, sender, message)
        state.commit = min(message.commit, state.commit)

    patch.setattr(replication, "on_append_entries", mutated)


@caught_by(
    Seeds("Match"), ExhaustiveSearch("Match", 2, 15, {"requests": 1, "heartbeats": 1}), RAFT_SWEEP
)
def match_falls(patch):
    """The leader lowers matchIndex after a reordered reply."""
    handle = Progress.matched

    def mutated(peer, match):
        peer.match = min(peer.match, match)
        return handle(peer, match)

    patch.setattr(Progress, "matched", mutated)


@caught_by(NamedTest(TESTS + "test_replies_of_other_terms"))
def stale_replies_counted(patch):
    """A server counts the answer of a follower to an earlier term of the same leader."""
    receive = Raft._receive

    def mutated(raft, sender, message, server_id):
        if isinstance(message, AppendReply):
            message = evolve(message, term=max(message.term, raft._state.term))
        receive(raft, sender, message, server_id)

    patch.setattr(Raft, "_receive", mutated)


@caught_by(NamedTest(TESTS + "test_replies_of_other_terms"))
def higher_term_in_a_reply_ignored(patch):
    """A server goes on leading although an answer shows that there is a newer term."""
    notice = Raft._step_down_if_newer_term

    def mutated(raft, sender, term):
        if not raft._state.is_leader:
            notice(raft, sender, term)

    patch.setattr(Raft, "_step_down_if_newer_term", mutated)


@caught_by(NamedTest(TESTS + "test_a_reply_from_before_a_peer_was_added_is_ignored"))
def former_incarnation_trusted(patch):
    """A server counts what a server acknowledged before it was removed and added again."""
    patch.setattr(Progress, "first_round", property(lambda _: -1, lambda _, __: None))


@caught_by(Seeds("Liveness"), RAFT_SWEEP)
def refusals_ignored(patch):
    """A server never goes back when a follower refuses: safe, and stuck."""
    handle = replication.on_append_reply

    def mutated(state, sender, reply, origin):
        if reply.match is not None:
            handle(state, sender, reply, origin)

    patch.setattr(replication, "on_append_reply", mutated)


@caught_by(NamedTest(TESTS + "test_a_log_conflict_takes_one_round_trip_per_term"))
def one_step_back(patch):
    """A server goes back one entry for each refusal: a long divergence takes for ever to heal."""
    patch.setattr(Log, "last_index_up_to_term", lambda _log, index, _term: index)


@caught_by(NamedTest(TESTS + "test_a_leader_without_a_majority_refuses_once_its_limit_is_reached"))
def never_overloaded(patch):
    """A server takes proposals without a bound while no majority acknowledges them."""
    patch.setattr(State, "overloaded", property(lambda _: False))


@caught_by(NamedTest(TESTS + "test_the_window_limits_the_messages_in_flight"))
def no_window(patch):
    """A server sends ahead without a bound to a follower that does not answer."""
    ready = Progress.ready

    def mutated(peer, *window):
        return peer.mode is Mode.REPLICATE or ready(peer, *window)

    patch.setattr(Progress, "ready", mutated)


@caught_by(Seeds("Exactly once"), Scenario("forwarding", "a_duplicate_forward_is_appended_once"))
def forwarded_twice(patch):
    """A server appends what a follower passes on once more when the message comes twice."""
    handle = forwarding.on_forward

    def mutated(state, sender, message):
        state.seen_forwards.clear()
        handle(state, sender, message)

    patch.setattr(forwarding, "on_forward", mutated)


@caught_by(
    Seeds("Persistence"), Scenario("replication", "replaced_entries_do_not_return_after_a_restart")
)
def old_tail_kept_on_disk(patch):
    """Overwrites entries on disk without cutting off what came behind the ones replaced."""

    def mutated(disk, entries):
        start = entries.first - disk.first
        stop = start + len(entries)
        disk._terms[start:stop] = entries.terms
        disk._stamps[start:stop] = entries.stamps
        disk._kinds[start:stop] = entries.kinds
        disk._payloads[start:stop] = entries.payloads

    patch.setattr(SimulatedDisk, "_write", mutated)


@caught_by(CrashPoints(), Scenario("replication", "replaced_entries_do_not_return_after_a_restart"))
def tail_forgotten(patch):
    """Restarts without the last entry of its log: a write was reported before it was synced."""
    load = SimulatedDisk.load

    def mutated(disk):
        recovered = load(disk)
        entries = recovered.entries
        if len(entries) == 0 or entries.last == recovered.mark.index:
            return recovered
        return evolve(recovered, entries=entries.slice(entries.first, entries.last))

    patch.setattr(SimulatedDisk, "load", mutated)


@caught_by(
    Seeds("Acknowledgement|Commit|Leader Completeness|State Machine", {"faults": CRASHES}),
    RAFT_SWEEP,
)
def disk_loses_writes(patch):
    """A server reports one write in ten as durable although its entries are lost."""
    carry_out, calls = SimulatedDisk.execute, [0]

    def mutated(disk, order):
        calls[0] += 1
        if isinstance(order, Persist) and calls[0] % 10 == 0:
            order = evolve(order, entries=None)
        carry_out(disk, order)

    patch.setattr(SimulatedDisk, "execute", mutated)


class Raising(CommandMachine):
    """Refuses some commands, by raising."""

    def __init__(self):
        self.count = 0

    def command(self, entry):
        if entry.payload == b"bad":
            raise ValueError("bad")
        self.count += 1
        return self.count

    def snapshot(self):
        return b"%d" % self.count

    def restore(self, snapshot):
        self.count = int(snapshot)


@caught_by(
    Seeds(
        "State Machine Safety",
        {"machine": Raising, "command": lambda chance: chance.choice((b"good", b"good", b"bad"))},
    ),
    NamedTest("tests/quorum/machine/test_state_machine.py::test_a_command_that_raises_fails_alone"),
)
def raising_command_ends_the_run(patch):
    """A command that raises takes down those that came with it, differently on every replica."""

    def mutated(machine, entries):
        results, raised = [], False
        for entry in entries:
            result = Failed("skipped") if raised else machine._apply_or_fail(entry)
            raised = raised or isinstance(result, Failed)
            results.append(result)
        return results

    patch.setattr(CommandMachine, "apply", mutated)


@caught_by(
    Seeds("Bounded traffic", NARROW_LINKS),
    Scenario("progress", "probing_sends_one_message_at_a_time"),
)
def probe_repeated_at_each_heartbeat(patch):
    """A leader sends its probe again at each heartbeat, until the follower has answered."""
    check_timers, sent = Raft._check_timers, Progress.sent

    def unpause(raft):
        check_timers(raft)
        for peer in raft._state.peers.values():
            peer.paused = peer.paused and not raft._state.heartbeat_due

    def stay(peer, last, size):
        sent(peer, peer.next - 1 if peer.mode is Mode.PROBE else last, size)

    patch.setattr(Raft, "_check_timers", unpause)
    patch.setattr(Progress, "sent", stay)


@caught_by(
    Seeds("Bounded traffic", NARROW_LINKS),
    Scenario("snapshots", "a_rejection_from_before_the_snapshot_does_not_cause_another"),
)
def probe_repeated_at_each_rejection(patch):
    """A leader sends its probe again for each rejection of a message from before that probe."""
    handle = replication.on_append_reply

    def mutated(state, *arguments):
        for peer in state.peers.values():
            peer.stale_round = -1
        handle(state, *arguments)

    patch.setattr(replication, "on_append_reply", mutated)


@caught_by(Scenario("forwarding", "a_refused_command_is_not_appended_by_a_very_late_copy"))
def old_forwards_forgotten(patch):
    """A leader takes a forwarded request for new if many others came after its first copy."""
    forget = forwarding._evict_oldest_request

    def mutated(state):
        forget(state)
        state.evicted_forwards.clear()

    patch.setattr(forwarding, "_evict_oldest_request", mutated)

"""Mutations of the read lease, in the order of `quorum._core.lease`."""

from __future__ import annotations

from math import inf

from attrs import evolve

from quorum._core import lease, membership, reads
from quorum._server.lease_reads import LeaseReads
from quorum._server.loop import Loop
from tests.mutation.fault_mixes import LEASES, WITHIN_LEASES
from tests.mutation.framework import NamedTest, Scenario, Seeds, caught_by

DRIVER = "tests/quorum/server/test_lease_reads.py::"


def _test(name):
    return Scenario("lease", name)


def _seeds(faults=WITHIN_LEASES):
    return Seeds("Read lease", {"config": LEASES, "faults": faults, "steps": 800})


@caught_by(_test("a_lease_counts_from_the_beginning_of_its_read"))
def lease_counts_from_the_answer(patch):
    """A lease counts from the confirmation of its read."""
    take = lease.acquire
    patch.setattr(lease, "acquire", lambda state, _, length: take(state, state.now, length))


@caught_by(_test("a_leader_without_a_majority_grants_no_lease"))
def lease_without_confirmation(patch):
    """A leader grants a lease without asking whether it still leads."""
    patch.setattr(reads, "request_proves_term", lambda *_: True)


@caught_by(_test("ordinary_reads_neither_use_a_lease_nor_ask_for_one"))
def every_read_uses_the_lease(patch):
    """A read depends on clocks although its caller has not allowed that."""
    read = reads.on_read_requested
    patch.setattr(reads, "on_read_requested", lambda state, it: read(state, evolve(it, lease=True)))


@caught_by(
    _test("a_new_leader_waits_for_the_lease_of_the_old_one"),
    _test("the_target_of_a_transfer_waits_for_older_leases"),
    _test("a_sole_voter_that_restarts_waits_for_its_learner"),
    _seeds(),
)
def new_leader_ignores_leases(patch):
    """Rule 1: a new leader commits at once."""
    patch.setattr(lease, "await_older_leases", lambda _: None)


@caught_by(_test("a_commit_waits_for_a_silent_lease_holder"), _seeds())
def commit_without_holders(patch):
    """Rule 2: a leader commits what a holder lacks."""

    def mutated(state, index):
        return 0 if lease.UNKNOWN_HOLDERS in state.lease_holders else index

    patch.setattr(lease, "committable", mutated)


@caught_by(_test("a_commit_waits_for_a_removed_lease_holder"))
def removed_holder_forgotten(patch):
    """Rule 2: a leader waits only for holders that are still members."""
    acknowledged = lease._acknowledged_index

    def mutated(state, name, server_id):
        return inf if name and name not in state.peers else acknowledged(state, name, server_id)

    patch.setattr(lease, "_acknowledged_index", mutated)


@caught_by(_test("another_server_id_cannot_acknowledge_for_a_lease_holder"))
def holder_known_by_name(patch):
    """Rule 2: the acknowledgements of a new disk count for the lease of the old one."""
    patch.setattr(
        lease, "_acknowledged_index", lambda it, name, _: it.peers[name].match if name else 0
    )


def _grant_if(patch, condition):
    def mutated(state, name, server_id):
        length = lease.grantable_length(state) if condition(state, name) else 0.0
        state.lease_holders[name, server_id] = state.now + lease.CLOCK_RATIO_MAX * length
        return length

    patch.setattr(lease, "grant", mutated)


@caught_by(_test("a_follower_that_lacks_a_commit_gets_no_lease"), _seeds())
def lease_for_a_follower_behind(patch):
    """Rule 3: a follower gets a lease although it lacks committed entries."""
    _grant_if(patch, lambda *_: True)


@caught_by(_test("a_lease_holder_with_a_slow_disk_delays_commits_once"))
def slow_holder_renewed(patch):
    """Rule 3: a holder for which commits wait gets one lease after another."""
    _grant_if(patch, lambda state, name: state.peers[name].match >= state.commit)


@caught_by(_test("a_lease_read_waits_for_acknowledged_entries"), _seeds())
def holder_ignores_its_acknowledgements(patch):
    """Rule 4: a holder waits only for the entries that it knows to be committed."""
    patch.setattr(lease, "lease_end", lambda state: state.lease[1])


@caught_by(
    _test("a_lease_read_waits_for_the_state_machine"),
    _test("a_lease_read_waits_until_a_snapshot_is_restored"),
    _seeds(),
)
def lease_read_ahead_of_the_machine(patch):
    """Rule 4: a holder reads although committed entries are not applied."""
    patch.setattr(lease, "readable_until", lease.lease_end)


@caught_by(NamedTest(DRIVER + "test_the_published_lease_is_withdrawn_before_a_message_is_sent"))
def lease_published_after_the_messages(patch):
    """Rule 4: readers in other processes learn of an entry only after it was acknowledged."""
    after_step, perform = LeaseReads.after_step, Loop._perform

    def mutated(loop, *arguments):
        events = perform(loop, *arguments)
        after_step(loop.lease_reads)
        return events

    patch.setattr(LeaseReads, "after_step", lambda _: None)
    patch.setattr(Loop, "_perform", mutated)


@caught_by(_test("a_sole_voter_that_restarts_waits_for_its_learner"))
def length_from_the_settings(patch):
    """Rule 5: a new leader waits as long as its own settings say."""

    def mutated(state):
        wait = lease.CLOCK_RATIO_MAX * (state.config.read_lease or 0)
        state.lease_holders[lease.UNKNOWN_HOLDERS] = state.now + wait

    patch.setattr(lease, "await_older_leases", mutated)


@caught_by(_test("an_uncommitted_lease_duration_is_not_granted"))
def uncommitted_length_granted(patch):
    """Rule 5: a leader grants a length as soon as it has appended it."""
    patch.setattr(lease, "grantable_length", lambda state: state.log.members.read_lease)


@caught_by(_test("the_lease_duration_is_fixed_until_all_leases_expire"))
def length_changed_within_a_lease(patch):
    """Rule 5: a leader switches leases off while some still last."""

    def mutated(state):
        members, wanted = state.log.members, lease._shortest_lease_length(state)
        if wanted != members.read_lease and state.is_config_committed:
            membership.append_configuration(state, evolve(members, read_lease=wanted))

    patch.setattr(lease, "update_length", mutated)


@caught_by(_test("leases_begin_when_all_members_have_asked_for_them"))
def length_chosen_by_the_leader(patch):
    """A leader switches leases on although a member may run 0.4."""
    patch.setattr(lease, "_shortest_lease_length", lambda state: state.config.read_lease)


@caught_by(
    _test("a_commit_waits_for_a_silent_lease_holder"),
    _test("the_target_of_a_transfer_waits_for_older_leases"),
    _seeds(),
)
def no_margin_for_clocks(patch):
    """A leader assumes that the holder's clock is as fast as its own."""
    patch.setattr(lease, "CLOCK_RATIO_MAX", 1.0)


@caught_by(_seeds(faults=evolve(WITHIN_LEASES, drift=0.5)))
def clocks_beyond_the_bound(_patch):
    """The code is intact, but one clock runs up to three times as fast as another."""


@caught_by(NamedTest(DRIVER + "test_a_suspended_leader_does_not_trust_its_expired_lease"))
def lease_read_ignores_the_clock(patch):
    """A server trusts its lease until the core takes its next step."""
    patch.setattr(LeaseReads, "read", lambda self: self._core.leased_index()[0])

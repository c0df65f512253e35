"""Mutations of the rules by which a follower commits before its leader (`extensions.offers`)."""

from __future__ import annotations

from attrs import evolve

from quorum._core import election, reads
from quorum._core.extensions import offers, repair
from quorum._core.log import Log
from quorum._core.majority import won
from quorum._core.state import State
from tests.mutation.framework import ExhaustiveSearch, Scenario, caught_by

ONE_WRITE = {"established": True, "timeouts": 0, "requests": 1}
ONE_READ = {**ONE_WRITE, "reads": 1, "follower_reads": True, "instant_disks": True}
BOTH_DISKS = Scenario("offers", "a_commit_waits_for_both_disks")
EVERY_READ = Scenario("offers", "a_read_at_any_server_sees_what_only_a_follower_has_committed")
LOST_ENTRIES = Scenario("offers", "a_read_does_not_wait_for_ever_for_offered_entries_that_are_lost")


def _mislead(patch, module, function_name, false_fact):
    """While a function runs, set the object, attribute and value from `false_fact(state)`."""
    function = getattr(module, function_name)

    def mutated(state, *arguments):
        with patch.context() as inner:
            inner.setattr(*false_fact(state))
            function(state, *arguments)

    patch.setattr(module, function_name, mutated)


def _all_is_durable(state):
    return state.gate, "durable", state.log.last_index


def _nothing_is_offered(state):
    return state, "offered", 0


@caught_by(BOTH_DISKS, ExhaustiveSearch("Commit", 3, 8, {**ONE_WRITE, "requests": 2}))
def offer_before_the_sync(patch):
    """A leader offers entries that are not on its disk yet."""
    _mislead(patch, offers, "send", _all_is_durable)


@caught_by(BOTH_DISKS, ExhaustiveSearch("Commit", 3, 4, ONE_WRITE))
def offer_accepted_before_the_sync(patch):
    """A follower commits offered entries that are not on its disk yet."""
    _mislead(patch, offers, "commit_if_durable", _all_is_durable)


@caught_by(
    Scenario("offers", "only_a_voter_that_completes_a_majority_gets_an_offer"),
    ExhaustiveSearch("Commit", 4, 5, ONE_WRITE),
)
def offer_without_a_majority(patch):
    """A leader makes offers to learners, and among more than three voters."""
    patch.setattr(offers, "won", lambda *_: True)


@caught_by(Scenario("offers", "only_a_follower_with_a_caller_or_a_watch_gets_an_offer"))
def offer_to_an_idle_follower(patch):
    """A leader makes offers to a follower at which nobody waits, and its reads wait for them."""
    patch.setattr(offers, "_is_worth_offering", lambda *_: True)


@caught_by(Scenario("offers", "a_new_disk_gets_no_offer_before_its_vote_counts"))
def offer_to_a_new_disk(patch):
    """A leader makes offers to a disk that the configuration does not name."""
    patch.setattr(offers, "won", lambda members, votes: won(members, dict.fromkeys(votes, True)))


@caught_by(Scenario("offers", "an_offer_for_another_disk_is_ignored"))
def offer_accepted_by_a_twin(patch):
    """A follower accepts an offer for another process of its name."""
    handle = offers.on_commit_offer

    def mutated(state, offer):
        handle(state, evolve(offer, server_id=state.identity.server_id))

    patch.setattr(offers, "on_commit_offer", mutated)


@caught_by(Scenario("offers", "nothing_is_offered_while_the_members_change"))
def offer_during_a_change(patch):
    """A leader makes offers before it has committed its configuration."""
    _mislead(patch, offers, "send", lambda _: (State, "is_config_committed", True))


@caught_by(Scenario("offers", "an_offer_does_not_commit_another_entry_at_its_index"))
def offer_accepted_for_any_entry(patch):
    """A follower accepts an offer although its log differs from the leader's."""
    _mislead(
        patch, offers, "commit_if_durable", lambda state: (Log, "term_at", lambda *_: state.term)
    )


@caught_by(Scenario("offers", "an_offer_ends_with_its_term"))
def offer_accepted_in_a_later_term(patch):
    """A follower accepts an offer after it has left that term."""
    _mislead(
        patch, offers, "commit_if_durable", lambda state: (state, "term", state.received_offer[0])
    )


@caught_by(Scenario("offers", "a_cluster_with_leases_makes_no_offers"))
def offer_despite_leases(patch):
    """A leader makes offers although servers read under leases."""

    def no_leases(state):
        return Log, "members", evolve(state.log.members, read_lease=0.0)

    _mislead(patch, offers, "send", no_leases)


@caught_by(
    EVERY_READ,
    Scenario("offers", "a_read_does_not_share_the_index_of_a_read_from_before_the_offer"),
    ExhaustiveSearch("Read linearizability", 3, 6, ONE_READ),
)
def offer_ignored_by_the_leaders_read(patch):
    """A read at the leader misses an entry that only a follower has committed."""
    _mislead(patch, reads, "begin", _nothing_is_offered)


@caught_by(EVERY_READ, ExhaustiveSearch("Read linearizability", 3, 7, ONE_READ))
def offer_ignored_by_a_followers_read(patch):
    """A read at one follower misses an entry that only the other one has committed."""
    _mislead(patch, reads, "on_read_index", _nothing_is_offered)


@caught_by(
    Scenario("offers", "a_follower_that_is_ahead_of_the_leader_gets_a_state_that_is_new_enough")
)
def offer_ignored_by_a_repair(patch):
    """A leader keeps sending a snapshot that is older than what the follower has applied."""
    _mislead(patch, repair, "on_state_needed", _nothing_is_offered)


@caught_by(LOST_ENTRIES)
def offer_awaited_after_stepping_down(patch):
    """A leader releases a read before its index is committed, so a step-down leaves it waiting."""
    _mislead(patch, reads, "confirm", lambda state: (state, "commit", state.commit_bound))


@caught_by(LOST_ENTRIES)
def offer_awaited_by_stale_reads(patch):
    """A follower keeps a former leader's read index, which may never be committed."""
    _mislead(patch, reads, "abort_requests", lambda state: (state, "last_confirmed_read", (0, 0)))


@caught_by(Scenario("offers", "a_leader_forgets_the_offers_of_its_earlier_term"))
def offer_outlives_its_term(patch):
    """A leader's reads wait for entries that it offered in an earlier term, and has lost."""
    _mislead(patch, election, "become_leader", _nothing_is_offered)

"""The mutation table of gossip: `python -m tests.mutation.gossip` breaks each rule once.

Each mutation is a mistake that a developer could make. The simulator must find it within some
seeds, by an invariant that depends on the rule. The simulated members always have room for all
updates, so the rules about priorities name the unit test that must fail.
"""

from __future__ import annotations

import random
import re
import sys
from collections.abc import Callable
from functools import partial
from math import inf
from typing import Any

import pytest
from attrs import evolve, frozen

from quorumkit._system import keep_alive
from rumor._core import (
    anti_entropy,
    broadcasts,
    crashes,
    isolation,
    join,
    lazy_push,
    leave,
    probe,
    swim,
    updates,
    user_events,
)
from rumor._core.awareness import Awareness
from rumor._core.broadcasts import Backlog, Priority
from rumor._core.event_ledger import EventLedger, OriginProgress
from rumor._core.members import LIVE, Members, supersedes
from rumor._core.messages import Alive, Dead, Health, Incarnation, Name, Peer, UserEvent
from rumor._core.schedule import Schedule
from rumor._core.state import State
from rumor._core.suspicion import Suspicion
from rumor._core.swim import Swim
from rumor._trio import stream_transport
from tests.mutation.framework import Mutation, NamedTest, Verdict, caught_by
from tests.simulation.gossip import Report, run
from tests.simulation.gossip.scenarios.isolation import measure

SEEDS_MAX = 60
"""Most mutations need far fewer, but the random choices change with the simulator."""

PERIODS = 60.0


@frozen
class Chaos:
    """Runs of the gossip simulator until a seed violates an invariant that depends on the rule."""

    promises: str
    """A regular expression for the names of these invariants."""
    simulate: Callable[..., Report] = run

    def detect(self, mutation: Mutation) -> Verdict:
        """See `Detector.detect`."""
        with pytest.MonkeyPatch.context() as patch:
            mutation.apply(patch)
            for count in range(1, SEEDS_MAX + 1):
                violations = self.simulate(count - 1, periods=PERIODS).violations
                if violations:
                    promise = violations[0].promise
                    caught = re.fullmatch(self.promises, promise) is not None
                    return Verdict(f"simulation: {promise}", caught, count)
        return Verdict(f"simulation: {self.promises}", caught=False, seeds=SEEDS_MAX)


@frozen
class Twice:
    """Two runs of one seed, which must be identical."""

    def detect(self, mutation: Mutation) -> Verdict:
        """See `Detector.detect`."""
        with pytest.MonkeyPatch.context() as patch:
            mutation.apply(patch)
            differ = run(0, periods=20).digests != run(0, periods=20).digests
        return Verdict("simulation: two runs of one seed", differ, 1)


@frozen
class Absences:
    """Runs in which members are isolated or suspended, until one has a false failure report."""

    kind: str
    members: int

    def detect(self, mutation: Mutation) -> Verdict:
        """See `Detector.detect`."""
        by = f"simulation: false failure reports, {self.kind}"
        with pytest.MonkeyPatch.context() as patch:
            mutation.apply(patch)
            for count in range(1, SEEDS_MAX + 1):
                failed, _, _ = measure((self.kind, self.members, count))
                if failed:
                    return Verdict(by, caught=True, seeds=count)
        return Verdict(by, caught=False, seeds=SEEDS_MAX)


def named(test: str) -> NamedTest:
    """Return the detector for a unit test of the core, which must fail."""
    return NamedTest(f"tests/rumor/core/{test}", table="tests.mutation.gossip")


def nothing(*_: object) -> None:
    """Do nothing, in place of a rule."""


# --- which update is newer --------------------------------------------------------------------


@caught_by(
    Chaos("Transition|Walk|Storm"),
    named("test_crashes.py::test_a_dead_message_reaches_a_member_that_missed_the_accusation"),
)
def equal_updates_replace(patch: pytest.MonkeyPatch) -> None:
    """An update that is equal to the record counts as newer, and is passed on again."""

    def mutated(incarnation: Incarnation, health: Health, *, current: Peer) -> bool:
        return (incarnation, health) >= (current.incarnation, current.health)

    patch.setattr(updates, "supersedes", mutated)


@caught_by(Chaos("Transition"), named("test_updates.py::test_a_newer_suspicion_starts_afresh"))
def alive_clears_its_suspicion(patch: pytest.MonkeyPatch) -> None:
    """An old Alive clears a suspicion of the same incarnation."""

    def mutated(incarnation: Incarnation, health: Health, *, current: Peer) -> bool:
        cleared = (current.incarnation, Health.ALIVE, Health.SUSPECT)
        if (incarnation, health, current.health) == cleared:
            return True
        return (incarnation, health) > (current.incarnation, current.health)

    patch.setattr(updates, "supersedes", mutated)


@caught_by(
    Chaos("Incarnation|Transition|Liveness|Convergence"),
    named("test_leave.py::test_a_live_member_refutes_a_force_leave"),
)
def health_over_incarnation(patch: pytest.MonkeyPatch) -> None:
    """Health overrides incarnation, so that no member can refute an accusation."""

    def mutated(_: Incarnation, health: Health, *, current: Peer) -> bool:
        return health > current.health

    patch.setattr(updates, "supersedes", mutated)


@caught_by(Chaos("Convergence"), named("test_leave.py::test_a_live_member_refutes_a_force_leave"))
def dead_never_return(patch: pytest.MonkeyPatch) -> None:
    """A dead member cannot return with a larger incarnation: partitions never heal."""

    def mutated(incarnation: Incarnation, health: Health, *, current: Peer) -> bool:
        return current.health in LIVE and (incarnation, health) > (
            current.incarnation,
            current.health,
        )

    patch.setattr(updates, "supersedes", mutated)


@caught_by(named("test_leave.py::test_force_leave_of_a_dead_member_spreads_to_all"))
def death_over_leave(patch: pytest.MonkeyPatch) -> None:
    """A death overrides a leave message: a member that left stays in the list as failed."""
    order = (Health.ALIVE, Health.SUSPECT, Health.LEFT, Health.DEAD)

    def mutated(incarnation: Incarnation, health: Health, *, current: Peer) -> bool:
        mine, theirs = order.index(health), order.index(current.health)
        return (incarnation, mine) > (current.incarnation, theirs)

    patch.setattr(updates, "supersedes", mutated)


# --- suspicion and refutation -----------------------------------------------------------------


@caught_by(
    Chaos("Liveness"), named("test_updates.py::test_refutation_does_not_depend_on_the_accuser")
)
def accusation_not_refuted(patch: pytest.MonkeyPatch) -> None:
    """A member does not answer an accusation against itself."""
    patch.setattr(updates, "_refute", nothing)


@caught_by(
    Chaos("Liveness"),
    named("test_updates.py::test_an_accusation_is_refuted_with_a_larger_incarnation"),
)
def refutation_with_old_incarnation(patch: pytest.MonkeyPatch) -> None:
    """A refutation has the incarnation of the accusation, so that other members ignore it."""

    def mutated(state: State, _: Incarnation) -> None:
        updates.replace_record(state, state.members.myself)

    patch.setattr(updates, "_refute", mutated)


@caught_by(
    Chaos("Liveness|Walk"), named("test_updates.py::test_refutation_does_not_depend_on_the_accuser")
)
def accusation_accepted(patch: pytest.MonkeyPatch) -> None:
    """A member that is accused marks itself as dead."""

    def mutated(state: State, incarnation: Incarnation) -> None:
        mine = state.members.myself
        if not state.has_left and incarnation >= mine.incarnation:
            updates.replace_record(state, evolve(mine, health=Health.DEAD, accuser="somebody"))

    patch.setattr(updates, "_refute", mutated)


@caught_by(
    Chaos("Completeness|Convergence"),
    named("test_isolation.py::test_a_member_that_pauses_again_and_again_still_reports_a_failure"),
)
def suspicion_without_end(patch: pytest.MonkeyPatch) -> None:
    """A suspicion never ends."""
    patch.setattr(updates, "on_suspicion_expired", nothing)


@caught_by(
    Chaos("Storm|Completeness|Convergence"),
    named("test_suspicion.py::test_each_accuser_counts_once"),
)
def suspicion_restarted(patch: pytest.MonkeyPatch) -> None:
    """A repeated accusation counts as a new one: it is passed on, and no suspicion ends."""

    def mutated(suspicion: Suspicion, accuser: Name) -> bool:
        suspicion.accusers[accuser] = None
        suspicion.timeout_max = suspicion.timeout_min = suspicion.timeout_min + 1_000.0
        return True

    patch.setattr(Suspicion, "confirm", mutated)


@caught_by(
    Chaos("Refutation|Walk"),
    named("test_updates.py::test_a_restarted_member_learns_the_incarnation_to_beat"),
)
def death_believed_at_once(patch: pytest.MonkeyPatch) -> None:
    """The deaths that an isolated member reports when it returns take effect at once."""

    def mutated(state: State, dead: Dead) -> None:
        current = state.members.get(dead.name)
        if current is not None and supersedes(dead.incarnation, Health.DEAD, current=current):
            updates.replace_record(state, evolve(current, health=Health.DEAD, accuser=dead.accuser))

    patch.setattr(updates, "_on_dead", mutated)


@caught_by(
    Absences("suspended", 20),
    named("test_isolation.py::test_a_suspended_machine_reports_no_failure_when_it_runs_again"),
)
def suspicions_end_during_suspension(patch: pytest.MonkeyPatch) -> None:
    """A suspended machine reports failures of members whose answers it could not receive."""
    patch.setattr(isolation, "on_late_step", nothing)


@caught_by(named("test_isolation.py::test_suspicion_timeouts_restart_after_an_isolation"))
def suspicions_end_during_isolation(patch: pytest.MonkeyPatch) -> None:
    """A member reports failures at the end of its isolation, before others can refute."""
    patch.setattr(isolation, "on_message", nothing)


@caught_by(
    named("test_isolation.py::test_an_isolated_member_leaves_its_accusations_out_of_exchanges")
)
def accusations_not_withheld(patch: pytest.MonkeyPatch) -> None:
    """An isolated member spreads its accusations as soon as it reaches another member."""
    replace_record = updates.replace_record
    patch.setattr(updates, "replace_record", lambda state, peer, **_: replace_record(state, peer))


@caught_by(
    Chaos("Walk"), named("test_updates.py::test_each_state_change_causes_one_matching_notification")
)
def user_not_notified(patch: pytest.MonkeyPatch) -> None:
    """The member list changes without a notification."""
    patch.setattr(updates, "_notify", nothing)


# --- records and names ------------------------------------------------------------------------


@caught_by(Chaos("Transition"), named("test_updates.py::test_new_metadata_is_a_new_incarnation"))
def metadata_with_old_incarnation(patch: pytest.MonkeyPatch) -> None:
    """New metadata has the old incarnation, so that some members never receive it."""

    def mutated(state: State, meta: bytes) -> None:
        updates.replace_record(state, evolve(state.members.myself, meta=meta))

    patch.setattr(updates, "set_meta", mutated)


@caught_by(
    Chaos("Authenticity|Transition"),
    named("test_conflicts.py::test_a_name_used_twice_is_reported_and_the_first_owner_stays"),
)
def name_taken(patch: pytest.MonkeyPatch) -> None:
    """Another process takes over the name of a living member."""

    def mutated(state: State, alive: Alive) -> None:
        current = state.members.get(alive.name)
        if current is None or alive.incarnation > current.incarnation:
            peer = Peer(alive.name, alive.address, alive.incarnation, Health.ALIVE, alive.meta)
            updates.replace_record(state, evolve(peer, run_id=alive.run_id))

    patch.setattr(updates, "_on_alive", mutated)


@caught_by(Chaos("Forgetting"), named("test_updates.py::test_a_new_member_replaces_a_tombstone"))
def tombstones_stay(patch: pytest.MonkeyPatch) -> None:
    """Dead members are never removed: the list grows with each member that is replaced."""
    patch.setattr(updates, "reap", nothing)


@caught_by(Chaos("Walk"), named("test_updates.py::test_tombstones_are_reaped_in_time"))
def reaped_without_notification(patch: pytest.MonkeyPatch) -> None:
    """A member is removed from the list without a notification."""

    def mutated(state: State, name: Name) -> None:
        state.members.remove(name)

    patch.setattr(updates, "reap", mutated)


# --- probes -----------------------------------------------------------------------------------


@caught_by(
    Chaos("Completeness|Convergence"),
    named("test_probe.py::test_a_failed_probe_and_each_missing_nack_worsen_local_health"),
)
def failed_probe_ignored(patch: pytest.MonkeyPatch) -> None:
    """A failed probe leads to no suspicion."""
    patch.setattr(probe, "_on_probe_failed", nothing)


@caught_by(
    Chaos("Completeness|Convergence"),
    named("test_probe.py::test_a_silent_helper_is_probed_next_and_not_asked_again"),
)
def one_round_of_probes(patch: pytest.MonkeyPatch) -> None:
    """The list of targets is not filled again: each member is probed once."""

    def mutated(state: State) -> Name | None:
        while state.probe_order:
            name = state.probe_order.pop()
            if (peer := state.members.get(name)) is not None and peer.health in LIVE:
                return name
        return None

    patch.setattr(probe, "_next_target", mutated)


@caught_by(
    Chaos("Exception|Rest|Leave"),
    named("test_probe.py::test_an_indirect_ack_is_relayed_with_the_original_sequence_number"),
)
def any_ack_ends_the_probe(patch: pytest.MonkeyPatch) -> None:
    """Any ack ends the probe, regardless of its sender and sequence number."""

    def mutated(state: State, _: object) -> None:
        state.probe = None

    patch.setattr(probe, "on_ack", mutated)


@caught_by(Chaos("Bounds"), named("test_awareness.py::test_score_stays_within_its_bounds"))
def health_without_bound(patch: pytest.MonkeyPatch) -> None:
    """The health score has no limit: after a bad minute a member hardly probes any more."""

    def mutated(awareness: Awareness, points: int = 1) -> None:
        awareness.score += points

    patch.setattr(Awareness, "raise_score", mutated)


@caught_by(named("test_probe.py::test_a_failed_probe_and_each_missing_nack_worsen_local_health"))
def dead_helpers_count(patch: pytest.MonkeyPatch) -> None:
    """The silence of dead members worsens local health, so that a mass failure is detected late."""
    patch.setattr(Awareness, "record_failed_probe", lambda awareness, *_: awareness.raise_score())


# --- anti-entropy, reconnecting and leaving ---------------------------------------------------


@caught_by(
    Chaos("Reconnect"),
    named("test_join.py::test_failed_members_are_tried_again_whatever_the_size_of_the_cluster"),
)
def no_reconnect(patch: pytest.MonkeyPatch) -> None:
    """Failed members and seeds are not tried again: partitions never heal."""
    patch.setattr(join, "reconnect", nothing)


@caught_by(
    Chaos("Fingerprint"),
    named("test_anti_entropy.py::test_a_list_that_has_changed_is_no_longer_the_same"),
)
def one_fingerprint(patch: pytest.MonkeyPatch) -> None:
    """All lists have the same fingerprint, so no difference is found."""
    patch.setattr(anti_entropy, "fingerprint", lambda *_: bytes(16))


@caught_by(named("test_anti_entropy.py::test_a_digest_is_followed_by_a_push_of_the_delta"))
def differences_not_sent(patch: pytest.MonkeyPatch) -> None:
    """Two members compare their lists, but do not send what differs."""
    patch.setattr(anti_entropy, "compare", lambda *_, **__: ([], []))


@caught_by(Chaos("Liveness|Walk"), named("test_leave.py::test_a_member_that_has_left_stays_left"))
def leave_as_death(patch: pytest.MonkeyPatch) -> None:
    """A member that leaves tells the others that it is dead."""

    def mutated(state: State, peer: Peer) -> None:
        updates.replace_record(state, evolve(peer, health=Health.DEAD, accuser=peer.name))

    patch.setattr(leave, "replace_record", mutated)


@caught_by(Chaos("Walk|Leave"), named("test_leave.py::test_a_leave_completes_after_enough_acks"))
def leave_not_sent(patch: pytest.MonkeyPatch) -> None:
    """A member leaves without telling the others."""

    def mutated(state: State, peer: Peer) -> None:
        state.members.put(peer, state.now)

    patch.setattr(leave, "replace_record", mutated)


# --- user events ------------------------------------------------------------------------------


@caught_by(
    Chaos("Once"),
    named("test_event_ledger.py::test_eviction_of_event_senders_is_independent_of_arrival_order"),
)
def event_delivered_twice(patch: pytest.MonkeyPatch) -> None:
    """An event is delivered again each time it arrives."""
    patch.setattr(EventLedger, "is_new", lambda *_: True)


@caught_by(Chaos("Delivery"), named("test_user_events.py::test_two_equal_events_are_two_events"))
def equal_events_merged(patch: pytest.MonkeyPatch) -> None:
    """Two events with the same name and payload count as one."""
    on_event = user_events.on_event

    def mutated(state: State, event: UserEvent, **options: bool) -> None:
        known = state.user_events.values()
        if all((seen.name, seen.payload) != (event.name, event.payload) for seen in known):
            on_event(state, event, **options)

    patch.setattr(user_events, "on_event", mutated)


@caught_by(
    Chaos("Loss"),
    named("test_user_events.py::test_an_event_that_no_member_can_supply_is_reported_lost"),
)
def loss_not_reported(patch: pytest.MonkeyPatch) -> None:
    """A member gives up events without telling its user."""
    patch.setattr(user_events, "_report_lost_events", nothing)


@caught_by(
    Chaos("Loss"),
    NamedTest(
        "tests/simulation/test_rumor_chaos.py::test_invariants_hold", table="tests.mutation.gossip"
    ),
)
def last_events_not_missed(patch: pytest.MonkeyPatch) -> None:
    """Only a later event of its series reveals a loss, so that of the last ones stays unknown."""
    patch.setattr(user_events, "after_exchange", nothing)


@caught_by(Chaos("Loss"), named("test_event_ledger.py::test_only_missing_events_count_as_lost"))
def delivered_events_reported(patch: pytest.MonkeyPatch) -> None:
    """Events that arrived behind a gap are reported as lost together with the gap."""
    skip_to = OriginProgress.skip_to

    def mutated(series: OriginProgress, count: int) -> int:
        lost = max(0, count - series.count)
        skip_to(series, count)
        return lost

    patch.setattr(OriginProgress, "skip_to", mutated)


@caught_by(
    Chaos("Loss|Once|Delivery"), named("test_user_events.py::test_two_equal_events_are_two_events")
)
def series_survives_restart(patch: pytest.MonkeyPatch) -> None:
    """A new process numbers its events like the former one, so they count as duplicates."""
    patch.setattr(swim, "crc32", lambda _: 0)


@caught_by(named("test_user_events.py::test_an_event_that_no_member_can_supply_is_reported_lost"))
def gap_stays_open(patch: pytest.MonkeyPatch) -> None:
    """A member waits for ever for an event that died with its origin."""
    patch.setattr(user_events, "_track_gap", nothing)


@caught_by(named("test_lazy_push.py::test_missed_events_are_requested_one_call_at_a_time"))
def missed_event_not_requested(patch: pytest.MonkeyPatch) -> None:
    """A member that learns of a missed event waits for the next comparison of lists."""
    patch.setattr(lazy_push, "request_events", nothing)


@caught_by(named("test_queries.py::test_a_query_is_not_gossiped_after_its_timeout"))
def ended_query_is_gossiped(patch: pytest.MonkeyPatch) -> None:
    """A member passes on a query that has ended."""
    patch.setattr(State, "stop_gossiping", nothing)


# --- priorities -------------------------------------------------------------------------------


@caught_by(named("test_broadcasts.py::test_no_priority_starves"))
def urgent_always_first(patch: pytest.MonkeyPatch) -> None:
    """Urgent items always come first: under churn, user events are never sent."""
    patch.setattr(broadcasts, "_ORDERS", [tuple(Priority)] * len(broadcasts.PRIORITY_ROTATION))


@caught_by(named("test_broadcasts.py::test_no_priority_starves"))
def user_events_first(patch: pytest.MonkeyPatch) -> None:
    """User events always come first: with many of them, refutations are never sent."""
    patch.setattr(
        broadcasts, "_ORDERS", [tuple(reversed(Priority))] * len(broadcasts.PRIORITY_ROTATION)
    )


@caught_by(named("test_updates.py::test_the_priority_of_an_update_depends_on_its_effect"))
def all_updates_alike(patch: pytest.MonkeyPatch) -> None:
    """A refutation waits behind all suspicions."""
    patch.setattr(updates, "_priority_of", lambda *_: Priority.SUSPICION)


# --- the backlog and the clock ----------------------------------------------------------------


@caught_by(
    Chaos("Rest"), named("test_broadcasts.py::test_an_update_is_sent_up_to_the_retransmit_limit")
)
def no_transmit_limit(patch: pytest.MonkeyPatch) -> None:
    """Updates have no transmit limit: the backlog is never empty."""
    draw = Backlog.draw

    def mutated(waiting: Any, free_bytes: int, _: int) -> tuple[bytes, ...]:
        return draw(waiting, free_bytes, 1 << 60)

    patch.setattr(Backlog, "draw", mutated)


@caught_by(
    Chaos("Bounds", partial(run, nodes=12)),
    named("test_paper.py::test_datagrams_stay_within_the_limit"),
)  # a few members rarely fill a datagram
def datagram_overfilled(patch: pytest.MonkeyPatch) -> None:
    """Datagrams are larger than the limit."""
    draw = Backlog.draw

    def mutated(waiting: Any, _: int, limit: int) -> tuple[bytes, ...]:
        return draw(waiting, 1 << 60, limit)

    patch.setattr(Backlog, "draw", mutated)


@caught_by(
    Chaos("Exception|Deadline"), named("test_schedule.py::test_a_cancelled_deadline_never_fires")
)
def replaced_timer_fires(patch: pytest.MonkeyPatch) -> None:
    """A timer that was replaced or cancelled fires all the same."""

    def mutated(schedule: Any) -> None:
        schedule.deadline = schedule._heap[0][0] if schedule._heap else float("inf")

    patch.setattr(Schedule, "_drop_stale", mutated)


@caught_by(
    Chaos("Deadline"), named("test_swim.py::test_a_step_ends_with_the_next_deadline_in_the_future")
)
def deadline_in_the_past(patch: pytest.MonkeyPatch) -> None:
    """The core always asks to be called at once, so that the driver never sleeps."""
    patch.setattr(Swim, "deadline", property(lambda _: 0.0))


@caught_by(Twice(), named("test_members.py::test_a_sample_has_no_repeats_and_none_of_the_excluded"))
def global_randomness(patch: pytest.MonkeyPatch) -> None:
    """Random choices do not come from the seed: no run can be repeated."""

    def mutated(members: Members, count: int, *_: object, **__: object) -> list[Peer]:
        names = members.live_names()
        random.shuffle(names)
        return [members.view[name] for name in names[:count]]

    patch.setattr(Members, "sample", mutated)


# The seven rules of crash detection.


def crash_test(name: str) -> NamedTest:
    """Return the detector for a scripted simulation, which must fail."""
    return named(f"test_crashes.py::test_{name}")


EARLY_FORK = (
    "tests/catalog/cluster/rpc/test_forks.py"
    "::test_a_worker_does_not_inherit_a_connection_that_has_sent_nothing_yet"
)
HELD_STREAMS = NamedTest(
    "tests/rumor/trio/test_sockets.py"
    "::test_crash_detection_streams_have_no_keepalives_and_close_on_fork",
    "tests.mutation.gossip",
)


def _falsify_monitor(patch: pytest.MonkeyPatch, function: str, field: str, value: float) -> None:
    """Set a field of the monitor before each call of a function."""
    original = getattr(crashes, function)

    def mutated(state: State, *arguments: object) -> None:
        setattr(state.monitor, field, value)
        original(state, *arguments)

    patch.setattr(crashes, function, mutated)


@caught_by(crash_test("refused_connections_alone_start_no_crash_check"))
def refusal_starts_a_check(patch: pytest.MonkeyPatch) -> None:
    """A refused stream counts as a crash, although no established stream has ended."""
    _falsify_monitor(patch, "on_request_failed", "check_deadline", inf)


@caught_by(crash_test("an_ack_cancels_the_crash_check"))
def check_ignores_acks(patch: pytest.MonkeyPatch) -> None:
    """A member that refuses streams is accused although it answers pings."""
    patch.setattr(crashes, "on_ack", lambda *_: None)


@caught_by(crash_test("an_isolated_crash_monitor_accuses_nobody"))
def isolated_monitor_accuses(patch: pytest.MonkeyPatch) -> None:
    """A monitor accuses although it has heard nobody since the refusals."""
    _falsify_monitor(patch, "conclude_check", "refused_at", -inf)


@caught_by(crash_test("each_receiver_verifies_a_crash_accusation"), Chaos("Refutation"))
def crash_is_believed(patch: pytest.MonkeyPatch) -> None:
    """The receiver of an accusation does not wait for the answer of the accused."""
    verify = crashes.verify

    def mutated(state: State, accusation: Dead) -> None:
        verify(state, accusation)
        crashes.declare_dead(state, accusation.name)

    patch.setattr(crashes, "verify", mutated)


@caught_by(crash_test("a_dead_message_reaches_a_member_that_missed_the_accusation"))
def crash_verdict_withheld(patch: pytest.MonkeyPatch) -> None:
    """A member keeps the verdict to itself."""
    withhold = lambda state, peer: updates.replace_record(state, peer, rebroadcast=False)
    patch.setattr(crashes, "replace_record", withhold)


@caught_by(crash_test("a_refutation_ends_the_crash_check"))
def check_outlasts_refutation(patch: pytest.MonkeyPatch) -> None:
    """The check goes on when the monitor returns to a member that has refuted."""
    monitor_successor = crashes.monitor_successor

    def mutated(state: State) -> None:
        until = state.monitor.check_deadline
        monitor_successor(state)
        state.monitor.check_deadline = until

    patch.setattr(crashes, "monitor_successor", mutated)


@caught_by(crash_test("a_proxy_that_closes_each_stream_causes_no_redial_storm"))
def unlimited_redials(patch: pytest.MonkeyPatch) -> None:
    """Each stream that ends is replaced at once."""
    _falsify_monitor(patch, "on_stream_ended", "redialed_at", -inf)


@caught_by(HELD_STREAMS, NamedTest(EARLY_FORK, "tests.mutation.gossip"))
def held_stream_is_inherited(patch: pytest.MonkeyPatch) -> None:
    """A forked child keeps the stream open after the member has crashed."""
    patch.setattr(stream_transport, "close_in_children", lambda _: None)


@caught_by(HELD_STREAMS)
def held_stream_has_keepalives(patch: pytest.MonkeyPatch) -> None:
    """TCP keepalives let a reject rule end the stream."""
    hold = stream_transport._wait_for_close

    async def mutated(stream: Any) -> None:
        keep_alive(stream)
        await hold(stream)

    patch.setattr(stream_transport, "_wait_for_close", mutated)


@caught_by(crash_test("a_slow_member_waits_longer_for_the_ack"))
def crash_timeout_ignores_local_health(patch: pytest.MonkeyPatch) -> None:
    """A member that knows that it is slow gives the accused no more time."""
    patch.setattr(crashes, "_scaled_probe_timeout", lambda state: state.config.probe_timeout)


MUTATIONS: dict[str, Mutation] = {
    mutation.name: mutation for mutation in list(vars().values()) if isinstance(mutation, Mutation)
}

if __name__ == "__main__":
    from tests.mutation.__main__ import main

    sys.exit(main(mutations=MUTATIONS))

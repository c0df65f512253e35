"""Mutations of client sessions and of the cluster's clock."""

from __future__ import annotations

from attrs import evolve

from quorum._core.extensions import clock
from quorum._core.state import State
from quorum._machine import session_snapshot
from quorum._machine.session_requests import Request, parse
from quorum._machine.sessions import Sessions, _Session
from tests.mutation.fault_mixes import CRASHES
from tests.mutation.framework import RAFT_SWEEP, NamedTest, Scenario, Seeds, caught_by

REPEATED = "Exactly once|State Machine Safety|Linearizability"


@caught_by(
    Seeds("Exactly once"),
    NamedTest(
        "tests/quorum/machine/test_sessions.py::test_an_acknowledged_result_is_forgotten_and_its_command_never_applied_again"
    ),
)
def repetition_applied(patch):
    """A server applies a command once more when its client asks again."""
    decide = Sessions._deduplicate

    def mutated(sessions, session, sequence):
        session.results.pop(sequence, None)
        return decide(sessions, session, sequence)

    patch.setattr(Sessions, "_deduplicate", mutated)


@caught_by(
    Seeds(REPEATED, {"faults": CRASHES, "steps": 800}),
    NamedTest(
        "tests/quorum/machine/test_sessions.py::test_a_duplicate_gets_its_result_from_a_snapshot"
    ),
)
def results_left_out_of_snapshots(patch):
    """A server takes snapshots without what it remembers of its clients' commands."""
    pack = session_snapshot.pack

    def mutated(image):
        return pack(evolve(image, rows=tuple(evolve(row, results=()) for row in image.rows)))

    patch.setattr("quorum._machine.sessions.session_snapshot.pack", mutated)


@caught_by(
    Seeds(REPEATED, {"steps": 800}),
    NamedTest("tests/quorum/machine/test_sessions.py::test_a_session_id_is_never_reused"),
)
def ended_session_taken_for_new(patch):
    """A server treats a command of an ended session as the start of a new session."""
    receive = Sessions._handle_envelope

    def mutated(sessions, index, envelope):
        request, key, _, _ = parse(envelope)
        if request is Request.COMMAND and key not in sessions._sessions:
            while len(sessions) >= sessions._limits.sessions_max:
                sessions._sessions.popitem(last=False)
            sessions._sessions[key] = _Session(
                ttl_ms=sessions._limits.ttl_ms, last_contact=sessions._clock
            )
        return receive(sessions, index, envelope)

    patch.setattr(Sessions, "_handle_envelope", mutated)


@caught_by(Seeds("State Machine Safety"), RAFT_SWEEP)
def sessions_end_by_local_time(patch):
    """A server ends sessions by how long this server has been up, not by the log's time."""
    apply = Sessions.apply
    ticks = {}

    def mutated(sessions, entries):
        ticks[id(sessions)] = ticks.get(id(sessions), 0) + 200
        stamps = (ticks[id(sessions)],) * len(entries)
        return apply(sessions, evolve(entries, stamps=stamps))

    patch.setattr(Sessions, "apply", mutated)


@caught_by(
    Seeds("Cluster clock"),
    Scenario("clock", "the_time_of_a_leader_without_our_last_entry_is_not_used"),
)
def cluster_clock_goes_back(patch):
    """A new leader stamps entries by its own clock, whatever the log's last stamp is."""
    patch.setattr(State, "stamp", lambda state: int(state.now * 1000))


CLOCK = "tests/quorum/core/extensions/test_clock.py::"


@caught_by(NamedTest(CLOCK + "test_idle_time_survives_a_crash_of_the_leader"))
def idle_time_lost(patch):
    """A new leader continues cluster time from the last entry."""
    patch.setattr(clock, "observe", lambda *_: None)


@caught_by(NamedTest(CLOCK + "test_the_time_of_a_leader_without_our_last_entry_is_not_used"))
def time_of_any_leader(patch):
    """A new leader continues the time of a leader that lacked its last entry."""

    def mutated(state, _term, time):
        state.known_time = state.log.last_term, max(time, state.known_time[1])

    patch.setattr(clock, "observe", mutated)


@caught_by(
    NamedTest("tests/quorum/server/test_byte_limits.py::test_all_replicas_cache_the_same_results")
)
def cache_freed_out_of_order(patch):
    """Frees the room of acknowledged results before the earlier commands of the run are applied."""
    flush = Sessions._flush

    def mutated(sessions, entries, run, results):
        for slot in filter(None, run.slots):
            sessions._release(slot.dropped)
            slot.dropped = ()
        flush(sessions, entries, run, results)

    patch.setattr(Sessions, "_flush", mutated)

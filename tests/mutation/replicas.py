"""Broken rules that keep replicas equal, or report when they are not."""

from __future__ import annotations

from attrs import evolve

from quorum._core import lease
from quorum._core.extensions import comparison, outvoted
from quorum._core.raft import Raft
from quorum._machine import local_errors
from quorum._trio.offloader import Offloader
from quorum._values import object_graph
from quorum._values.translation import Translator
from tests.mutation.rows import Named, broken

ERRORS = "tests/quorum/machine/test_local_errors.py::"
SHARED = "tests/quorum/values/test_shared_objects.py::"
LAYOUTS = "tests/quorum/values/test_layouts.py::"
COLUMNS = "tests/quorum/values/test_columns.py::"
COMPARISON = "tests/quorum/trio/test_comparison.py::"
OUTVOTED = "tests/quorum/core/extensions/test_outvoted.py::"


@broken(Named(ERRORS + "test_the_server_stops_and_applies_the_entry_after_its_restart"))
def local_error_taken_for_a_result(patch):
    """A server that is short of memory skips a command and goes on."""
    patch.setattr(local_errors, "is_local", lambda _: False)


@broken(Named(ERRORS + "test_a_deterministic_error_is_the_result"))
def callers_error_stops_the_server(patch):
    """A server takes the error that a proposer is handling for one of the command."""
    patch.setattr(local_errors, "_is_callers", lambda _: False)


@broken(Named(SHARED + "test_an_object_in_several_places_is_restored_as_one"))
def shared_object_restored_twice(patch):
    """A snapshot makes two objects of one."""
    patch.setattr("quorum._objects.object_snapshot.shared_places", lambda _: [])


@broken(Named(COLUMNS + "test_a_class_that_runs_its_own_code_is_read_back"))
def columns_trust_every_class(patch):
    """A snapshot holds records that their class would change when they are restored."""
    patch.setattr("quorum._values.columns.only_stores_fields", lambda _: True)


@broken(Named(COLUMNS + "test_one_value_that_would_change_is_refused_among_many"))
def columns_lose_other_attributes(patch):
    """A snapshot drops an attribute that is no field."""
    patch.setattr("quorum._values.layouts.are_only_parts", lambda *_: True)


@broken(Named(COLUMNS + "test_one_value_that_would_change_is_refused_among_many"))
def columns_accept_subclasses(patch):
    """A snapshot turns an object of a subclass into one of its base class."""
    patch.setattr(
        "quorum._values.layouts._are_all",
        lambda kind, values: all(isinstance(one, kind) for one in values),
    )


@broken(Named(LAYOUTS + "test_an_argument_with_an_attribute_that_is_no_field_is_refused"))
def every_record_is_proven(patch):
    """An argument loses an attribute that is no field."""
    patch.setattr("quorum._values.layouts.Records.row", lambda it, value, _: it.form.plain(value))


@broken(Named(LAYOUTS + "test_a_release_that_adds_a_field_keeps_the_columns_and_the_digest"))
def columns_drop_new_field(patch):
    """A snapshot during a rollout loses a value that a command has put into a new field."""
    columns = Translator._field_columns

    def mutated(self, fields, size, ours, theirs):
        known = {name: column for name, column in fields.items() if name in theirs.fields}
        return columns(self, known, size, ours, theirs)

    patch.setattr(Translator, "_field_columns", mutated)


@broken(
    Named(SHARED + "test_an_argument_that_would_arrive_as_an_equal_but_other_value_is_rejected")
)
def equal_argument_accepted(patch):
    """A command receives a value of another class than its caller passed."""
    patch.setattr(object_graph, "_stands_for", lambda value, copy: value == copy)


@broken(Named(COMPARISON + "test_an_outvoted_server_says_so_and_answers_nothing"))
def outvoted_server_reads(patch):
    """A server answers linearizable reads from a state that the majority does not have."""
    patch.setattr(outvoted, "refuses_caller", lambda *_: False)
    patch.setattr(Raft, "is_outvoted", False)
    patch.setattr(outvoted, "withhold", lambda _: None)


@broken(Named(OUTVOTED + "test_a_read_that_began_before_the_finding_is_refused"))
def outvoted_server_finishes_its_reads(patch):
    """A server refuses only the reads that begin after it is outvoted."""
    patch.setattr(outvoted, "withhold", lambda _: None)


@broken(Named(COMPARISON + "test_a_restart_does_not_let_an_outvoted_server_answer"))
def finding_forgotten_in_a_restart(patch):
    """An outvoted server answers again when it has restarted."""
    start = comparison.start
    patch.setattr(comparison, "start", lambda state, code, _: start(state, code, None))


@broken(Named(COMPARISON + "test_a_leader_that_cannot_hand_over_spreads_nothing"))
def outvoted_leader_reads_under_its_lease(patch):
    """A leader answers lease reads from a state that the majority does not have."""
    patch.setattr(lease, "readable_until", lease.lease_end)


@broken(Named(COMPARISON + "test_a_leader_that_cannot_hand_over_spreads_nothing"))
def outvoted_leader_sends_its_state(patch):
    """A leader sends a snapshot of a state that the majority does not have."""
    patch.setattr(outvoted, "withhold", lambda _: None)


@broken(Named(COMPARISON + "test_an_outvoted_leader_hands_over"))
def leader_always_right(patch):
    """One damaged leader overwrites two good copies."""
    patch.setattr(comparison, "_right_states", _leaders_state)


def _leaders_state(state, states, _of_majority, _encoding):
    return {states[state.leader]} if state.leader in states else set()


@broken(Named(COMPARISON + "test_two_of_three_that_differ_report_it_and_the_third_decides"))
def leader_wins_a_tie(patch):
    """While one server is down, a damaged leader overwrites the only good copy that runs."""
    right_states = comparison._right_states

    def mutated(*arguments):
        found = right_states(*arguments)
        return _leaders_state(*arguments) if len(found) > 1 else found

    patch.setattr(comparison, "_right_states", mutated)


@broken(Named(COMPARISON + "test_a_copy_of_the_leaders_state_does_not_decide_a_tie"))
def tied_leader_sends_its_state(patch):
    """A damaged leader gets a majority by copying its state to the server that returns."""
    patch.setattr(outvoted, "withhold_snapshots", lambda _: None)


@broken(Named(COMPARISON + "test_a_tie_replaces_nothing_until_an_operator_chooses"))
def tied_server_answers_reads(patch):
    """Linearizable reads return another result on each server."""
    patch.setattr(outvoted, "withhold", outvoted.withhold_snapshots)


@broken(Named(COMPARISON + "test_restarts_and_snapshots_raise_no_alarm"))
def digest_under_the_wrong_index(patch):
    """A restarted server reports its state as that of the entry before."""
    digested = comparison.on_digested

    def mutated(state, event):
        digest = event.digest
        digested(
            state, evolve(event, digest=evolve(digest, index=digest.index - bool(digest.start)))
        )

    patch.setattr(comparison, "on_digested", mutated)


@broken(Named("tests/quorum/trio/test_offloader.py::test_a_snapshot_has_no_later_command"))
def commands_applied_during_a_snapshot(patch):
    """A thread reads the state while commands change it."""

    async def mutated(_, read):
        return (read() for _ in range(1))

    patch.setattr(Offloader, "run", mutated)

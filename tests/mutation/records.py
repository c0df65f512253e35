"""The mutation table of published records: `python -m tests.mutation.records`."""

from __future__ import annotations

import sys
from functools import partial
from typing import Any

import pytest
from attrs import evolve

from rumor._core import records, updates
from rumor._core.members import LIVE
from rumor._core.record_set import RecordChange, RecordDelta, RecordSet
from tests.mutation.framework import Mutation, NamedTest, caught_by
from tests.mutation.gossip import Chaos, nothing
from tests.simulation.gossip import record_chaos

STAYS_DELETED = (
    "tests/rumor/core/test_records.py::"
    "test_a_deleted_key_stays_deleted_when_its_owner_fails_and_returns"
)
"""The simulator needs too many seeds to find a slower member at this moment."""

simulated = partial(Chaos, simulate=partial(record_chaos.run, nodes=3))


def named(test: str) -> NamedTest:
    """Return the detector for a unit test of the records, which must fail."""
    return NamedTest(
        f"tests/rumor/core/test_records.py::test_{test}", table="tests.mutation.records"
    )


RECORDS_SWEEP = NamedTest(
    "tests/simulation/test_rumor_records.py::test_no_invariant_of_records_is_violated[0]",
    table="tests.mutation.records",
)
"""The fixed seeds that the gate runs."""


@caught_by(
    simulated("RecordState"),
    NamedTest(
        "tests/rumor/core/test_record_set.py::test_a_change_waits_for_its_predecessor",
        table="tests.mutation.records",
    ),
)
def change_applied_across_a_gap(patch: pytest.MonkeyPatch) -> None:
    """A change is applied before its predecessors, so a deletion among them is lost."""
    add = RecordSet.add

    def mutated(copy: RecordSet, change: RecordChange) -> bool:
        copy.version = max(copy.version, change.version - 1)
        return add(copy, change)

    patch.setattr(RecordSet, "add", mutated)


@caught_by(
    simulated("RecordState"),
    NamedTest(
        "tests/rumor/core/test_record_set.py::test_a_delta_has_only_the_missing_values_and_deletes_without_tombstones",
        table="tests.mutation.records",
    ),
)
def delta_deletes_nothing(patch: pytest.MonkeyPatch) -> None:
    """Keys that a delta does not list are kept."""
    merge = RecordSet.merge

    def mutated(copy: RecordSet, delta: RecordDelta) -> Any:
        return merge(copy, evolve(delta, entries=copy.delta(0).entries + delta.entries))

    patch.setattr(RecordSet, "merge", mutated)


@caught_by(NamedTest(STAYS_DELETED, table="tests.mutation.records"))
def version_forgotten_with_the_copy(patch: pytest.MonkeyPatch) -> None:
    """After a false failure an older state is accepted, so deleted records reappear."""
    patch.setattr(records, "_version_floor", lambda *_: 0)


@caught_by(simulated("RecordOwner"), RECORDS_SWEEP)
def records_outlive_a_failure(patch: pytest.MonkeyPatch) -> None:
    """The records of a member that failed or left stay."""
    drop = records.on_member
    patch.setattr(records, "on_member", lambda *args: args[2].health in LIVE and drop(*args))


@caught_by(simulated("RecordOwner"), named("a_restart_drops_the_records_of_the_previous_process"))
def records_outlive_a_restart(patch: pytest.MonkeyPatch) -> None:
    """The records of a process stay when another one has replaced it."""
    drop = records.on_member
    patch.setattr(records, "on_member", lambda *args: args[2].health in LIVE or drop(*args))


@caught_by(
    simulated("RecordConvergence"),
    named("an_exchange_sends_and_requests_the_changes_that_were_missed"),
)
def no_anti_entropy_for_records(patch: pytest.MonkeyPatch) -> None:
    """Exchanges leave out records, so a member that missed a change never gets it."""
    patch.setattr(records, "compare", lambda *_: ((), ()))


@caught_by(
    simulated("RecordConvergence"),
    named("a_change_is_forwarded_once_to_the_successor_and_three_others"),
)
def no_eager_push(patch: pytest.MonkeyPatch) -> None:
    """Changes are not forwarded, and arrive later than stated."""
    patch.setattr(records, "_forward", nothing)


@caught_by(
    simulated("RecordEvents"), named("a_change_is_forwarded_once_to_the_successor_and_three_others")
)
def change_without_an_event(patch: pytest.MonkeyPatch) -> None:
    """Subscribers do not learn of changes."""
    patch.setattr(records, "_emit_changes", nothing)


# The run must be long enough to fill the outbox; otherwise only the lack of convergence shows.
@caught_by(
    Chaos("RecordMemory", lambda seed, **_: record_chaos.run(seed, nodes=3, periods=300)),
    RECORDS_SWEEP,
)
def outbox_without_a_limit(patch: pytest.MonkeyPatch) -> None:
    """Changes stay in the outbox, which grows with each of them."""
    patch.setattr(records, "WINDOW", 1 << 60)
    patch.setattr(records, "send_batch", nothing)


@caught_by(simulated("RecordMemory"), RECORDS_SWEEP)
def floors_outlive_the_member(patch: pytest.MonkeyPatch) -> None:
    """The version of a member that was removed from the list is kept for ever."""
    reap = updates.reap

    def mutated(state: Any, name: str) -> None:
        floors = dict(state.records.version_floors)
        reap(state, name)
        state.records.version_floors = floors

    patch.setattr(updates, "reap", mutated)


MUTATIONS: dict[str, Mutation] = {
    mutation.name: mutation for mutation in list(vars().values()) if isinstance(mutation, Mutation)
}

if __name__ == "__main__":
    from tests.mutation.__main__ import main

    sys.exit(main(mutations=MUTATIONS))

"""Broken rules that only the simulation of the public API can show, one for each of its checks."""

from __future__ import annotations

import re
from collections.abc import Callable

import pytest
from attrs import field, frozen

from quorum._calls.undo import UndoableCall
from quorum._core.extensions import clock, readiness
from quorum._machine import local_errors
from quorum._machine.sessions import Sessions
from quorum._objects.replicated_object import Replicated
from quorum._values.active_schema import ActiveSchema
from quorum.batteries import Leases
from quorum.batteries import _leases as leases
from quorum.batteries import _lock as lock
from quorum.net._tcp import TcpLinks
from tests.mutation.framework import Mutation, NamedTest, Verdict, caught_by
from tests.simulation.api import faults
from tests.simulation.api.run import PROCEDURES, run
from tests.simulation.api.workload import EXTRAS

RUNS_MAX = 200
"""The limit on runs per mutation. Most need far fewer, but draws change with the simulation."""


@frozen
class Procedure:
    """Runs the seeds of one procedure until a guarantee is broken."""

    name: str
    promises: str
    """A regular expression for the names of the guarantees that depend on the rule."""
    workload: str = ""
    """If the rule matters to only one of the `EXTRAS`: its name. All runs then use it."""
    fault: Callable[..., object] | None = None
    """The same for one of the `FAULTS`."""
    constants: dict[str, object] = field(factory=dict)
    """If the rule matters to only some variants of the procedure: the constants that draw them."""

    def detect(self, mutation: Mutation) -> Verdict:
        """See `Detector.detect`."""
        first = PROCEDURES.index(self.name)
        with pytest.MonkeyPatch.context() as patch:
            mutation.apply(patch)
            if self.workload:
                only_workload = {self.workload: EXTRAS[self.workload]}
                patch.setattr("tests.simulation.api.run.EXTRAS", only_workload)
            if self.fault:
                patch.setattr(faults, "FAULTS", (self.fault,))
            for name, value in self.constants.items():
                patch.setattr(f"tests.simulation.api.{name}", value)
            for count in range(RUNS_MAX):
                if violation := run(first + count * len(PROCEDURES)).violation:
                    caught = re.search(self.promises, violation.promise) is not None
                    return Verdict(f"API simulation: {violation.promise}", caught, count + 1)
        return Verdict(f"API simulation: {self.promises}", caught=False, seeds=RUNS_MAX)


@caught_by(
    Procedure(
        "do_nothing",
        "Linearizability|Equal replicas|No unexpected error",
        fault=faults.run_out_of_memory,
    ),
    NamedTest(
        "tests/quorum/machine/test_local_errors.py::test_a_node_local_error_is_not_a_command_result[memory]"
    ),
)
def api_local_error_is_a_result(patch):
    """A server that runs out of memory skips the command."""
    patch.setattr(local_errors, "is_local", lambda _error: False)


@caught_by(
    Procedure("do_nothing", "Exactly once"),
    NamedTest(
        "tests/quorum/machine/test_sessions.py::test_a_duplicate_gets_the_cached_result_and_changes_nothing"
    ),
)
def api_repetition_applied(patch):
    """A command that is sent again is applied again."""
    decide = Sessions._deduplicate

    def mutated(sessions, session, sequence):
        session.results.pop(sequence, None)
        return decide(sessions, session, sequence)

    patch.setattr(Sessions, "_deduplicate", mutated)


@caught_by(
    Procedure("do_nothing", "Mutual exclusion", "lock"),
    NamedTest(
        "tests/quorum/batteries/test_batteries_driver.py::test_a_lock_provides_mutual_exclusion"
    ),
)
def api_block_outlives_its_lease(patch):
    """A holder goes on after its lease has ended."""
    patch.setattr(lock, "TRUSTED_FRACTION", 5.0)


@caught_by(
    Procedure("do_nothing", "A cancelled wait takes nothing", "queue"),
    NamedTest(
        "tests/quorum/batteries/test_waiting.py::test_a_wait_for_an_item_can_be_cancelled_at_any_moment"
    ),
)
def api_cancelled_wait_keeps_its_item(patch):
    """An item that was taken for a cancelled caller is dropped."""
    patch.setattr(UndoableCall, "abandon", lambda _claim: None)


@caught_by(
    Procedure("do_nothing", "No lease ends early", "leases"),
    NamedTest(
        "tests/quorum/batteries/test_leases.py::test_a_key_expires_in_an_idle_cluster[False]"
    ),
)
def api_key_expires_early(patch):
    """A key expires after half of its time to live."""
    patch.setattr(leases, "_deadline", lambda ttl, at: at.time + ttl / 2)


@caught_by(
    Procedure("do_nothing", "No key outlives its process", "leases"),
    NamedTest(
        "tests/quorum/batteries/test_leases.py::test_a_key_expires_in_an_idle_cluster[False]"
    ),
)
def api_key_expires_late(patch):
    """A key lasts for twice its time to live."""
    patch.setattr(leases, "_deadline", lambda ttl, at: at.time + 2 * ttl)


@caught_by(
    Procedure(
        "roll_back",
        "No server stops|Some server is ready|Nothing new before|Releases work|Calls succeed",
    ),
    NamedTest(
        "tests/quorum/replica/test_releases.py::test_nothing_new_is_written_before_the_upgrade"
    ),
)
def api_new_fields_written(patch):
    """The new release writes its new fields before the upgrade."""
    patch.setattr(ActiveSchema, "write", lambda _schema, _key, plain: plain)


@caught_by(
    Procedure("upgrade", "A migration runs once"),
    NamedTest("tests/quorum/replica/test_releases.py::test_each_migration_runs_once"),
)
def api_migration_skipped(patch):
    """The upgrade runs no migration."""
    patch.setattr(Replicated, "migrate", lambda _machine, _version: None)


@caught_by(
    Procedure("restore_backup", "Fencing tokens|Watchers miss nothing", "leases"),
    NamedTest(
        "tests/quorum/cli/test_backup.py::test_two_restores_of_one_backup_reuse_no_index_or_revision"
    ),
)
def api_versions_used_twice(patch):
    """A restored cluster continues with the revision of its backup."""
    patch.setattr(Leases, "_after_recovery", lambda _leases, _at: None)


@caught_by(
    Procedure("wipe_initial_voter", "One cluster"),
    NamedTest(
        "tests/quorum/server/test_lost_disks.py::"
        "test_the_first_server_probes_known_addresses_before_bootstrapping"
    ),
)
def api_bootstrap_without_a_search(patch):
    """An initial voter with an empty disk does not look for its cluster."""

    async def mutated(_links, _initial_voters):
        return None

    patch.setattr(TcpLinks, "find_cluster", mutated)


@caught_by(
    NamedTest(
        "tests/quorum/server/test_replaced_servers.py::"
        "test_a_new_disk_is_ready_only_when_another_server_may_stop"
    )
)
def api_ready_before_its_vote_counts(patch):
    """A server with a new disk is ready as soon as it has the state."""
    patch.setattr(readiness, "vote_counts", lambda _state: True)


@caught_by(
    Procedure("change_leader_when_idle", "Idle time counts"),
    NamedTest("tests/quorum/batteries/test_leases.py::test_a_key_expires_in_an_idle_cluster[True]"),
)
def api_idle_time_lost(patch):
    """Cluster time continues from the last entry, and an idle leader writes none."""
    patch.setattr(clock, "observe", lambda *_: None)
    patch.setattr(clock, "append_noop_if_idle", lambda _state: None)

"""Broken rules of rolling upgrades."""

from __future__ import annotations

from quorum.calls import retry
from quorum.core.extensions import versions
from quorum.machine import state_machine
from quorum.objects.active_schema import ActiveSchema
from quorum.objects.replicated_object import Replicated
from quorum.replica import replica
from quorum.trio import applier
from tests.sabotage.rows import Named, broken

TESTS = "tests/quorum/calls/test_releases.py"
CORE = "tests/quorum/core/extensions/test_versions.py"


@broken(Named(f"{TESTS}::test_nothing_new_is_written_before_the_upgrade"))
def new_fields_written(patch):
    """Writes in the schema of this release, instead of the cluster's."""
    patch.setattr(ActiveSchema, "write", lambda _self, _key, plain: plain)


@broken(Named(f"{TESTS}::test_two_releases_may_send_their_first_commands_at_once"))
def new_fields_not_skipped(patch):
    """Stops an old release at a new field that has its default."""
    patch.setattr(ActiveSchema, "read", lambda _self, _key, plain: plain)


@broken(Named(f"{TESTS}::test_new_commands_work_as_soon_as_the_upgrade_returns"))
def schema_outlives_the_upgrade(patch):
    """Keeps the old schema active after the upgrade."""
    patch.setattr(Replicated, "upgrade", lambda self, version: setattr(self, "active", version))


@broken(Named(f"{TESTS}::test_nothing_new_is_written_before_the_upgrade"))
def call_encoded_before_replay(patch):
    """Encodes a call before the restarted server knows the active schema."""

    def encode_at_once(machine, *call):
        return machine.encode_call(*call)

    patch.setattr(replica, "encode_at_once", encode_at_once)


@broken(Named(f"{TESTS}::test_each_migration_runs_once"))
def migration_repeated(patch):
    """Migrates again when an upgrade is repeated."""

    def switch_version(machine, _present, version, index):
        state_machine.switch_version(machine, 1, version, index)

    patch.setattr(applier, "switch_version", switch_version)


@broken(Named(f"{TESTS}::test_no_error_denies_an_attempt_that_is_in_doubt"))
def last_attempt_decides(patch):
    """Reports the outcome of the last attempt as that of the call."""
    patch.setattr(retry, "indeterminate", lambda _what, last: last)


@broken(Named(f"{TESTS}::test_a_failed_migration_changes_nothing_and_stops_no_server"))
def migration_not_rehearsed(patch):
    """Writes the version entry without trying the migration."""
    patch.setattr(Replicated, "rehearsal", lambda _self, _version: None)


@broken(Named(f"{CORE}::test_no_command_comes_between_a_rehearsal_and_its_version_entry"))
def outdated_rehearsal_accepted(patch):
    """Writes the version entry although commands have followed the rehearsal."""
    patch.setattr(versions, "_is_paused_since", lambda _state, _index: True)


@broken(Named(f"{TESTS}::test_a_corrected_migration_waits_for_the_servers_with_the_old_one"))
def migrations_not_compared(patch):
    """Takes two releases for one if they differ only in a migration."""
    patch.setattr("quorum.objects.replicated_object.source_of", lambda _method: 0)


CHANGES = "tests/compatibility/test_changes.py"


@broken(Named(f"{CHANGES}::test_a_release_that_would_change_data_does_not_run"))
def changed_default_accepted(patch):
    """Runs a release that has other defaults than the recorded one."""
    patch.setattr(ActiveSchema, "check", lambda *_, **__: None)


@broken(Named(f"{CHANGES}::test_an_addition_works_once_all_servers_have_it"))
def other_releases_overlooked(patch):
    """Records the leader's schema while other servers have an older one."""
    patch.setattr("quorum.core.extensions.statistics.other_releases", lambda _state: ())


@broken(Named(f"{TESTS}::test_mixed_founders_begin_with_the_oldest_release"))
def oldest_founder_overlooked(patch):
    """Records the schema of the first leader, although other founders lack parts of it."""
    patch.setattr("quorum.core.extensions.statistics.oldest_voter", lambda _state: None)


@broken(Named(f"{TESTS}::test_a_new_cluster_begins_at_the_newest_version"))
def first_command_does_not_wait(patch):
    """Applies the first command of a new cluster before its migrations."""
    patch.setattr("quorum.calls.releases.WAIT_SECONDS", 0)


@broken(
    Named("tests/compatibility/test_changes.py::test_a_release_that_would_change_data_does_not_run")
)
def replacements_overlooked(patch):
    """Runs a release that has removed a field, changed a type or renumbered an enum."""
    patch.setattr("quorum.objects.active_schema._LOST", {})

"""Broken rules of state machines on disk, and of `quorum.sqlite`."""

from __future__ import annotations

from quorum.machine.sessions import StoredSessions
from quorum.sqlite import calls, connection, digest, files, writer
from quorum.trio.applier import Applier
from tests.sabotage.rows import Named, broken

DATABASE = "tests/quorum/sqlite/test_database.py"
SQLITE = "tests/quorum/sqlite"
HOST = "tests/quorum/trio/test_machine_host.py"


@broken(Named(f"{HOST}::test_a_machine_on_disk_gets_a_snapshot_only_after_the_log_has_adopted_it"))
def restored_ahead_of_the_log(patch):
    """Gives a machine on disk a snapshot that the log may still lose."""
    create = Applier.__init__
    patch.setattr(
        Applier, "__init__", lambda *args, **rest: create(*args, **rest | {"durable_index": None})
    )


@broken(Named(f"{DATABASE}::test_a_command_that_is_repeated_after_a_restart_gets_its_first_result"))
def sessions_not_stored(patch):
    """Commits a command without its session."""
    patch.setattr(StoredSessions, "take_changes", lambda _self: ())


@broken(Named(f"{DATABASE}::test_a_full_disk_is_no_result_even_if_the_command_catches_it"))
def caught_disk_error_forgotten(patch):
    """Lets a command go on after an error that only this server has."""
    patch.setattr(writer, "is_local", lambda _error: False)


@broken(Named(f"{SQLITE}/test_migrations.py::test_every_way_to_change_a_table_keeps_its_children"))
def foreign_keys_on_in_migrations(patch):
    """Rebuilds a table while its children's `ON DELETE CASCADE` is active."""
    begin = files.Files.begin
    patch.setattr(files.Files, "begin", lambda self, **_: begin(self))


@broken(Named(f"{SQLITE}/test_builds.py::test_a_server_with_another_build_applies_no_command"))
def any_build_applies_commands(patch):
    """Applies a command with a build of SQLite that the cluster does not use."""
    patch.setattr(calls.Calls, "_check_build", lambda _self, _what: None)


@broken(Named(f"{SQLITE}/test_calls.py::test_no_use_of_the_connection_affects_a_later_call"))
def reader_with_open_statement_reused(patch):
    """Returns a connection to the pool although a statement holds its old state."""
    patch.setattr(connection.Reader, "end_query", lambda self: self.run("ROLLBACK") == [])


@broken(
    Named(
        f"{SQLITE}/test_calls.py::"
        "test_the_limit_of_steps_does_not_depend_on_what_a_connection_has_run_before"
    )
)
def steps_of_cached_statements_counted(patch):
    """Counts on from the earlier runs of a statement, which differ between servers."""
    patch.setattr(files.Files, "reconnect", lambda _self: None)


@broken(
    Named(
        f"{SQLITE}/test_files.py::test_the_write_ahead_log_is_bounded_although_reads_always_overlap"
    )
)
def reads_never_held_back(patch):
    """Lets overlapping reads keep the write-ahead log from beginning anew."""
    patch.setattr(files.Files, "_wait_for_turn", lambda _self, **_: None)


@broken(
    Named(
        f"{SQLITE}/test_files.py::"
        "test_digests_agree_with_any_virtual_table_however_commands_are_grouped"
    )
)
def rows_of_rtrees_not_compared(patch):
    """Leaves an R-tree out of the digest."""
    patch.setattr(digest, "_RTREE", digest._LOCAL)

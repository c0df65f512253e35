"""Broken rules of state machines on disk, and of `quorum.sqlite`."""

from __future__ import annotations

from quorum.machine.sessions import StoredSessions
from quorum.sqlite import writer
from quorum.trio.applier import Applier
from tests.sabotage.rows import Named, broken

DATABASE = "tests/quorum/sqlite/test_database.py"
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

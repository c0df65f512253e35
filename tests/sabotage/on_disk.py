"""Broken rules of state machines on disk."""

from __future__ import annotations

from quorum._trio.applier import Applier
from tests.sabotage.rows import Named, broken

HOST = "tests/quorum/trio/test_machine_host.py"


@broken(Named(f"{HOST}::test_a_machine_on_disk_gets_a_snapshot_only_after_the_log_has_adopted_it"))
def restored_ahead_of_the_log(patch):
    """Gives a machine on disk a snapshot that the log may still lose."""
    create = Applier.__init__
    patch.setattr(
        Applier, "__init__", lambda *args, **rest: create(*args, **rest | {"wait_durable": None})
    )

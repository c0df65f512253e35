"""Broken rules of batteries."""

from __future__ import annotations

from quorum.batteries import lock
from tests.sabotage.rows import Named, broken


@broken(Named("tests/simulation/test_quorum_batteries.py::test_no_two_clients_hold_a_lock"))
def lease_trusted_for_too_long(patch):
    """A lock holder continues its block after its lease may have expired."""
    patch.setattr(lock, "TRUSTED", 2.5)

"""Broken rules of batteries."""

from __future__ import annotations

from quorum.batteries import leases, lock
from quorum.trio.remote.service import Service
from tests.sabotage.rows import Named, broken


@broken(Named("tests/simulation/test_quorum_batteries.py::test_no_two_clients_hold_a_lock"))
def lease_trusted_for_too_long(patch):
    """A lock holder continues its block after its lease may have expired."""
    patch.setattr(lock, "TRUSTED", 2.5)


LEASES = "tests/quorum/batteries/test_leases.py::"
CLIENT = "tests/quorum/trio/test_client.py::"


@broken(Named(LEASES + "test_no_key_is_taken_over_before_its_ttl_has_passed"))
def key_expires_early(patch):
    """Expires a key while its owner still relies on it."""
    patch.setattr(leases, "_deadline", lambda ttl, at: at.time + ttl / 3)


@broken(Named(CLIENT + "test_mistakes_of_a_client_stop_no_server"))
def client_command_unchecked(patch):
    """Appends a client's command without checking that the servers can apply it."""

    async def sabotaged(_service, envelope):
        return envelope

    patch.setattr(Service, "_validated", sabotaged)

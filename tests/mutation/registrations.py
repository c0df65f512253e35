"""Mutations of the registrations, on which a load balancer relies."""

from __future__ import annotations

from catalog._client.remote import RemoteAgent
from catalog._node.local.owners import Owners
from catalog._node.local.registrations import LocalState
from tests.mutation.framework import NamedTest, caught_by

OWNERS = "tests/catalog/node/local/test_owners.py::test_"


@caught_by(NamedTest(f"{OWNERS}a_service_is_critical_when_another_takes_its_address[port]"))
def taken_port_stays_healthy(patch):
    """Requests go to another service that has taken the port."""
    patch.setattr(Owners, "displace_others", lambda *_: set())


@caught_by(NamedTest(f"{OWNERS}only_the_operator_ends_draining_and_maintenance[drain]"))
def registration_ends_draining(patch):
    """A new worker brings an instance back that the operator has drained."""
    patch.setattr(LocalState, "as_registered", lambda _, service: service)


@caught_by(
    NamedTest(
        "tests/catalog/client/test_remote.py::"
        "test_a_service_without_an_address_waits_for_its_own_agent"
    )
)
def provider_moves_to_another_machine(patch):
    """A service without an address is registered at any agent, and listed at that address."""
    patch.setattr(RemoteAgent, "_stay_on_first_host", lambda _: None)

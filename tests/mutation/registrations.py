"""Mutations of the registrations, on which a load balancer relies."""

from __future__ import annotations

from catalog._client.kept_services import OwnClaim
from catalog._client.remote import RemoteAgent
from catalog._node import providers
from catalog._node.local.owners import Owners
from catalog._node.local.registrations import LocalState
from catalog._registry import kept_services
from catalog._registry.kept_services import KeptServices
from tests.mutation.framework import NamedTest, caught_by
from tests.mutation.registry_runs import AgentlessRuns

DIRECT = "tests/catalog/client/test_without_agents.py::test_"
OWNERS = "tests/catalog/node/local/test_owners.py::test_"


async def do_nothing(*_):
    """Replace an async method."""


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
    patch.setattr(RemoteAgent, "_call_own_agent", RemoteAgent._call_first_agent)


@caught_by(
    AgentlessRuns("Lingers"),
    NamedTest(f"{DIRECT}a_killed_provider_is_removed_within_three_seconds[no checks-list]"),
)
def closed_connection_goes_unnoticed(patch):
    """A killed provider gets requests until its TTL expires."""
    patch.setattr(providers, "CLOSED_MAX", 0)


@caught_by(
    AgentlessRuns("Hidden|Definition"),
    NamedTest(f"{DIRECT}a_provider_whose_connections_are_cut_stays_listed[list]"),
)
def cut_connection_counts_as_death(patch):
    """A proxy's restart removes living providers."""
    patch.setattr(OwnClaim, "_write_if_alive", do_nothing)


@caught_by(NamedTest(f"{DIRECT}a_late_report_of_an_abandoned_connection_is_ignored"))
def old_connection_counts(patch):
    """A server that resumes removes the providers that have moved to another one."""
    patch.setattr(KeptServices, "_is_current", lambda it, holder: holder.id in it.claims.holds)


@caught_by(NamedTest(f"{DIRECT}an_outage_expires_nobody_who_reconnects_slowly"))
def outage_leaves_no_time_to_reconnect(patch):
    """Providers expire while they wait for the servers that have just returned."""
    patch.setattr(providers.Providers, "extend_claims", do_nothing)


@caught_by(NamedTest(f"{DIRECT}a_provider_that_is_back_stays_while_the_others_reconnect"))
def first_heartbeat_ends_the_extension(patch):
    """A provider expires while the servers are still busy with the others' connections."""

    def start_lease(self, holder, seconds):
        self.claims.timers.start_lease(holder, seconds)

    patch.setattr(kept_services.KeptServices, "_start_lease", start_lease)


@caught_by(
    AgentlessRuns("Maintenance"),
    NamedTest(f"{DIRECT}maintenance_and_draining_outlast_a_restart_of_the_provider[servers]"),
)
def maintenance_ends_with_its_provider(patch):
    """A deployment undoes an operator's decision."""
    patch.setattr(kept_services, "OVERRIDES_SECONDS", 0.01)


@caught_by(
    AgentlessRuns("Doubled"),
    NamedTest(f"{DIRECT}no_fault_of_one_server_changes_an_instance_or_ends_a_lock[killed-list]"),
)
def server_counts_as_agent(patch):
    """A program's services and locks end with the first server."""

    async def has_agent(*_):
        return True

    patch.setattr(RemoteAgent, "has_agent", has_agent)

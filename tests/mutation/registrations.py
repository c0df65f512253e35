"""Mutations of the registrations, on which a load balancer relies."""

from __future__ import annotations

from attrs import evolve

from catalog._agent import kept_services as providers
from catalog._agent.local import registrations
from catalog._agent.local.owners import Owners
from catalog._agent.local.registrations import LocalState
from catalog._agent.relay import Relay
from catalog._client.kept_services import OwnClaim
from catalog._client.remote import RemoteAgent
from catalog._registry import kept_services
from catalog._registry.instance_rules import InstanceRecord, Overrides
from catalog._registry.kept_instance import KeptInstance
from catalog._registry.kept_services import KeptServices
from tests.mutation.framework import NamedTest, caught_by
from tests.mutation.registry_runs import AgentlessRuns

DIRECT = "tests/catalog/client/test_without_agents.py::test_"
ROUTES = "tests/catalog/client/test_both_routes.py::test_"
MACHINE = "tests/catalog/client/test_equal_routes.py::test_both_routes_agree"
RELAY = "tests/catalog/client/test_relay.py::test_"
OWNERS = "tests/catalog/agent/local/test_owners.py::test_"


async def do_nothing(*_):
    """Replace an async method."""


@caught_by(NamedTest(f"{OWNERS}a_service_is_critical_when_another_takes_its_address[port]"))
def taken_port_stays_healthy(patch):
    """Requests go to another service that has taken the port."""
    patch.setattr(Owners, "displace_others", lambda *_: [])


@caught_by(NamedTest(f"{OWNERS}only_the_operator_ends_draining_and_maintenance[drain]"))
def registration_ends_draining(patch):
    """A new worker brings an instance back that the operator has drained."""
    applied_to = Overrides.applied_to
    patch.setattr(Overrides, "applied_to", lambda *it: evolve(applied_to(*it), is_draining=False))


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
    NamedTest(f"{DIRECT}a_killed_provider_is_removed_after_its_ttl[no checks-list]"),
)
def lease_never_ends(patch):
    """A killed provider gets requests for ever."""
    patch.setattr(InstanceRecord, "lose", lambda record, *_: record)


@caught_by(NamedTest(f"{DIRECT}repeated_faults_of_servers_extend_a_ttl_only_once[leader changes]"))
def each_fault_extends_the_ttl(patch):
    """A server in a crash loop stops all expiry."""
    follows_old_rules = KeptServices._follows_old_rules

    def forget_extensions(self):
        for name in self.extended.scan():
            self.extended.pop(name)
        return follows_old_rules(self)

    patch.setattr(KeptServices, "_follows_old_rules", forget_extensions)


@caught_by(NamedTest(f"{DIRECT}a_provider_in_a_crash_loop_does_not_stay_healthy"))
def registration_restarts_the_ttl(patch):
    """A provider that crashes during its start stays healthy without a heartbeat."""
    renew = KeptServices._renew

    def renew_with_last_report(self, instance, owners, report):
        renew(self, instance, owners, report or next(iter(instance.reports.values()), None))

    patch.setattr(KeptServices, "_renew", renew_with_last_report)


@caught_by(NamedTest(f"{ROUTES}a_new_service_takes_the_address_of_a_dead_one[servers]"))
def servers_leave_a_taken_port_healthy(patch):
    """After a restart of a whole site, requests go to the service that has the address now."""
    patch.setattr(KeptServices, "_displace_others", lambda *_: None)


@caught_by(NamedTest(MACHINE))
def only_the_agent_forgets_absent_instances(patch):
    """Maintenance ends with its provider on one route."""
    patch.setattr(LocalState, "_remember_absent", lambda *_: None)


@caught_by(NamedTest(MACHINE))
def only_the_agent_always_resets_tags(patch):
    """Any call undoes an operator's tags on one route."""
    patch.setattr(registrations, "resets_tags", lambda *_: True)


@caught_by(NamedTest(MACHINE))
def only_the_servers_reset_checks_with_each_call(patch):
    """A new worker makes its instance critical on one route."""
    with_record = KeptInstance.with_record
    patch.setattr(
        KeptInstance, "with_record", lambda it, record: with_record(evolve(it, reports={}), record)
    )


@caught_by(NamedTest(f"{DIRECT}an_outage_expires_nobody_who_reconnects_slowly"))
def outage_leaves_no_time_to_reconnect(patch):
    """Providers expire while they wait for the servers that have just returned."""
    patch.setattr(providers.TtlExtender, "extend_claims", do_nothing)


@caught_by(NamedTest(f"{DIRECT}a_provider_that_is_back_stays_while_the_others_reconnect"))
def first_heartbeat_ends_the_extension(patch):
    """A provider expires while the servers are still busy with the others' connections."""

    def restart_ttl(self, name, ttl):
        self.ttls.start_lease(name, ttl)
        self.extended.put(name, True)

    patch.setattr(KeptServices, "_restart_ttl", restart_ttl)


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


@caught_by(
    AgentlessRuns("Uncommitted"),
    NamedTest(f"{RELAY}an_isolated_server_acknowledges_no_renewal[leader]"),
)
def fold_answers_before_its_commit(patch):
    """A provider stays with an isolated server, and expires while it believes in its renewals."""
    write_fold = Relay._write_fold

    async def answer_first(self, fold):
        for batch in (fold.claims, fold.holders):
            batch.renewed = [True] * len(batch.items)
        fold.ended.set()
        await write_fold(self, fold)

    patch.setattr(Relay, "_write_fold", answer_first)


@caught_by(NamedTest(f"{RELAY}all_but_a_renewal_takes_the_ordinary_command[registered]"))
def fold_ignores_the_status(patch):
    """An instance stays critical although its provider reports that it is passing."""
    renew = KeptServices._renew_if_unchanged

    def renew_with_stored_status(self, renewal):
        for report in self._instance(renewal.key).reports.values():
            renewal = renewal._replace(status=report.status)
        return renew(self, renewal)

    patch.setattr(KeptServices, "_renew_if_unchanged", renew_with_stored_status)


@caught_by(NamedTest(f"{RELAY}a_late_first_write_does_not_bring_a_stopped_provider_back"))
def late_first_write_counts(patch):
    """A server that resumes lists a provider that has stopped."""
    patch.setattr(kept_services, "SUPERSEDED_SECONDS", 0.01)


@caught_by(NamedTest(f"{RELAY}a_late_status_does_not_undo_a_newer_one"))
def late_status_counts(patch):
    """A server that resumes writes a status that its provider has replaced."""
    relay_report = OwnClaim._relay_report

    async def keep_written_at(self, report):
        written_at = self._written_at
        is_taken = await relay_report(self, report)
        self._written_at = written_at
        return is_taken

    patch.setattr(OwnClaim, "_relay_report", keep_written_at)

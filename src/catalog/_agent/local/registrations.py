"""The services and checks that are registered with this agent.

This record is authoritative: `catalog._agent.local.anti_entropy` makes the catalog agree with it.

`catalog._registry.instance_rules` says what each call does to a service. This module stores the
result, and adds the checks that the agent runs.

A check belongs to a service or to the node. It is part of its service's definition, or it was
registered separately. Maintenance mode is a critical check without a probe. So is the mark of a
service that is down: its last process has died, or another service has taken its address.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from logging import ERROR
from math import inf

from attrs import Factory, define, evolve, frozen

from catalog._agent.local.deadlines import Deadlines
from catalog._agent.local.health import CheckRun
from catalog._agent.local.persistence import (
    CheckResult,
    ClaimSource,
    SavedCheck,
    SavedInstance,
    SavedRegistrations,
)
from catalog._agent.reconcile import SERVERS
from catalog._cluster.agent_info import Role
from catalog._cluster.callers import WRITE, Caller, Need
from catalog._cluster.log import log_event
from catalog._cluster.validation import evolve_unchecked
from catalog._registry.instance_rules import (
    PLAIN,
    Claim,
    InstanceRecord,
    place_of,
    resets_tags,
)
from catalog._registry.services.checks import GOSSIP_CHECK, Check, Status, TtlCheck, worst
from catalog._registry.services.credentials import public_check
from catalog._registry.services.values import (
    GOSSIP,
    NODE_MAINTENANCE,
    SERVICE_MAINTENANCE,
    CheckState,
    Node,
    Service,
    maintenance_check,
)
from catalog.errors import NotRegistered

NODE = ""
"""The key of the node itself among the services."""
SERVICE_DOWN = "_service_vacated:"
"""The prefix of the critical check of a service that is down."""
ABSENT_MAX = 1024
"""How many absent services keep their record; the oldest is evicted."""


@frozen
class LocalCheck:
    """A check that is registered with the agent, with its state."""

    state: CheckState
    definition: Check | None
    """The definition, or `None` for a check that is never run, such as a maintenance check."""
    service: Service | None
    """The check's service, or `None` for a node check."""

    def visible_to(self, caller: Caller) -> LocalCheck | None:
        """Filter as in `Caller.visible`. Seeing credentials requires permission to register."""
        service = self.service
        resource, name = ("node", caller.agent) if service is None else ("service", service.name)
        if not caller.may_read(resource, name):
            return None
        if caller.may(Need(resource, WRITE, name)):
            return self
        definition = self.definition and public_check(self.definition)
        return LocalCheck(self.state, definition, service and service.without_credentials())


@define
class Registration:
    """A service of this agent with its checks, or the node with its own."""

    record: InstanceRecord = Factory(InstanceRecord)
    """It has no claims for the node."""
    sources: dict[str, ClaimSource] = Factory(lambda: {PLAIN: ClaimSource()})
    """The source of each claim, by its owner."""
    service: Service | None = None
    """The `service` of the record; `None` for the node."""
    runs: dict[str, CheckRun] = Factory(dict)
    """The checks by ID."""
    separate: dict[str, None] = Factory(dict)
    """IDs of the checks that are not part of the service's definition."""
    marks: list[CheckState] = Factory(list)
    """The critical checks that nothing runs."""
    retagged: bool = False
    """True until the catalog has the service's own tags, in place of those that others wrote."""

    @property
    def owner(self) -> str:
        """The owner of the claim that defines the service."""
        return self.record.claims[-1].owner if self.record.claims else PLAIN

    @property
    def source(self) -> ClaimSource:
        """The source of the claim that defines the service."""
        return self.sources[self.owner]

    @property
    def token(self) -> str:
        """The secret of the token with which the catalog is written."""
        return self.source.token

    def accept(self) -> None:
        """Note that the catalog has the service as it is here."""
        self.sources[self.owner] = evolve(self.source, accepted=True)
        self.retagged = False

    @property
    def states(self) -> dict[str, CheckState]:
        """The state of each check by ID, with the `marks`."""
        states = {check_id: run.state for check_id, run in self.runs.items()}
        return states | {mark.id: mark for mark in self.marks}


class LocalState:
    """The registrations of this agent.

    Call `expire` at `deadline`.
    """

    def __init__(
        self,
        node: Node,
        on_change: Callable[[str], None] = lambda _key: None,
        *,
        serverless: bool = False,
    ) -> None:
        self.node: Node = node
        self._serverless = serverless
        self.registrations: dict[str, Registration] = {NODE: Registration()}
        """The registrations by service ID; see `NODE`."""
        self.changed: dict[str, None] = {}
        """Keys of the registrations to write to the servers. `AntiEntropy` drains them."""
        self._on_change = on_change
        """Called with the key of a registration that has changed."""
        self.redefined: dict[str, None] = {}
        """IDs of checks that were added, removed or redefined; the reader removes them. TTL
        checks are left out, because the agent does not run them."""
        self.has_new_results: bool = False
        """True if a status has changed or a TTL was renewed; the reader resets it."""
        self._owners: dict[str, str] = {GOSSIP_CHECK: NODE}
        """The registration of each check, by check ID."""
        self._deadlines = Deadlines(self._deadline_of)
        self._saved_results: dict[str, CheckResult] = {}
        """Results from before the agent's restart, for checks that are registered again."""
        self._absent: dict[str, InstanceRecord] = {}
        """The records of the services that nobody has a claim on, by ID."""

    # Reading.

    @property
    def services(self) -> dict[str, Service]:
        """The services by ID."""
        return {key: entry.service for key, entry in self.registrations.items() if entry.service}

    @property
    def states(self) -> dict[str, CheckState]:
        """The state of every check by ID."""
        return {
            check_id: state
            for entry in self.registrations.values()
            for check_id, state in entry.states.items()
        }

    def service(self, service_id: str) -> Service | None:
        """Return a service, or `None`."""
        found = self.registrations.get(service_id)
        return None if found is None else found.service

    def record(self, service_id: str) -> InstanceRecord:
        """Return what is known of a service, even of an absent one."""
        if (found := self.registrations.get(service_id)) is not None:
            return found.record
        return self._absent.get(service_id) or InstanceRecord()

    def records(self) -> dict[str, InstanceRecord]:
        """Return the record of each service by ID, including the absent ones."""
        present = {key: entry.record for key, entry in self.registrations.items() if key != NODE}
        return self._absent | present

    def in_raft(self, key: str) -> Registration | None:
        """Return a registration if the servers are to store it."""
        found = self.registrations.get(key)
        return None if found and found.service and found.service.replication == GOSSIP else found

    def definition(self, check_id: str) -> Check | None:
        """Return the definition of a check; `None` if there is none with this ID."""
        run = self.registrations[self.owner(check_id)].runs.get(check_id)
        return None if run is None else run.check

    def run(self, check_id: str) -> CheckRun:
        """Return a check; raise `NotRegistered` if there is none with this ID."""
        run = self.registrations[self.owner(check_id)].runs.get(check_id)
        if run is None:
            raise NotRegistered(f"no check {check_id!r} is registered with this agent")
        return run

    def owner(self, check_id: str) -> str:
        """Return the ID of the service that a check belongs to; `NODE` if to the node."""
        return self._owners.get(check_id, NODE)

    def ttl_checks(self, service_id: str) -> list[str]:
        """Return the IDs of a service's TTL checks; raise `NotRegistered` without the service."""
        runs = self._require_registration(service_id).runs.items()
        return [check_id for check_id, run in runs if isinstance(run.check, TtlCheck)]

    def entries(self) -> tuple[LocalCheck, ...]:
        """Return all checks with their definitions, by ID."""
        found = []
        for entry in self.registrations.values():
            found += [
                LocalCheck(run.state, run.check, entry.service) for run in entry.runs.values()
            ]
            found += [LocalCheck(mark, None, entry.service) for mark in entry.marks]
        return tuple(sorted(found, key=lambda check: check.state.id))

    def sharing_address(self, service: Service) -> list[str]:
        """Return the IDs of the services that have this service's address and port."""
        place = place_of(service, self.node.address)
        services = self.services.items()
        return [key for key, other in services if place_of(other, self.node.address) == place]

    # Services.

    def register(self, service: Service, *, now: float) -> None:
        """Write the plain claim on a service, without a token; see `claim`."""
        self.claim(Claim(service), ClaimSource(), is_repetition=False, now=now)

    def claim(self, claim: Claim, source: ClaimSource, *, is_repetition: bool, now: float) -> None:
        """Define or repeat a claim; see `InstanceRecord`.

        Raises:
            ValueError: a check's ID is in use elsewhere, or the ID is reserved; nothing changed.
            NotRegistered: a repeated claim was deregistered.

        """
        service = claim.service
        self._require_free_ids(service)
        before = self.record(service.id)
        record = before.repeat(claim) if is_repetition else before.define(claim)
        known = self.registrations.setdefault(service.id, Registration())
        was_accepted = any(
            other.service == service and known.sources[other.owner].accepted
            for other in before.claims
        )
        known.sources[claim.owner] = evolve(source, accepted=was_accepted)
        self.update(service.id, record, now=now)

    def update(self, service_id: str, record: InstanceRecord, *, now: float) -> None:
        """Store a service's next record, and run the checks of its definition."""
        if record.service is not None:
            known = self.registrations[service_id]
            self._follow_definition(known, record, now=now)
        self._store(service_id, record)

    def roll_back(self, service_id: str, before: Registration, *, now: float) -> None:
        """Undo a claim. `before` has the earlier record and a copy of its sources."""
        known = self.registrations[service_id]
        known.sources |= before.sources
        self.update(service_id, before.record, now=now)
        known.retagged = before.retagged

    def deregister(self, service_id: str) -> None:
        """Remove a service with all its checks; raise `NotRegistered` if it is unknown."""
        self._store(service_id, self._require_known(service_id).deregister())

    def drain(self, service_id: str, *, terminating: bool) -> None:
        """Start or stop draining a service; raise `NotRegistered` if it is unknown."""
        self._store(service_id, self._require_known(service_id).drain(terminating=terminating))

    def maintain(self, service_id: str, reason: str | None) -> None:
        """Start the maintenance of a service or of the node; `None`: end it.

        Raises:
            NotRegistered: the service is unknown.

        """
        if service_id != NODE:
            self._store(service_id, self._require_known(service_id).maintain(reason))
            return
        node = self.registrations[NODE]
        node.record = node.record.maintain(reason)
        self._set_marks(NODE, node)
        self._mark_changed(NODE)

    # Checks.

    def register_check(self, check: Check, service_id: str, *, now: float) -> None:
        """Add a check of a service or of the node, or replace the one with the same ID.

        Raises:
            NotRegistered: there is no such service.
            ValueError: the check has no ID, or the ID is in use elsewhere; nothing changed.

        """
        if not check.id:
            raise ValueError("a check that is registered separately needs an ID")
        found = self._require_registration(service_id) if service_id else self.registrations[NODE]
        self._require_free_check_id(check.id, service_id)
        self._remove_from_definition(found, check.id)
        found.separate[check.id] = None
        self._start_check(service_id, found.record.service_name, check.id, check, now=now)
        self._mark_changed(service_id)

    def health_of(self, service_id: str) -> str:
        """Return "maintenance", or else the worst status of a service's and the node's checks."""
        both = self.registrations[NODE], self._require_registration(service_id)
        if any(entry.record.overrides.maintenance is not None for entry in both):
            return "maintenance"
        return worst(state.status for entry in both for state in entry.states.values()).value

    def deregister_check(self, check_id: str) -> str:
        """Remove a check, or end the maintenance with this ID; return the key of its owner.

        Raises:
            NotRegistered: there is no such check.

        """
        key = self.owner(check_id)
        found = self.registrations[key]
        if any(mark.id == check_id and mark.kind == "maintenance" for mark in found.marks):
            self.maintain(key, None)
        else:
            self.run(check_id)
            self._remove_from_definition(found, check_id)
            found.separate.pop(check_id, None)
            self._remove_run(found, check_id)
        self._mark_changed(key)
        return key

    def report(self, check_id: str, status: Status, output: str = "", *, now: float) -> bool:
        """Take the result of a check; return whether its status changed.

        Raises:
            NotRegistered: there is no such check.

        """
        run = self.run(check_id)
        changed = run.observe(status, output, now=now)
        if changed or run.expires_at < inf:
            self.has_new_results = True
        if changed:
            self._status_changed(check_id)
        return changed

    # Time.

    @property
    def deadline(self) -> float:
        """The time for the next call of `expire`, in seconds; `inf` if no deadline is set."""
        return self._deadlines.next

    def expire(self, *, now: float) -> tuple[list[str], list[str]]:
        """Mark expired TTL checks critical, and remove services that were critical for too long.

        Returns:
            The IDs of the affected checks, and the IDs of the affected services.

        """
        expired = []
        removed = []
        for check_id in self._deadlines.due(now=now):
            if (key := self._owners.get(check_id)) is None:
                continue  # another check has just removed its service
            run = self.registrations[key].runs[check_id]
            if run.expire(now=now):
                self._status_changed(check_id)
                expired.append(check_id)
            elif key != NODE:
                self._store(key, self.record(key).abandon())
                removed.append(key)
        return [check_id for check_id in expired if check_id in self._owners], removed

    # Persistence.

    def saved(self) -> SavedRegistrations:
        """Return the registrations that the agent restores after a restart."""
        saved = {key: it for key, it in sorted(self.registrations.items()) if it.source.save}
        records = self.records() | {NODE: self.record(NODE)}
        reasons = {key: record.overrides.maintenance for key, record in records.items()}
        return SavedRegistrations(
            self.node.name,
            tuple(entry.service for entry in saved.values() if entry.service),
            tuple(
                SavedCheck(entry.runs[check_id].check, key)
                for key, entry in saved.items()
                for check_id in sorted(entry.separate)
            ),
            {key: reason for key, reason in reasons.items() if reason is not None},
            {key: entry.owner for key, entry in saved.items() if entry.owner},
            tuple(sorted(self.registrations.keys() - saved.keys())),
            {key: entry.token for key, entry in saved.items() if entry.token},
            tuple(key for key, entry in saved.items() if entry.token and entry.source.accepted),
            tuple(key for key, record in records.items() if record.overrides.is_draining),
            {key: it.record.down_reason for key, it in saved.items() if it.record.down_reason},
        )

    def saved_instances(self) -> dict[str, SavedInstance]:
        """Return the records of which `saved` tells only a part."""
        instances = {key: SavedInstance(record) for key, record in self._absent.items()}
        for key, entry in self.registrations.items():
            record = entry.record
            if any(claim.is_block or claim.process for claim in record.claims) or record.revoked:
                instances[key] = SavedInstance.of(record, entry.sources)
        return instances

    def restore(
        self,
        saved: SavedRegistrations,
        instances: Mapping[str, SavedInstance],
        results: Mapping[str, CheckResult],
        *,
        now: float,
    ) -> None:
        """Register again everything that was kept, with the last results of checks.

        Call `forget_results` later: the results are also for services that others register again.
        """
        self._saved_results = dict(results)
        for key, instance in saved.completed_by(instances).items():
            if (service := instance.record.service) is None:
                # That is no change to write: the agent's own process may register it again soon.
                self._remember_absent(key, instance.record)
                continue
            with _logged_errors(key):
                self._require_free_ids(service)
                self.registrations[key] = Registration(instance.record, dict(instance.sources))
                self.update(key, instance.record, now=now)
        for saved_check in saved.checks:
            with _logged_errors(saved_check.check.id):
                self.register_check(saved_check.check, saved_check.service_id, now=now)
        if NODE in saved.maintenance:
            self.maintain(NODE, saved.maintenance[NODE])

    def forget_results(self) -> None:
        """Discard the results from before the restart, so that new checks do not inherit them."""
        self._saved_results = {}

    @property
    def has_checks(self) -> bool:
        """True if any check is registered."""
        return any(entry.runs for entry in self.registrations.values())

    def results(self, *, now: float) -> dict[str, CheckResult]:
        """Return the last result of each check, with the seconds for which it is still valid."""
        return {
            check_id: CheckResult(
                run.state.kind, run.state.status, run.state.output, run.expires_at - now
            )
            for entry in self.registrations.values()
            for check_id, run in entry.runs.items()
        }

    # Details.

    def _mark_changed(self, key: str) -> None:
        if not self._serverless:
            self.changed[key] = None
        self._on_change(key)

    def _store(self, service_id: str, record: InstanceRecord) -> None:
        """Show a service's next record. Its checks must be those of its definition already."""
        self._absent.pop(service_id, None)
        if record.service is None:
            self._remove_registration(service_id)
            self._remember_absent(service_id, record)
        else:
            known = self.registrations[service_id]
            known.retagged |= known.service is not None and resets_tags(known.record, record)
            known.record = record
            known.service = record.service
            known.sources = {claim.owner: known.sources[claim.owner] for claim in record.claims}
            self._set_marks(service_id, known)
        self._mark_changed(service_id)

    def _remove_registration(self, service_id: str) -> None:
        if (removed := self.registrations.pop(service_id, None)) is not None:
            for check_id in list(removed.runs):
                self._remove_run(removed, check_id)
            for mark in removed.marks:
                del self._owners[mark.id]

    def _remember_absent(self, service_id: str, record: InstanceRecord) -> None:
        has_revoked_blocks = any(owner != PLAIN for owner in record.revoked)
        if record.overrides or has_revoked_blocks:
            self._absent[service_id] = record
            if len(self._absent) > ABSENT_MAX:
                del self._absent[next(iter(self._absent))]

    def _set_marks(self, key: str, registration: Registration) -> None:
        for mark in registration.marks:
            del self._owners[mark.id]
        record = registration.record
        marks = []
        if record.overrides.maintenance is not None:
            marks.append(maintenance_check(key, record.overrides.maintenance))
        if reason := record.down_reason:
            marks.append(CheckState(SERVICE_DOWN + key, Status.CRITICAL, reason, "Service Process"))
        registration.marks = marks
        self._owners.update((mark.id, key) for mark in marks)

    def _follow_definition(
        self, known: Registration, record: InstanceRecord, *, now: float
    ) -> None:
        """Run the checks of the next record. They keep their status until the provider changes."""
        service = record.claims[-1].service
        checks = service.named_checks()
        is_same_provider = known.record.generation == record.generation
        for check_id in list(known.runs):
            is_kept = is_same_provider and check_id in checks
            if not is_kept and check_id not in known.separate:
                self._remove_run(known, check_id)
        for check_id, check in checks.items():
            # While a newer claim defined the service, another service may have taken the ID.
            if self._owners.get(check_id, service.id) == service.id:
                known.separate.pop(check_id, None)
                self._start_check(service.id, service.name, check_id, check, now=now)

    def _start_check(self, key: str, name: str, check_id: str, check: Check, *, now: float) -> None:
        registration = self.registrations[key]
        known = registration.runs.get(check_id)
        if known is not None:
            self._mark_redefined(known.check, check_id)
            known.redefine(check, service=name)
        else:
            run = CheckRun.begin(check_id, check, now=now, service=name)
            last = self._saved_results.pop(check_id, None)
            if last is not None and last.kind == check.KIND:
                run.resume(last.status, last.output, now=now)
            registration.runs[check_id] = run
            self._owners[check_id] = key
        self._mark_redefined(check, check_id)
        self._deadlines.add(check_id)

    def _remove_run(self, registration: Registration, check_id: str) -> None:
        self._mark_redefined(registration.runs.pop(check_id).check, check_id)
        del self._owners[check_id]

    def _mark_redefined(self, check: Check, check_id: str) -> None:
        if not isinstance(check, TtlCheck):
            self.redefined[check_id] = None

    def _remove_from_definition(self, registration: Registration, check_id: str) -> None:
        """Take a check out of its service's definition; the others keep their IDs."""
        service = registration.service
        if (
            service is None
            or check_id in registration.separate
            or check_id not in registration.runs
        ):
            return
        named_checks = service.named_checks().items()
        rest = tuple(evolve(check, id=name) for name, check in named_checks if name != check_id)
        amended = evolve_unchecked(registration.record.claims[-1].service, checks=rest)
        self._store(service.id, registration.record.amend(amended))

    def _status_changed(self, check_id: str) -> None:
        self._mark_changed(self._owners[check_id])
        self._deadlines.add(check_id)

    def _deadline_of(self, check_id: str) -> float:
        key = self._owners.get(check_id)
        run = None if key is None else self.registrations[key].runs.get(check_id)
        if run is None:
            return inf
        return run.expires_at if key == NODE else min(run.expires_at, run.removes_at)

    def _require_free_ids(self, service: Service) -> None:
        if service.id == SERVERS and self.node.role is Role.SERVER:
            raise ValueError(f"the leader registers {SERVERS!r} for each server: choose another ID")
        for check_id in service.named_checks():
            self._require_free_check_id(check_id, service.id)

    def _require_free_check_id(self, check_id: str, key: str) -> None:
        owner = self._owners.get(check_id, key)
        if owner != key:
            owner_text = f"service {owner!r}" if owner else "the node"
            raise ValueError(f"check {check_id!r} belongs to {owner_text}: choose another check ID")
        reserved = (SERVICE_MAINTENANCE, NODE_MAINTENANCE, SERVICE_DOWN)
        if check_id == GOSSIP_CHECK or check_id.startswith(reserved):
            raise ValueError(f"the ID {check_id!r} is reserved: choose another check ID")

    def _require_registration(self, service_id: str) -> Registration:
        registration = self.registrations.get(service_id)
        if registration is None or registration.service is None:
            raise _not_registered(service_id)
        return registration

    def _require_known(self, service_id: str) -> InstanceRecord:
        record = self.record(service_id)
        if service_id == NODE or not record.is_known:
            raise _not_registered(service_id)
        return record


def _not_registered(service_id: str) -> NotRegistered:
    text = f"no service {service_id!r} is registered with this agent: register it first"
    return NotRegistered(text)


@contextmanager
def _logged_errors(subject: str) -> Iterator[None]:
    """Log a registration that this version refuses, although an earlier one accepted it."""
    try:
        yield
    except (NotRegistered, ValueError) as error:
        text = "%(subject)r is not registered again: %(error)s"
        log_event(ERROR, "not_restored", text, subject=subject, error=str(error))

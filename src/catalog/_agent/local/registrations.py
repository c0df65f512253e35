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
from typing import Final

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
    node_maintenance_check,
    service_maintenance_check,
)
from catalog.errors import NotRegistered
from quorumkit._bounded import BoundedDict

NODE: Final = ""
"""The key of the node's own registration. The key of any other is its service's ID."""
SERVICE_DOWN: Final = "_service_vacated:"
"""The prefix of the critical check of a service that is down."""
ABSENT_MAX: Final = 1024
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
        """Return this check as a caller may see it, or `None` if the caller may not read it.

        Credentials are removed, unless the caller may write the check's service or node.
        """
        service = self.service
        if service is None:
            resource = "node"
            name = caller.agent
        else:
            resource = "service"
            name = service.name
        if not caller.may_read(resource, name):
            return None
        if caller.may(Need(resource, WRITE, name)):
            return self
        definition = public_check(self.definition) if self.definition else None
        public_service = service.without_credentials() if service else None
        return LocalCheck(self.state, definition, public_service)


@define
class Registration:
    """A service of this agent with its checks, or the node with its own."""

    record: InstanceRecord = Factory(InstanceRecord)
    """The claims and overrides. The node's record has no claims."""
    sources: dict[str, ClaimSource] = Factory(lambda: {PLAIN: ClaimSource()})
    """The source of each claim, by its owner."""
    service: Service | None = None
    """The `service` of the record; `None` for the node."""
    runs: dict[str, CheckRun] = Factory(dict)
    """The checks by ID."""
    separate: dict[str, None] = Factory(dict)
    """IDs of the checks that are not part of the service's definition."""
    marks: list[CheckState] = Factory(list)
    """The critical checks that stand for maintenance, or for a service that is down."""
    retagged: bool = False
    """True until the catalog has the service's own tags, in place of those that others wrote."""

    @property
    def owner(self) -> str:
        """The owner of the newest claim, which defines the service; `PLAIN` if there is none."""
        return self.record.claims[-1].owner if self.record.claims else PLAIN

    @property
    def source(self) -> ClaimSource:
        """The source of the claim that defines the service."""
        return self.sources[self.owner]

    @property
    def token(self) -> str:
        """The secret of the token with which the catalog is written."""
        return self.source.token

    @property
    def is_in_maintenance(self) -> bool:
        """True if this service, or this node, was put in maintenance mode."""
        return self.record.overrides.maintenance is not None

    def accept(self) -> None:
        """Note that the catalog has accepted the current definition."""
        self.sources[self.owner] = evolve(self.source, accepted=True)
        self.retagged = False

    @property
    def states(self) -> dict[str, CheckState]:
        """The state of each check by ID, including the checks in `marks`."""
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
        self._on_change = on_change
        """Called with the key of a registration that has changed."""
        self._serverless = serverless

        self.registrations: dict[str, Registration] = {NODE: Registration()}
        """The registrations by service ID; see `NODE`."""
        self._absent = BoundedDict[str, InstanceRecord](ABSENT_MAX)
        """The records of the services that nobody has a claim on, by ID."""
        self._check_keys: dict[str, str] = {GOSSIP_CHECK: NODE}
        """The key of each check's registration, by check ID."""
        self._deadlines = Deadlines(self._deadline_of)
        self._saved_results: dict[str, CheckResult] = {}
        """Results from before the agent's restart, for checks that are registered again."""

        # Changes that other components consume.
        self.changed: dict[str, None] = {}
        """Keys of the registrations to write to the servers. `AntiEntropy` drains them."""
        self.redefined: dict[str, None] = {}
        """IDs of checks that were added, removed or redefined. `Registrar.wait_checks` drains them.
        TTL checks are left out, because the agent does not run them."""
        self.has_new_results: bool = False
        """True if a status has changed or a TTL was renewed. `Saver` resets it."""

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
        registration = self.registrations.get(service_id)
        return None if registration is None else registration.service

    def record(self, service_id: str) -> InstanceRecord:
        """Return a service's record, even if it is absent. An unknown ID has an empty record."""
        if service_id in self.registrations:
            return self.registrations[service_id].record
        if service_id in self._absent:
            return self._absent[service_id]
        return InstanceRecord()

    def records(self) -> dict[str, InstanceRecord]:
        """Return the record of each service by ID, including the absent ones."""
        present = {key: entry.record for key, entry in self.registrations.items() if key != NODE}
        return self._absent | present

    def in_raft(self, key: str) -> Registration | None:
        """Return a registration, unless it is missing or is replicated by gossip."""
        service = self.service(key)
        if service is not None and service.replication == GOSSIP:
            return None
        return self.registrations.get(key)

    def definition(self, check_id: str) -> Check | None:
        """Return the definition of a check; `None` if there is none with this ID."""
        run = self._find_run(check_id)
        return None if run is None else run.check

    def require_check(self, check_id: str) -> CheckRun:
        """Return a check; raise `NotRegistered` if there is none with this ID."""
        run = self._find_run(check_id)
        if run is None:
            raise NotRegistered(f"no check {check_id!r} is registered with this agent")
        return run

    def key_of_check(self, check_id: str) -> str:
        """Return the ID of a check's service; `NODE` for a node check, or an unknown one."""
        return self._check_keys.get(check_id, NODE)

    def ttl_checks(self, service_id: str) -> list[str]:
        """Return the IDs of a service's TTL checks; raise `NotRegistered` if it is unknown."""
        runs = self._require_registration(service_id).runs.items()
        return [check_id for check_id, run in runs if isinstance(run.check, TtlCheck)]

    def checks(self) -> tuple[LocalCheck, ...]:
        """Return all checks with their definitions, sorted by ID."""
        checks = []
        for registration in self.registrations.values():
            service = registration.service
            runs = registration.runs.values()
            checks += [LocalCheck(run.state, run.check, service) for run in runs]
            checks += [
                LocalCheck(mark, definition=None, service=service) for mark in registration.marks
            ]
        return tuple(sorted(checks, key=lambda check: check.state.id))

    def sharing_address(self, service: Service) -> list[str]:
        """Return the IDs of the services that have this service's address and port."""
        place = place_of(service, self.node.address)
        services = self.services.items()
        return [key for key, other in services if place_of(other, self.node.address) == place]

    # Services.

    def claim(self, claim: Claim, source: ClaimSource, *, is_repetition: bool, now: float) -> None:
        """Define or repeat a claim; see `InstanceRecord`.

        Raises:
            ValueError: a check's ID is in use elsewhere, or the ID is reserved; nothing changed.
            NotRegistered: a repeated claim was deregistered.

        """
        service = claim.service
        self._require_free_ids(service)
        former = self.record(service.id)
        record = former.repeat(claim) if is_repetition else former.define(claim)
        registration = self.registrations.setdefault(service.id, Registration())
        # The catalog may already have accepted the same definition from an earlier claim.
        was_accepted = any(
            other.service == service and registration.sources[other.owner].accepted
            for other in former.claims
        )
        registration.sources[claim.owner] = evolve(source, accepted=was_accepted)
        self.update(service.id, record, now=now)

    def update(self, service_id: str, record: InstanceRecord, *, now: float) -> None:
        """Store a service's next record, and run the checks of its definition."""
        if record.service is not None:
            self._follow_definition(self.registrations[service_id], record, now=now)
        self._store(service_id, record)

    def copy_of(self, service_id: str) -> Registration:
        """Return a copy of a service's registration for `roll_back`, even if it is absent."""
        registration = self.registrations.get(service_id)
        if registration is None:
            registration = Registration(self.record(service_id))
        return evolve(registration, sources=dict(registration.sources))

    def roll_back(self, service_id: str, former: Registration, *, now: float) -> None:
        """Undo a claim. `former` is the result of `copy_of` from before the claim."""
        registration = self.registrations[service_id]
        registration.sources |= former.sources
        self.update(service_id, former.record, now=now)
        registration.retagged = former.retagged

    def deregister(self, service_id: str) -> None:
        """Remove a service with all its checks; raise `NotRegistered` if it is unknown."""
        record = self._require_known(service_id)
        self._store(service_id, record.deregister())

    def drain(self, service_id: str, *, terminating: bool) -> None:
        """Start or stop draining a service; raise `NotRegistered` if it is unknown."""
        record = self._require_known(service_id)
        self._store(service_id, record.drain(terminating=terminating))

    def maintain(self, service_id: str, reason: str | None) -> None:
        """Start the maintenance of a service or of the node, or end it if `reason` is `None`.

        Raises:
            NotRegistered: the service is unknown.

        """
        if service_id == NODE:
            node = self.registrations[NODE]
            node.record = node.record.maintain(reason)
            self._set_marks(NODE, node)
            self._mark_changed(NODE)
        else:
            record = self._require_known(service_id)
            self._store(service_id, record.maintain(reason))

    # Checks.

    def register_check(self, check: Check, service_id: str, *, now: float) -> None:
        """Add a check to a service, or to the node (`NODE`). It replaces one with the same ID.

        Raises:
            NotRegistered: there is no such service.
            ValueError: the check has no ID, or the ID is in use elsewhere; nothing changed.

        """
        if not check.id:
            raise ValueError("a check that is registered separately needs an ID")
        if service_id == NODE:
            registration = self.registrations[NODE]
        else:
            registration = self._require_registration(service_id)
        self._require_free_check_id(check.id, service_id)
        self._remove_from_definition(registration, check.id)
        registration.separate[check.id] = None
        self._start_check(service_id, registration.record.service_name, check.id, check, now=now)
        self._mark_changed(service_id)

    def health_of(self, service_id: str) -> str:
        """Return "maintenance", or else the worst status of a service's and the node's checks."""
        node = self.registrations[NODE]
        service = self._require_registration(service_id)
        if node.is_in_maintenance or service.is_in_maintenance:
            return "maintenance"
        states = [*node.states.values(), *service.states.values()]
        return worst(state.status for state in states).value

    def deregister_check(self, check_id: str) -> str:
        """Remove a check, or end the maintenance with this ID; return its registration's key.

        Raises:
            NotRegistered: there is no such check.

        """
        key = self.key_of_check(check_id)
        registration = self.registrations[key]
        maintenance_ids = [mark.id for mark in registration.marks if mark.kind == "maintenance"]
        if check_id in maintenance_ids:
            self.maintain(key, reason=None)
        else:
            self.require_check(check_id)
            self._remove_from_definition(registration, check_id)
            registration.separate.pop(check_id, None)
            self._remove_run(registration, check_id)
        self._mark_changed(key)
        return key

    def report(self, check_id: str, status: Status, output: str = "", *, now: float) -> bool:
        """Record the result of a check; return whether to write it to the catalog now.

        Raises:
            NotRegistered: there is no such check.

        """
        run = self.require_check(check_id)
        must_publish = run.observe(status, output, now=now)
        must_save = must_publish or run.is_ttl_running  # each report moves a TTL's deadline
        if must_save:
            self.has_new_results = True
        if must_publish:
            self._status_changed(check_id)
        return must_publish

    # Time.

    @property
    def deadline(self) -> float:
        """The time for the next call of `expire`, in seconds; `inf` if no deadline is set."""
        return self._deadlines.next

    def expire(self, *, now: float) -> tuple[list[str], list[str]]:
        """Mark expired TTL checks critical, and remove services that were critical for too long.

        Returns:
            The IDs of the expired checks that still exist, and the IDs of the removed services.

        """
        expired = []
        removed = []
        for check_id in self._deadlines.due(now=now):
            key = self._check_keys.get(check_id)
            if key is None:
                continue  # another check has just removed its service
            run = self.registrations[key].runs[check_id]
            if run.expire(now=now):
                self._status_changed(check_id)
                expired.append(check_id)
            elif key != NODE:  # no TTL has expired, so `deregister_critical_after` has
                self._store(key, self.record(key).abandon())
                removed.append(key)
        still_registered = [check_id for check_id in expired if check_id in self._check_keys]
        return still_registered, removed

    # Persistence.

    def saved(self) -> SavedRegistrations:
        """Return the registrations that the agent restores after a restart."""
        registrations = sorted(self.registrations.items())
        saved = {key: entry for key, entry in registrations if entry.source.save}
        unsaved_ids = self.registrations.keys() - saved.keys()
        with_token = {key: entry for key, entry in saved.items() if entry.token}
        separate_checks = [
            SavedCheck(entry.runs[check_id].check, key)
            for key, entry in saved.items()
            for check_id in sorted(entry.separate)
        ]
        down_reasons = {
            key: entry.record.down_reason
            for key, entry in saved.items()
            if entry.record.down_reason
        }

        # Maintenance and draining are saved even for services that are absent or not saved.
        records = self.records() | {NODE: self.record(NODE)}
        maintenance_reasons = {
            key: record.overrides.maintenance
            for key, record in records.items()
            if record.overrides.maintenance is not None
        }
        drained_ids = [key for key, record in records.items() if record.overrides.is_draining]

        return SavedRegistrations(
            node=self.node.name,
            services=tuple(entry.service for entry in saved.values() if entry.service),
            checks=tuple(separate_checks),
            maintenance=maintenance_reasons,
            owners={key: entry.owner for key, entry in saved.items() if entry.owner != PLAIN},
            others=tuple(sorted(unsaved_ids)),
            tokens={key: entry.token for key, entry in with_token.items()},
            accepted=tuple(key for key, entry in with_token.items() if entry.source.accepted),
            drained=tuple(drained_ids),
            vacated=down_reasons,
        )

    def saved_instances(self) -> dict[str, SavedInstance]:
        """Return the content of the file `claims`: the records that `saved` cannot fully describe.

        These belong to services that are absent, are tied to a process, or have revoked owners.
        """
        instances = {key: SavedInstance(record) for key, record in self._absent.items()}
        for key, entry in self.registrations.items():
            record = entry.record
            has_process = any(claim.is_block or claim.process for claim in record.claims)
            if has_process or record.revoked:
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
        """Restore the saved registrations, with the last results of their checks.

        Call `forget_results` later: until then, services that register again inherit their results.
        """
        self._saved_results = dict(results)
        for key, instance in saved.completed_by(instances).items():
            self._restore_instance(key, instance, now=now)
        for saved_check in saved.checks:
            with _log_restore_errors(saved_check.check.id):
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
        results = {}
        for registration in self.registrations.values():
            for check_id, run in registration.runs.items():
                state = run.state
                remaining = run.expires_at - now
                results[check_id] = CheckResult(state.kind, state.status, state.output, remaining)
        return results

    # Details.

    def _find_run(self, check_id: str) -> CheckRun | None:
        key = self.key_of_check(check_id)
        return self.registrations[key].runs.get(check_id)

    def _restore_instance(self, service_id: str, instance: SavedInstance, *, now: float) -> None:
        """Register a saved service again. If it was absent, only remember its record."""
        service = instance.record.service
        if service is None:
            # Do not mark it as changed: the agent's own process may register it again soon.
            self._remember_absent(service_id, instance.record)
            return
        with _log_restore_errors(service_id):
            self._require_free_ids(service)
            self.registrations[service_id] = Registration(instance.record, dict(instance.sources))
            self.update(service_id, instance.record, now=now)

    def _mark_changed(self, key: str) -> None:
        if not self._serverless:
            self.changed[key] = None
        self._on_change(key)

    def _store(self, service_id: str, record: InstanceRecord) -> None:
        """Store a service's next record. Unlike `update`, this does not start or replace checks."""
        self._absent.pop(service_id, None)
        if record.service is None:
            self._remove_registration(service_id)
            self._remember_absent(service_id, record)
        else:
            self._update_registration(service_id, record)
        self._mark_changed(service_id)

    def _update_registration(self, service_id: str, record: InstanceRecord) -> None:
        """Give a registration its next record, and discard the sources of released claims."""
        registration = self.registrations[service_id]
        was_registered = registration.service is not None
        if was_registered and resets_tags(registration.record, record):
            registration.retagged = True
        registration.record = record
        registration.service = record.service
        sources = registration.sources
        registration.sources = {claim.owner: sources[claim.owner] for claim in record.claims}
        self._set_marks(service_id, registration)

    def _remove_registration(self, service_id: str) -> None:
        registration = self.registrations.pop(service_id, None)
        if registration is None:
            return
        for check_id in list(registration.runs):
            self._remove_run(registration, check_id)
        for mark in registration.marks:
            del self._check_keys[mark.id]

    def _remember_absent(self, service_id: str, record: InstanceRecord) -> None:
        """Keep an absent service's record if it would affect the service's next registration."""
        has_revoked_blocks = any(owner != PLAIN for owner in record.revoked)
        if record.overrides or has_revoked_blocks:
            self._absent.put(service_id, record)

    def _set_marks(self, key: str, registration: Registration) -> None:
        """Replace a registration's `marks` with those that its current record calls for."""
        for mark in registration.marks:
            del self._check_keys[mark.id]
        registration.marks = _marks_of(key, registration.record)
        for mark in registration.marks:
            self._check_keys[mark.id] = key

    def _follow_definition(
        self, registration: Registration, record: InstanceRecord, *, now: float
    ) -> None:
        """Start, redefine and remove checks, so that they match the definition in `record`.

        A check keeps its status, unless the record has a new generation, that is, a new provider.
        """
        service = record.claims[-1].service
        checks = service.named_checks()
        is_same_provider = registration.record.generation == record.generation
        for check_id in list(registration.runs):
            is_kept = is_same_provider and check_id in checks
            is_separate = check_id in registration.separate
            if not is_kept and not is_separate:
                self._remove_run(registration, check_id)
        for check_id, check in checks.items():
            # While a newer claim defined the service, another service may have taken the ID.
            is_id_free = self._check_keys.get(check_id, service.id) == service.id
            if is_id_free:
                registration.separate.pop(check_id, None)
                self._start_check(service.id, service.name, check_id, check, now=now)

    def _start_check(
        self, key: str, service_name: str, check_id: str, check: Check, *, now: float
    ) -> None:
        """Add a check, or redefine the one with this ID, which keeps its status."""
        runs = self.registrations[key].runs
        run = runs.get(check_id)
        if run is not None:
            self._mark_redefined(run.check, check_id)
            run.redefine(check, service=service_name)
        else:
            run = CheckRun.begin(check_id, check, now=now, service=service_name)
            saved_result = self._saved_results.pop(check_id, None)
            if saved_result is not None and saved_result.kind == check.KIND:
                run.resume(saved_result.status, saved_result.output, now=now)
            runs[check_id] = run
            self._check_keys[check_id] = key
        self._mark_redefined(check, check_id)
        self._deadlines.add(check_id)

    def _remove_run(self, registration: Registration, check_id: str) -> None:
        run = registration.runs.pop(check_id)
        self._mark_redefined(run.check, check_id)
        del self._check_keys[check_id]

    def _mark_redefined(self, check: Check, check_id: str) -> None:
        """Note that a check's task must be started or stopped. A TTL check has no task."""
        if not isinstance(check, TtlCheck):
            self.redefined[check_id] = None

    def _remove_from_definition(self, registration: Registration, check_id: str) -> None:
        """Remove a check from its service's definition, if it is part of that definition.

        The other checks get explicit IDs, because their default IDs depend on their positions.
        """
        service = registration.service
        is_in_definition = check_id in registration.runs and check_id not in registration.separate
        if service is None or not is_in_definition:
            return
        other_checks = tuple(
            evolve(check, id=other_id)
            for other_id, check in service.named_checks().items()
            if other_id != check_id
        )
        newest_claim = registration.record.claims[-1]
        amended = evolve_unchecked(newest_claim.service, checks=other_checks)
        self._store(service.id, registration.record.amend(amended))

    def _status_changed(self, check_id: str) -> None:
        self._mark_changed(self._check_keys[check_id])
        self._deadlines.add(check_id)

    def _deadline_of(self, check_id: str) -> float:
        """Return the time at which a check expires or removes its service; `inf` if never."""
        key = self.key_of_check(check_id)
        run = self.registrations[key].runs.get(check_id)
        if run is None:
            return inf
        if key == NODE:  # a node check has no service to remove
            return run.expires_at
        return min(run.expires_at, run.removes_at)

    def _require_free_ids(self, service: Service) -> None:
        """Raise `ValueError` if the ID of a service or of one of its checks is not available."""
        if service.id == SERVERS and self.node.role is Role.SERVER:
            raise ValueError(f"the leader registers {SERVERS!r} for each server: choose another ID")
        for check_id in service.named_checks():
            self._require_free_check_id(check_id, service.id)

    def _require_free_check_id(self, check_id: str, key: str) -> None:
        """Raise `ValueError` if a check ID belongs to another registration, or is reserved."""
        other_key = self._check_keys.get(check_id)
        if other_key is not None and other_key != key:
            owner_text = "the node" if other_key == NODE else f"service {other_key!r}"
            raise ValueError(f"check {check_id!r} belongs to {owner_text}: choose another check ID")
        reserved_prefixes = (SERVICE_MAINTENANCE, NODE_MAINTENANCE, SERVICE_DOWN)
        if check_id == GOSSIP_CHECK or check_id.startswith(reserved_prefixes):
            raise ValueError(f"the ID {check_id!r} is reserved: choose another check ID")

    def _require_registration(self, service_id: str) -> Registration:
        registration = self.registrations.get(service_id)
        if registration is None or registration.service is None:
            raise _not_registered(service_id)
        return registration

    def _require_known(self, service_id: str) -> InstanceRecord:
        """Return the record of a service that is registered, or is absent but has overrides."""
        record = self.record(service_id)
        if service_id == NODE or not record.is_known:
            raise _not_registered(service_id)
        return record


def _marks_of(key: str, record: InstanceRecord) -> list[CheckState]:
    """Return the critical checks that show that a registration is in maintenance, or is down."""
    marks = []
    maintenance_reason = record.overrides.maintenance
    if maintenance_reason is not None:
        if key == NODE:
            marks.append(node_maintenance_check(maintenance_reason))
        else:
            marks.append(service_maintenance_check(key, maintenance_reason))
    if record.down_reason:
        check_id = SERVICE_DOWN + key
        down = CheckState(check_id, Status.CRITICAL, record.down_reason, name="Service Process")
        marks.append(down)
    return marks


def _not_registered(service_id: str) -> NotRegistered:
    text = f"no service {service_id!r} is registered with this agent: register it first"
    return NotRegistered(text)


@contextmanager
def _log_restore_errors(subject: str) -> Iterator[None]:
    """Log and suppress the error if a saved service or check cannot be restored.

    An earlier release may have accepted a registration that this one refuses.
    """
    try:
        yield
    except (NotRegistered, ValueError) as error:
        text = "the saved registration of %(subject)r could not be restored: %(error)s"
        log_event(ERROR, "not_restored", text, subject=subject, error=str(error))

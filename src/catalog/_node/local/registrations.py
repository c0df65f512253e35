"""The services and checks that are registered with this agent.

This record is authoritative: `catalog._node.local.anti_entropy` makes the catalog agree with it.

A check belongs to a service or to the node. It is part of its service's definition, or it was
registered separately. Maintenance mode is a critical check without a probe. So is the mark of a
service that has *vacated* its address: its last owner has died, or another service has taken it.

Draining and maintenance belong to the operator. They survive re-registration, and periods without
an owner, such as a web server reload.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from hmac import compare_digest
from logging import ERROR
from math import inf

from attrs import Factory, define, evolve, field, frozen

from catalog._cluster.agent_info import Role
from catalog._cluster.callers import WRITE, Caller, Need
from catalog._cluster.log import log_event
from catalog._cluster.unchecked import evolve_unchecked
from catalog._node.local.deadlines import Deadlines
from catalog._node.local.health import CheckRun
from catalog._node.local.persistence import CheckResult, SavedCheck, SavedRegistrations
from catalog._node.reconcile import SERVERS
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
SERVICE_VACATED = "_service_vacated:"
"""The prefix of the critical check for a service that no longer listens at its address."""
ABSENT_MAX = 1024
"""How many absent services keep their draining or maintenance state; the oldest is evicted."""


@frozen
class Claim:
    """One call that registers a service."""

    service: Service
    keep: bool
    """True if the agent registers the service again after a restart; this needs a `data_dir`."""
    owner: str
    """The process that registers the service, as a string that sorts by the time of its first
    registration. The part after its last `-` is the same within a process. A service may have
    several owners: it has the definition of the latest one, and stays until the last one
    deregisters it. Empty: the call acts alone, and the service belongs to no owner then."""
    token: str = field(repr=False)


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

    service: Service | None = None
    """`None` for the node."""
    runs: dict[str, CheckRun] = Factory(dict)
    """The checks by ID."""
    separate: dict[str, None] = Factory(dict)
    """IDs of the checks that are not part of the service's definition."""
    maintenance: CheckState | None = None
    vacated: CheckState | None = None
    """Set while the service is known not to listen at its address; a registration ends that."""
    keep: bool = True
    """True if the registration is kept on disk."""
    owner: str = ""
    """The owner whose definition the service has; see `Claim.owner`."""
    claims: dict[str, Claim] = Factory(dict)
    """The claim of each owner that has not ended. They are not saved: owners repeat them."""
    replaced: dict[str, Service] = Factory(dict)
    """Each owner's `accepted` definition, if a later owner's has replaced it."""
    token: str = ""
    """The secret of the token by which it was registered. The catalog is written with it."""
    retagged: bool = False
    """True until the catalog has the tags of a repeated registration, which replace others'."""
    accepted: bool = False
    """True once the catalog has had this definition of the service. Until then only a cached token
    may have permitted it, so it is written with no other token."""

    def is_from(self, owner: str, token: str) -> bool:
        """Return whether the service has the definition that an owner gave it with this token."""
        return (
            bool(owner)
            and owner == self.owner
            and compare_digest(token.encode(), self.token.encode())
        )

    @property
    def marks(self) -> list[CheckState]:
        """The critical checks that nothing runs."""
        return [mark for mark in (self.maintenance, self.vacated) if mark is not None]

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
        self._saved_results: Mapping[str, CheckResult] = {}
        """Results from before the agent's restart, for checks that are registered again."""
        self._maintenance_reasons: dict[str, str] = {}
        """The maintenance reasons of absent services, by ID."""
        self._drained_ids: dict[str, None] = {}
        """The IDs of the services that an operator has drained, including absent ones."""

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

    def as_registered(self, service: Service) -> Service:
        """Return a definition as `register` stores it: a drained service stays drained."""
        is_changed = service.id in self._drained_ids and not service.terminating
        return evolve_unchecked(service, terminating=True) if is_changed else service

    def sharing_address(self, service: Service) -> dict[str, Registration]:
        """Return the differently named services that have this service's address and port."""

        def place(instance: Service) -> tuple[str, int]:
            return instance.address or self.node.address, instance.port

        return {
            key: self.registrations[key]
            for key, other in self.services.items()
            if other.port
            and place(other) == place(service)
            and other.name.lower() != service.name.lower()
        }

    # Services.

    def register(
        self,
        service: Service,
        *,
        now: float,
        keep: bool = True,
        owner: str = "",
        token: str = "",
    ) -> None:
        """Add a service, or replace the one with the same ID; known checks keep their status.

        Args:
            service: the service.
            now: the time in seconds.
            keep: true to include it in `saved`.
            owner: see `Claim.owner`.
            token: see `Registration.token`.

        Raises:
            ValueError: a check's ID is in use elsewhere, or the ID is reserved; nothing changed.

        """
        if service.id == SERVERS and self.node.role is Role.SERVER:
            raise ValueError(f"the leader registers {SERVERS!r} for each server: choose another ID")
        service = self.as_registered(service)
        checks = service.named_checks()
        for check_id in checks:
            self._require_free_check_id(check_id, service.id)
        known = self.registrations.setdefault(service.id, Registration())
        before = () if known.service is None else known.service.named_checks()
        for check_id in before:
            if check_id not in checks and check_id not in known.separate:
                self._remove_run(known, check_id)
        known.accepted = known.accepted and known.service == service
        known.service, known.keep, known.owner, known.token = service, keep, owner, token
        for check_id, check in checks.items():
            known.separate.pop(check_id, None)
            self._start_check(service.id, check_id, check, now=now)
        self.vacate(service.id, None)
        if service.id in self._maintenance_reasons:
            self.maintain(service.id, self._maintenance_reasons.pop(service.id))
        self._mark_changed(service.id)

    def deregister(self, service_id: str, *, may_return: bool = False) -> None:
        """Remove a service with all its checks; raise `NotRegistered` if there is none.

        With `may_return` its draining and its maintenance apply to its next registration.
        """
        removed = self._require_registration(service_id)
        if not may_return:
            self._drained_ids.pop(service_id, None)
        elif removed.maintenance is not None:
            self._maintenance_reasons[service_id] = removed.maintenance.notes
        self.vacate(service_id, None)
        for check_id in list(removed.runs):
            self._remove_run(removed, check_id)
        self._set_maintenance(removed, None)
        del self.registrations[service_id]
        for remembered in (self._maintenance_reasons, self._drained_ids):
            for key in [key for key in remembered if key not in self.registrations][:-ABSENT_MAX]:
                del remembered[key]
        self._mark_changed(service_id)

    def roll_back(self, service_id: str, before: Registration, *, now: float) -> None:
        """Undo a registration. `before` is a copy of the earlier one, and may have no service."""
        if before.service is None:
            self.deregister(service_id, may_return=True)
            return
        self.register(
            before.service, now=now, token=before.token, keep=before.keep, owner=before.owner
        )
        known = self.registrations[service_id]
        known.retagged, known.accepted = before.retagged, before.accepted
        self.vacate(service_id, before.vacated.output if before.vacated else None)

    def drain(self, service_id: str, *, terminating: bool) -> None:
        """Start or stop draining a service; raise `NotRegistered` if there is none."""
        found = self._require_registration(service_id)
        assert found.service is not None, "it is not the node"
        found.service = evolve_unchecked(found.service, terminating=terminating)
        self._drained_ids.pop(service_id, None)
        if terminating:
            self._drained_ids[service_id] = None
        self._mark_changed(service_id)

    def vacate(self, service_id: str, reason: str | None) -> None:
        """Mark a service critical because it has left its address; `None` clears the mark."""
        found, check_id = self._require_registration(service_id), SERVICE_VACATED + service_id
        if reason is not None:
            found.vacated = CheckState(check_id, Status.CRITICAL, reason, "Service Process")
            self._owners[check_id] = service_id
        elif found.vacated is not None:
            found.vacated = None
            del self._owners[check_id]
        else:
            return
        self._mark_changed(service_id)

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
        self._start_check(service_id, check.id, check, now=now)
        self._mark_changed(service_id)

    def health_of(self, service_id: str) -> str:
        """Return "maintenance", or else the worst status of a service's and the node's checks."""
        both = self.registrations[NODE], self._require_registration(service_id)
        if any(entry.maintenance is not None for entry in both):
            return "maintenance"
        return worst(state.status for entry in both for state in entry.states.values()).value

    def deregister_check(self, check_id: str) -> str:
        """Remove a check, or end the maintenance with this ID; return the key of its owner.

        Raises:
            NotRegistered: there is no such check.

        """
        key = self.owner(check_id)
        found = self.registrations[key]
        if found.maintenance is not None and found.maintenance.id == check_id:
            self._set_maintenance(found, None)
        else:
            self.run(check_id)
            self._remove_from_definition(found, check_id)
            found.separate.pop(check_id, None)
            self._remove_run(found, check_id)
        self._mark_changed(key)
        return key

    def maintain(self, service_id: str, reason: str | None) -> None:
        """Start the maintenance of a service or of the node; `None`: end it.

        Raises:
            NotRegistered: there is no such service.

        """
        found = self._require_registration(service_id) if service_id else self.registrations[NODE]
        state = None if reason is None else maintenance_check(service_id, reason)
        self._set_maintenance(found, state)
        if state is not None:
            self._owners[state.id] = service_id
        self._mark_changed(service_id)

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
        expired, removed = [], []
        for check_id in self._deadlines.due(now=now):
            if (key := self._owners.get(check_id)) is None:
                continue  # another check has just removed its service
            run = self.registrations[key].runs[check_id]
            if run.expire(now=now):
                self._status_changed(check_id)
                expired.append(check_id)
            elif key != NODE:
                self.deregister(key, may_return=True)
                removed.append(key)
        return [check_id for check_id in expired if check_id in self._owners], removed

    # Persistence.

    def saved(self) -> SavedRegistrations:
        """Return the registrations that the agent restores after a restart."""
        saved = {key: entry for key, entry in sorted(self.registrations.items()) if entry.keep}
        maintenance = {key: entry.maintenance for key, entry in self.registrations.items()}
        return SavedRegistrations(
            self.node.name,
            tuple(entry.service for entry in saved.values() if entry.service),
            tuple(
                SavedCheck(entry.runs[check_id].check, key)
                for key, entry in saved.items()
                for check_id in sorted(entry.separate)
            ),
            self._maintenance_reasons
            | {key: state.notes for key, state in maintenance.items() if state},
            {key: entry.owner for key, entry in saved.items() if entry.owner},
            tuple(sorted(self.registrations.keys() - saved.keys())),
            {key: entry.token for key, entry in saved.items() if entry.token},
            tuple(key for key, entry in saved.items() if entry.token and entry.accepted),
            tuple(self._drained_ids),
            {key: entry.vacated.output for key, entry in saved.items() if entry.vacated},
        )

    def restore(
        self, saved: SavedRegistrations, results: Mapping[str, CheckResult], *, now: float
    ) -> None:
        """Register again everything that was kept, with the last results of checks.

        Call `forget_results` later: the results are also for services that others register again.
        """
        self._saved_results, self._maintenance_reasons = results, dict(saved.maintenance)
        self._drained_ids = dict.fromkeys(saved.drained)
        accepted = set(saved.accepted)
        for service in saved.services:
            with _logged_errors(service.id):
                owner, token = (by_id.get(service.id, "") for by_id in (saved.owners, saved.tokens))
                self.register(service, now=now, owner=owner, token=token)
                self.registrations[service.id].accepted = service.id in accepted
                self.vacate(service.id, saved.vacated.get(service.id))
        for saved_check in saved.checks:
            with _logged_errors(saved_check.check.id):
                self.register_check(saved_check.check, saved_check.service_id, now=now)
        if NODE in self._maintenance_reasons:
            self.maintain(NODE, self._maintenance_reasons.pop(NODE))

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

    def _start_check(self, key: str, check_id: str, check: Check, *, now: float) -> None:
        registration = self.registrations[key]
        name = registration.service.name if registration.service else ""
        known = registration.runs.get(check_id)
        if known is not None:
            self._mark_redefined(known.check, check_id)
            known.redefine(check, service=name)
        else:
            run = CheckRun.begin(check_id, check, now=now, service=name)
            last = self._saved_results.get(check_id)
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
        registration.service = evolve_unchecked(service, checks=rest)

    def _set_maintenance(self, registration: Registration, state: CheckState | None) -> None:
        if registration.maintenance is not None:
            del self._owners[registration.maintenance.id]
        registration.maintenance = state

    def _status_changed(self, check_id: str) -> None:
        self._mark_changed(self._owners[check_id])
        self._deadlines.add(check_id)

    def _deadline_of(self, check_id: str) -> float:
        key = self._owners.get(check_id)
        run = None if key is None else self.registrations[key].runs.get(check_id)
        if run is None:
            return inf
        return run.expires_at if key == NODE else min(run.expires_at, run.removes_at)

    def _require_free_check_id(self, check_id: str, key: str) -> None:
        owner = self._owners.get(check_id, key)
        if owner != key:
            owner_text = f"service {owner!r}" if owner else "the node"
            raise ValueError(f"check {check_id!r} belongs to {owner_text}: choose another check ID")
        reserved = (SERVICE_MAINTENANCE, NODE_MAINTENANCE, SERVICE_VACATED)
        if check_id == GOSSIP_CHECK or check_id.startswith(reserved):
            raise ValueError(f"the ID {check_id!r} is reserved: choose another check ID")

    def _require_registration(self, service_id: str) -> Registration:
        registration = self.registrations.get(service_id)
        if registration is None or registration.service is None:
            raise NotRegistered(
                f"no service {service_id!r} is registered with this agent: register it first"
            )
        return registration


@contextmanager
def _logged_errors(subject: str) -> Iterator[None]:
    """Log a registration that this version refuses, although an earlier one accepted it."""
    try:
        yield
    except (NotRegistered, ValueError) as error:
        text = "%(subject)r is not registered again: %(error)s"
        log_event(ERROR, "not_restored", text, subject=subject, error=str(error))

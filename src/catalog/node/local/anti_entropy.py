"""Keeps the catalog in agreement with the services and checks that are registered with this agent.

Changes are written at once, and those that arrive during a write share the next one. Now and then
everything is compared (`catalog.node.local.sync_interval`), which repairs changes that others
made, and writes that failed. The agent's disk is written before the catalog
(`catalog.node.local.persistence`).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from logging import ERROR, INFO, WARNING
from math import inf
from random import Random
from typing import TYPE_CHECKING, Final, Protocol

import trio
from attrs import evolve

from catalog.errors import (
    CatalogError,
    NoLeader,
    NoServers,
    NotRegistered,
    PermissionDenied,
    ProtocolError,
)
from catalog.node.local.difference import Change, Stored, difference, stored_after, stored_of
from catalog.node.local.group_commit import GroupCommit
from catalog.node.local.owners import RETURN_SECONDS, Owners
from catalog.node.local.persistence import RegistrationFiles
from catalog.node.local.registrations import NODE, LocalState, Registration
from catalog.features.local.requests import (
    Deregister,
    DeregisterLocalCheck,
    Drain,
    Heartbeat,
    Hold,
    LocalCheck,
    LocalChecks,
    LocalService,
    LocalServices,
    Maintain,
    Register,
    RegisterLocalCheck,
    Report,
)
from catalog.node.local.saver import Saver
from catalog.node.local.sync_interval import SyncInterval
from catalog.node.local.tokens import TokenWriter
from catalog.registry.services.checks import Status, TtlCheck
from catalog.registry.services.limits import is_host_name
from catalog.features.services.queries import GetNode
from catalog.registry.services.values import Node, NodeView, Service
from catalog.log import log_event
from catalog.rpc.request import Ask, answers
from catalog.store.command import Refused
from catalog.store.query import Reply
from quorumkit.cluster_ids import succeeds
from quorumkit.outage import Outage

if TYPE_CHECKING:
    from catalog.cluster.members import KnownAgents


RESUME_SECONDS: Final = 60.0
"""The time after its start in which an agent uses check results from before the restart."""


class Publisher(Protocol):
    """Publishes some registrations in another way than through the servers."""

    serverless: bool
    """True if it publishes all of them."""

    def admit(self, service: Service) -> Service:
        """Return a service as it is registered; raise `ValueError` if it cannot be published."""

    def note(self, key: str) -> None:
        """Note that a registration has changed."""

    async def publish(self, key: str) -> int | None:
        """Publish a changed registration; return its index, or `None` if the servers have it."""

    async def run(self) -> None:
        """Publish the changes that have no caller, until cancelled."""


class AntiEntropy:
    """The registrations of this agent, and the task that writes them to the catalog."""

    def __init__(
        self,
        node: Node,
        ask: Ask,
        *,
        interval: float,
        random: Random,
        files: RegistrationFiles | None = None,
        agents: Callable[[], int] = lambda: 1,
        publisher: Callable[[LocalState], Publisher] | None = None,
        maintenance: str | None = None,
    ) -> None:
        self.local = LocalState(node, self._tell_publisher)
        self._publisher = None if publisher is None else publisher(self.local)
        self._ask = ask
        self._tokens = TokenWriter(ask, self.local)
        self._pace = SyncInterval(interval, random)
        self._disk = Saver(self.local, files)
        self._agents = agents
        """Returns the number of agents in the cluster."""
        self._started = self._compare_at = trio.current_time()
        """When the agent started, and when to compare everything."""
        self._outputs_at = self._compare_at
        """When to compare the outputs of checks as well."""
        self._stored: dict[str, Stored] | None = None
        """The catalog's entries for this node; `None` if they must be read first."""
        self._read_again = False
        """True if the next write must read these entries, even if they are known."""
        self._index = 0
        """The log index of these entries."""
        self._errors: dict[str, CatalogError] = {}
        """Why the catalog does not have a registration, by its key."""
        self._outage = Outage()
        self._writes = GroupCommit(self._sync)
        self._compare_all = self._compare_outputs = False
        """True if the next write compares all registrations, and also the outputs of checks."""
        self._wakeup = trio.Event()
        self._next_expiry = trio.CancelScope()
        self._service_wakeups: dict[str, trio.Event] = {}
        """Set when the service of this ID changes."""
        self._checks_wakeup = trio.Event()
        self._owners = Owners(
            self.local,
            self._tokens,
            inherited=() if files is None else files.saved.owners,
            changed=self._publish_later,
            deadlines_changed=self._deadlines_changed,
        )
        self._returning = () if files is None else files.saved.others
        if files is not None:
            self.local.restore(files.saved, files.load_results(), now=self._compare_at)
        if maintenance is not None:
            self.local.maintain(NODE, maintenance)
            self._disk.version += 1

    def _tell_publisher(self, key: str) -> None:
        if self._publisher is not None:
            self._publisher.note(key)

    # Requests. Those that change something return the index at which the catalog has the change.

    @answers(Register)
    async def register(self, request: Register) -> int:
        """Register a service; if the catalog refuses it, the previous one stays."""
        service, local = request.service, self.local
        if self._publisher is not None:
            service = self._publisher.admit(service)
        before = local.registrations.get(service.id) or Registration()
        if service is not request.service:
            request = evolve(request, service=service)
        service = local.as_registered(service)
        if request.owner and request.owner < before.owner and self._owners.may_be_held(before):
            before.claims[request.owner] = request
            if before.vacated is None:
                return self._index
        if (known := before.service) is not None:
            before = evolve(before)  # a copy, to undo a refusal
        elif not is_host_name(service.name):
            text = (
                "DNS cannot find service %(service)r: names there have letters, digits, '-' and "
                "'_' only"
            )
            log_event(WARNING, "not_in_dns", text, service=service.name)
        if known == service or service.enable_tag_override:
            self._read_again = True  # the catalog's entry may have changed
        self._owners.define(request)
        displaced = self._owners.displace_others(request, None if before.vacated else known)
        try:
            with self._tokens.registering(service.id):
                return await self._publish(service.id)
        except (Refused, ProtocolError, PermissionDenied):
            for key in displaced & local.registrations.keys():
                self._owners.vacate(key, None)
            if local.service(service.id) == service:
                local.registrations[service.id].claims.pop(request.owner, None)
                if known is not None:
                    now = trio.current_time()
                    local.register(
                        known, now=now, token=before.token, keep=before.keep, owner=before.owner
                    )
                    local.registrations[service.id].retagged = before.retagged
                    local.registrations[service.id].accepted = before.accepted
                    local.vacate(service.id, before.vacated.output if before.vacated else None)
                else:
                    local.deregister(service.id, may_return=True)
                self._registrations_changed(service.id)
                await self._disk.save()
            raise

    @answers(Hold)
    async def hold(self, request: Hold) -> None:
        """Wait until the owner ends, and then let the others have its service."""
        await self._owners.hold(request)

    @answers(Deregister)
    async def deregister(self, request: Deregister) -> int:
        """Deregister a service, unless the request is that of one owner and another one is left."""
        if request.owner:
            await self._owners.wait_reconnected(request.service_id)
        self._tokens.note(request.service_id, request)
        known = self.local.registrations.get(request.service_id)
        if known is not None and request.owner:
            self._owners.end_claim(request.service_id, request.owner)
        if known is None or not request.owner or self._owners.was_last(known, request.owner):
            # An owner that still runs registers it again, which must not end its draining.
            may_return = bool(request.owner or (known and known.claims))
            self.local.deregister(request.service_id, may_return=may_return)
        return await self._publish(request.service_id)

    @answers(Drain)
    async def drain(self, request: Drain) -> int:
        """Start or stop draining a service."""
        self._tokens.note(request.service_id, request)
        self.local.drain(request.service_id, terminating=request.terminating)
        return await self._publish(request.service_id)

    @answers(RegisterLocalCheck)
    async def register_check(self, request: RegisterLocalCheck) -> int:
        """Register a check of the node or of a service."""
        self._tokens.note(request.service_id, request)
        self.local.register_check(request.check, request.service_id, now=trio.current_time())
        try:
            return await self._publish(request.service_id)
        except (Refused, ProtocolError, PermissionDenied):
            self.local.deregister_check(request.check.id)
            raise

    @answers(DeregisterLocalCheck)
    async def deregister_check(self, request: DeregisterLocalCheck) -> int:
        """Deregister a check, or end the maintenance with this ID."""
        return await self._publish(self.local.deregister_check(request.check_id))

    @answers(Maintain)
    async def maintain(self, request: Maintain) -> int:
        """Start or end the maintenance of a service or of the node."""
        self._tokens.note(request.service_id, request)
        self.local.maintain(request.service_id, request.reason if request.enable else None)
        return await self._publish(request.service_id)

    @answers(LocalService)
    async def service(self, request: LocalService) -> Service | None:
        """Return a service, after waiting for a change if the request asks for that."""
        service_id, known = request.service_id, request.unlike
        with trio.move_on_after(request.wait):
            while (one := self.local.service(service_id)) and known in (
                one,
                one.without_credentials(),
            ):
                await self._service_wakeups.setdefault(service_id, trio.Event()).wait()
        return self.local.service(service_id)

    @answers(LocalServices)
    async def services(self, _request: LocalServices) -> tuple[Service, ...]:
        """Return all services by ID."""
        return tuple(service for _, service in sorted(self.local.services.items()))

    @answers(LocalChecks)
    async def checks(self, _request: LocalChecks) -> tuple[LocalCheck, ...]:
        """Return all checks by ID."""
        return self.local.entries()

    @answers(Report)
    async def report_ttl(self, request: Report) -> None:
        """Take a report to one TTL check; raise `NotRegistered` if it does not exist."""
        if not isinstance(self.local.run(request.check_id).check, TtlCheck):
            raise NotRegistered(f"check {request.check_id!r} is not a TTL check")
        self._tokens.note(self.local.owner(request.check_id), request)
        self.report(request.check_id, request.status, request.output)

    @answers(Heartbeat)
    async def heartbeat(self, request: Heartbeat) -> None:
        """Take a report to all TTL checks of a service; raise `NotRegistered` if it has none."""
        checks = self.local.ttl_checks(request.service_id)
        if not checks:
            raise NotRegistered(
                f"service {request.service_id!r} has no TTL check that could take a heartbeat"
            )
        self._tokens.note(request.service_id, request)
        known = self.local.registrations[request.service_id]
        if known.vacated and known.claims:  # it runs, so it shares its port, as behind a proxy
            self._owners.vacate(request.service_id, None)
        for check_id in checks:
            self.report(check_id, request.status, request.output)

    # Checks.

    def report(self, check_id: str, status: Status, output: str) -> None:
        """Take the result of a check; raise `NotRegistered` if it does not exist."""
        if self.local.report(check_id, status, output, now=trio.current_time()):
            self._log_status(check_id)
            self._wakeup.set()
            self._deadlines_changed()
        elif self.local.run(check_id).has_new_reason(now=trio.current_time()):
            self._log_status(check_id)

    async def wait_checks(self) -> list[str]:
        """Return the IDs of checks to run, or to stop, that changed since the last call."""
        while not self.local.redefined:
            await self._checks_wakeup.wait()
        found = list(self.local.redefined)
        self.local.redefined.clear()
        return found

    async def look(
        self, node: str, check_id: str, *, after: int | None, wait: float
    ) -> Reply[NodeView | None]:
        """Read a node (empty: this one) with the token of a check's service; see `Query`."""
        name = node or self.local.node.name
        token = self.local.registrations[self.local.owner(check_id)].token
        return await self._ask(GetNode(name, after=after, wait=wait, acl_token=token))

    def _log_status(self, check_id: str) -> None:
        """Log the new status of a check with the output that explains it."""
        check = self.local.run(check_id)
        status, output = check.state.status, check.state.output
        check.logged = output, trio.current_time()
        level = INFO if status is Status.PASSING else WARNING
        what = self.local.owner(check_id) or f"node {self.local.node.name}"
        line = " ".join(output[:1000].split())
        text = "%(subject)s is %(status)s: check %(check)r: %(output)s"
        log_event(
            level,
            "check_changed",
            text,
            subject=what,
            status=status.value,
            check=check_id,
            output=line,
        )

    # Agreement with the catalog.

    async def run(self) -> None:
        """Write changes to the catalog, and compare everything now and then, until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._disk.run)
            nursery.start_soon(self._run_expiry)
            nursery.start_soon(self._owners.forget_missing)
            if self._publisher is not None:
                nursery.start_soon(self._publisher.run)
            while self._publisher is None or not self._publisher.serverless:
                self._wakeup = trio.Event()
                await self._run_round(trio.current_time())
                with trio.move_on_at(self._compare_at):
                    await self._wakeup.wait()

    async def _run_expiry(self) -> None:
        """Expire checks in time, also while a write waits for the servers."""
        forget_at = self._started + RESUME_SECONDS
        while True:
            if trio.current_time() >= forget_at:
                self.local.forget_results()
                forget_at = inf
            self._owners.vacate_orphans(trio.current_time())
            await self._expire(trio.current_time())
            with trio.move_on_at(min(self._deadline, forget_at)) as self._next_expiry:
                await trio.sleep_forever()

    @property
    def _deadline(self) -> float:
        return min(self.local.deadline, self._owners.deadline)

    def _deadlines_changed(self) -> None:
        if self._deadline < self._next_expiry.deadline:  # noqa: PLR1730 - setting is slow
            self._next_expiry.deadline = self._deadline

    async def follow(self, agents: KnownAgents) -> None:
        """Follow this agent's address, and compare everything soon after a server has joined.

        A new server may lack what the others had, and so may a restored or recovered cluster.
        """
        while True:
            known, cluster_id = agents.servers.keys(), agents.identity.id
            await agents.wait_change()
            self.local.node = evolve(self.local.node, address=agents.me.address[0])
            if agents.servers.keys() - known or succeeds(agents.identity.id, cluster_id):
                self.compare_soon()

    def compare_soon(self) -> None:
        """Compare everything within a few seconds; the agents spread over this time."""
        soon = trio.current_time() + self._pace.after_server(self._agents())
        self._compare_at = min(self._compare_at, soon)
        self._wakeup.set()

    async def clear(self) -> None:
        """Remove this node's services from the catalog; they stay on the agent's disk."""
        self._disk.files = None
        for service_id in self.local.services:
            self.local.deregister(service_id)
        await self.flush()

    async def flush(self) -> int:
        """Return the index at which the catalog has all changes made until now; write if needed.

        Errors of the request to the servers are raised. The changes are then written later.
        """
        await self._writes.commit()
        return self._index

    async def _expire(self, now: float) -> None:
        expired, removed = self.local.expire(now=now)
        for check_id in expired:
            self._log_status(check_id)
        for service_id in removed:
            text = "service %(service)r was critical for too long; it is removed"
            log_event(WARNING, "service_expired", text, service=service_id)
            self._registrations_changed(service_id)
        if removed:
            try:
                await self._disk.save()
            except CatalogError as error:
                log_event(ERROR, "removal_not_saved", "%(error)s", error=str(error))
        if expired or removed:
            self._wakeup.set()

    async def _run_round(self, now: float) -> None:
        """Write what changed, or compare everything if it is time to."""
        everything = self._compare_all = now >= self._compare_at
        outputs = self._compare_outputs = everything and now >= self._outputs_at
        try:
            await self.flush()
        except CatalogError as error:
            is_starting = now < self._started + RETURN_SECONDS
            if is_starting or self._outage.failed(type(error).__name__, now):
                level = INFO if is_starting else WARNING
                text = "changes on this node do not reach the catalog: %(error)s"
                log_event(level, "sync_failed", text, error=str(error))
            self._compare_at = trio.current_time() + self._pace.next_attempt(self._agents())
            return
        if self._outage.ended():
            log_event(WARNING, "sync_goes_on", "changes on this node reach the catalog again")
        if everything:
            if outputs:
                self._outputs_at = now + self._pace.next_outputs()
            self._compare_at = now + self._pace.next_full(self._agents())
            if now < self._started + RETURN_SECONDS:
                self._compare_at = min(self._compare_at, self._started + RETURN_SECONDS)

    async def _publish(self, key: str) -> int:
        """Write a changed registration to the disk and to the catalog; return the index.

        Raises the errors of the request to the servers, and `Refused` if the catalog refused this
        registration.
        """
        self._registrations_changed(key)
        try:
            published = None if self._publisher is None else await self._publisher.publish(key)
            await self._disk.save()
            if published is not None:
                self._wakeup.set()  # the servers may have an earlier registration with this ID
                return published
            index = await self.flush()
        except BaseException as error:
            self._wakeup.set()  # `run` writes it later
            if isinstance(error, NoLeader | NoServers):
                kind = NoLeader if isinstance(error, NoLeader) else NoServers
                raise kind(
                    f"{error.reason}; the agent keeps the change, and writes it to the catalog "
                    f"when it can"
                ) from error
            raise
        if key in self._errors:
            self._wakeup.set()  # the caller may undo its change, which `run` then writes
            raise self._errors[key]
        return index

    def _publish_later(self, key: str) -> None:
        self._registrations_changed(key)
        self._wakeup.set()

    def _registrations_changed(self, key: str) -> None:
        self._disk.version += 1
        self._deadlines_changed()
        if key in self._service_wakeups:
            self._service_wakeups.pop(key).set()
        if self.local.redefined:
            self._checks_wakeup.set()
            self._checks_wakeup = trio.Event()

    async def _sync(self) -> None:
        """Write the changed registrations, or everything that differs after reading the catalog."""
        everything, outputs = self._compare_all, self._compare_outputs
        if everything or self._read_again:
            self._stored, self._read_again = None, False
        if (everything or self.local.changed) and not await self._sync_once(outputs=outputs):
            # Others may have changed this node in the catalog, or removed it: compare it anew.
            await self._sync_once(outputs=outputs)
        if everything:
            self._compare_all = self._compare_outputs = False

    async def _sync_once(self, *, outputs: bool) -> bool:
        """Write what differs as far as we know; return false if a command was refused."""
        local = self.local
        stored, self._stored = self._stored, None  # after an error it must be read again
        changed, local.changed = local.changed, {}
        try:
            if stored is None:
                reply = await self._tokens.read()
                view = reply.value  # it may be that of an agent whose name differs only in case
                own = view if view and view.node.name == local.node.name else None
                self._index, stored = reply.index, stored_of(own, local.node.role)
                unknown = (stored or {}).keys() - local.registrations.keys() - changed.keys()
                found = dict.fromkeys((*local.registrations, *(stored or ())))
                for key in filter(self._may_register_again, unknown):
                    del found[key]
                changed = found | changed
            changes = difference(local, stored, changed, outputs=outputs)
            written = stored_after(local, stored or {}, changed)
            sent = {key: one.service for key in changed if (one := local.in_raft(key))}
            errors = await self._submit(changes)
            if stored is None and NODE in errors:  # without access to it, nothing is removed
                errors |= dict.fromkeys(changed.keys() - local.registrations.keys(), errors[NODE])
        except BaseException:
            local.changed = changed | local.changed
            raise
        for key in changed:
            self._errors.pop(key, None)
            if key in local.registrations and key not in errors and key not in local.changed:
                local.registrations[key].retagged = False
        self._errors |= errors
        for key in sent.keys() - errors.keys():
            self._note_accepted(key, sent[key])
        if errors:
            return False
        stored = stored or {}
        for key in changed:
            stored.pop(key, None)
        stored.update(written)
        self._stored = stored
        return True

    def _note_accepted(self, key: str, service: Service | None) -> None:
        """Note that the catalog has a definition, unless that was replaced during the write."""
        known = self.local.registrations.get(key)
        if known is not None and not known.accepted and known.service is service:
            known.accepted = True
            if known.token:
                self._disk.version += 1

    def _may_register_again(self, service_id: str) -> bool:
        """Return true if a program may register this unknown service again in a moment.

        Removing it from the catalog before that would end the sessions that depend on its checks.
        """
        if trio.current_time() >= self._started + RETURN_SECONDS:
            return False
        return self._disk.files is None or service_id in self._returning

    async def _submit(self, changes: Sequence[Change]) -> dict[str, CatalogError]:
        """Write commands; return the errors by registration."""
        index, errors = await self._tokens.write(changes)
        self._index = max(self._index, index)
        for key in errors.keys() - self._errors.keys():
            text = "the catalog does not have %(key)r: %(error)s"
            log_event(WARNING, "sync_refused", text, key=key or "the node", error=str(errors[key]))
        return errors

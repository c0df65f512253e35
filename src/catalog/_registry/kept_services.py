"""The instances of providers that have no agent. The servers keep them, as etcd keeps leased keys.

Each registration is a *claim*: a row of a `KeptTable`, which expires without heartbeats. The newest
claim on an instance defines it, and the instance is removed with its last claim. It is written to
`Services` like any other, on a node that stands for its address and has no gossip health. So no
reader needs to know of this part, and no server's failure concerns the instance.

The provider's side is `catalog._client.kept_services`, and the servers' own work is in
`catalog._node.providers`.
"""

from __future__ import annotations

from math import inf
from typing import Final

from attrs import Factory, define, evolve, frozen

import quorum
from catalog._cluster.callers import ANY_WRITE, WRITE, Need, needs
from catalog._cluster.unchecked import evolve_unchecked
from catalog._registry.calls import caller, now, registry
from catalog._registry.kept import Holder, KeptTable, PartRow
from catalog._registry.services.checks import Status, TtlCheck
from catalog._registry.services.part import UNKNOWN_SERVICE, Services
from catalog._registry.services.tables import InstanceRow
from catalog._registry.services.values import RAFT, CheckState, Node, Service, maintenance_check
from catalog.errors import Refusal, Refused
from quorumkit._urgent import urgent

# These are part of the replicated behaviour, so they must not change.
TTL_SECONDS: Final = 10.0
"""The TTL of a `registered` block whose service has no TTL check."""
OVERRIDES_SECONDS: Final = 7 * 86400.0
"""How long an absent instance's maintenance and draining are remembered."""


@frozen
class Claim(PartRow):
    """One registration of an instance: by a `registered` block, or by the last `register`."""

    service: Service
    is_block: bool
    registered_at: int
    """The index of the first write. Of several claims, the latest defines the instance."""
    written_at: int
    """The index of the last write."""
    is_revoked: bool = False
    """True if somebody has deregistered the instance. The row stays to tell that to the provider,
    which would otherwise register again, as it does after an expiry."""

    @property
    def key(self) -> str:
        """See `key_of`."""
        return key_of(self.service)

    @property
    def service_id(self) -> str:
        """The index key for finding an instance without its node."""
        return self.service.id


@frozen
class Overrides(PartRow):
    """An instance's maintenance and draining, which outlast its claims."""

    maintenance: str | None = None
    """The reason, or `None` if the instance is not in maintenance."""
    terminating: bool = False


@frozen
class Report:
    """The content of a heartbeat."""

    status: Status = Status.PASSING
    output: str = ""


def why_agent_is_needed(service: Service) -> str:
    """Return why the servers cannot keep a service and what to change; empty if they can."""
    if not service.address:
        return "it has no address, so it gets its agent's: give it an `address`"
    if not all(isinstance(check, TtlCheck) for check in service.checks):
        return "only an agent runs its checks: give it a `TtlCheck` instead, and send heartbeats"
    if service.replication != RAFT:
        return "only an agent can publish it by gossip: leave out `replication`"
    return ""


def key_of(service: Service) -> str:
    """Return `NODE/ID`, which identifies a kept instance whichever server its provider uses."""
    return f"{node_name_of(service)}/{service.id}"


def node_name_of(service: Service) -> str:
    """Return the name of a kept instance's node, such as `at-10.0.0.7`.

    An ID is unique only on its node. If it is the default, the node's name also has the port, so
    that two providers on one host do not replace each other.
    """
    port = f"-{service.port}" if service.id == service.name and service.port else ""
    return f"at-{service.address.lower().replace(':', '-')}{port}"


def ttl_of(service: Service) -> float:
    """Return the seconds for which a heartbeat keeps a service."""
    ttls = (check.ttl for check in service.checks if isinstance(check, TtlCheck))
    return min(ttls, default=TTL_SECONDS)


def claim_key_of(service: Service, holder: Holder | None) -> str:
    """Return the key of a block's claim, or else the key that all calls of `register` share."""
    return key_of(service) if holder is None else quorum.caller_of(holder.id)


@define
class KeptServices:
    """The registry part for providers without an agent. Requires the `services` part.

    `Catalog` calls it for them; see `Catalog.registered`. Instances are named by `NODE/ID`.
    """

    claims: KeptTable[Claim] = Factory(KeptTable)
    overrides: KeptTable[Overrides] = Factory(KeptTable)
    extended_until: float = 0.0
    """The cluster time before which no claim expires; see `extend`."""

    @needs()
    def find(self, service_id: str, *, default_ids: bool = True) -> tuple[str, ...]:
        """Return `NODE/ID` of each instance that has this ID or this `NODE/ID`.

        Without `default_ids`, an ID that is just the name of its service matches nothing.
        """
        claims = self.claims.where("key", service_id) or self.claims.where("service_id", service_id)
        listed = (
            claim
            for claim in claims.values()
            if not claim.is_revoked and (default_ids or claim.service.name != service_id)
        )
        may_read = caller().may_read
        return tuple(sorted({it.key for it in listed if may_read("service", it.service.name)}))

    # What providers call.

    def _permissions_to_register(self, service: Service) -> list[Need]:
        return _services()._permissions_for_service(node_name_of(service), service)  # noqa: SLF001 - hidden from clients

    def _permissions_to_change(self, key: str) -> Need:
        row = self._instance(key)
        return ANY_WRITE if row is None else Need("service", WRITE, row.service.name)

    @needs(_permissions_to_register)
    @quorum.command
    def register(
        self, service: Service, datacenter: str, holder: Holder | None, report: Report | None
    ) -> int:
        """Write a claim, and return the index.

        Args:
            service: the definition.
            datacenter: the data centre of the servers, for the node.
            holder: identifies a block. Without one, a service without checks never expires.
            report: the provider's last heartbeat, if it registers again.

        """
        name, index = claim_key_of(service, holder), now().index
        if name in self.claims and self.claims[name].key != key_of(service):
            self.claims.pop(name)  # a block has changed its address
        self._add_node(service, datacenter)
        old = None if holder is None or holder.begins else self.claims.get(name)
        if old is not None and old.is_revoked:
            raise _not_registered(old.key)
        claim = Claim(service, holder is not None, old.registered_at if old else index, index)
        if holder is None:
            self.claims.put(name, claim, ttl=ttl_of(service) if service.checks else inf)
        else:
            self.claims.hold(name, claim, evolve(holder, begins=True), ttl=ttl_of(service))
        self._renew(name)
        self._write_instance(claim.key, report, retag=old is None)
        return index

    @needs(_permissions_to_change)
    @quorum.command
    @urgent
    def heartbeat(self, key: str, report: Report, claim: str = "", written_at: int = 0) -> bool:
        """Renew one claim, or all of an instance. Return false if the provider must register again.

        With `written_at`, that is also the case if a restore has brought back an older definition.
        """
        claims = self.claims.where("key", key)
        if claim:
            if claim not in claims or written_at not in (0, claims[claim].written_at):
                return False
            if claims[claim].is_revoked:
                raise _not_registered(key)
        if (row := self._instance(key)) is None:
            return False
        for name in [claim] if claim else claims:
            self._renew(name)
        if {state.status for state in row.checks if state.kind == TtlCheck.KIND} - {report.status}:
            self._write_instance(key, report)
        return True

    # What operators call.

    @needs(_permissions_to_change)
    @quorum.command
    def maintain(self, key: str, reason: str | None) -> int:
        """Start an instance's maintenance, or end it with `None`; see `Catalog.maintain`."""
        return self._override(key, evolve(self._overrides_of(key), maintenance=reason))

    @needs(_permissions_to_change)
    @quorum.command
    def drain(self, key: str, *, terminating: bool) -> int:
        """See `Catalog.drain`."""
        return self._override(key, evolve(self._overrides_of(key), terminating=terminating))

    @needs(_permissions_to_change)
    @quorum.command
    def deregister(self, key: str) -> int:
        """See `Catalog.deregister`."""
        if (row := self._instance(key)) is None:
            raise _not_registered(key)
        _services().deregister_service(row.node, row.service.id)
        self._remove_node_if_empty(row.node)
        return now().index

    # What the servers call.

    @quorum.command
    def suspect(self, holders: tuple[Holder, ...], seconds: float) -> None:
        """Let claims expire in `seconds` at the latest, because their connections have closed."""
        for holder in holders:
            if self._is_current(holder) and self.claims.timers.seconds_left(holder.id) > seconds:
                self._start_lease(holder.id, seconds)

    @quorum.command
    @urgent
    def extend(self, seconds: float) -> None:
        """Give each claim its whole TTL, or at least the usual one, plus these seconds.

        No claim expires within `seconds`, even if its provider is back: while the others still
        reconnect, the servers may be too busy for its next heartbeat.
        """
        for holder, hold in self.claims.holds.scan().items():
            self._start_lease(holder, max(hold.ttl, TTL_SECONDS) + seconds)
        if self.claims:
            self.extended_until = max(self.extended_until, now().time + seconds)

    def _renew(self, claim: str) -> None:
        for holder, hold in self.claims.holds.where("key", claim).items():
            self._start_lease(holder, hold.ttl)

    def _start_lease(self, holder: str, seconds: float) -> None:
        self.claims.timers.start_lease(holder, max(seconds, self.extended_until - now().time))

    def _on_restored(self, _shift: float) -> None:
        """Forget the extension of the backup's cluster, whose time may be months ahead of ours."""
        self.extended_until = 0.0

    def _is_current(self, holder: Holder) -> bool:
        """Return whether a block has a claim, and has not written it again since this attempt."""
        hold = self.claims.holds.get(holder.id)
        is_block = hold is not None and hold.key == quorum.caller_of(holder.id)
        return is_block and self.claims.holds[holder.id].holder.attempt <= holder.attempt

    # From claims to instances.

    def _live_claims(self, key: str) -> list[Claim]:
        return [claim for claim in self.claims.where("key", key).values() if not claim.is_revoked]

    def _instance(self, key: str) -> InstanceRow | None:
        for claim in self._live_claims(key):
            return _services().instance_rows.get((node_name_of(claim.service), claim.service.id))
        return None

    def _overrides_of(self, key: str) -> Overrides:
        return self.overrides.get(key) or Overrides()

    def _add_node(self, service: Service, datacenter: str) -> None:
        """Add the node of a new claim; refuse a service that cannot be there."""
        if reason := why_agent_is_needed(service):
            raise Refused(f"the servers cannot keep service {service.id!r}, because {reason}")
        services, name = _services(), node_name_of(service)
        services.register_node(Node(name, service.address, datacenter=datacenter), update=False)
        if services.read_node(name).health is not None:
            raise Refused(f"an agent has the name {name!r}: rename that agent", Refusal.ID_TAKEN)
        old = services.instance_rows.get((name, service.id))
        for check_id in service.named_checks():
            services._require_free(name, check_id, old)  # noqa: SLF001 - hidden from clients

    def _override(self, key: str, overrides: Overrides) -> int:
        if self._instance(key) is None:
            raise _not_registered(key)
        self.overrides.put(key, overrides, ttl=inf)
        self._write_instance(key)
        return now().index

    def _write_instance(
        self, key: str, report: Report | None = None, *, retag: bool = False
    ) -> None:
        """Write the newest claim's definition to `Services`. Known checks keep their status."""
        service = max(self._live_claims(key), key=lambda claim: claim.registered_at).service
        old, overrides = self._instance(key), self._overrides_of(key)
        states = []
        for check_id, check in service.named_checks().items():
            state = CheckState.begin(check_id, check, service.name)
            if last := report or (old and old.states.get(check_id)):
                state = evolve_unchecked(state, status=last.status, output=last.output)
            states.append(state)
        if overrides.maintenance is not None:
            states.append(maintenance_check(service.id, overrides.maintenance))
        if overrides.terminating:
            service = evolve_unchecked(service, terminating=True)
        _services().sync(node_name_of(service), service, tuple(states), retag=retag)
        self._keep_overrides(key, inf)

    def _keep_overrides(self, key: str, seconds: float) -> None:
        if (overrides := self._overrides_of(key)) == Overrides():
            self.overrides.pop(key)
        else:
            self.overrides.put(key, overrides, ttl=seconds)

    def _on_part_row_removed(self, table: object, row: Claim) -> None:
        """Let the next claim define the instance, or remove the instance with its last claim."""
        if table is not self.claims:
            return
        if others := self._live_claims(row.key):
            if row.is_block and not row.is_revoked and not any(it.is_block for it in others):
                self.claims.pop(row.key)  # the provider has stopped, whoever called `register`
            else:
                self._write_instance(row.key, retag=True)
            return
        self._keep_overrides(row.key, OVERRIDES_SECONDS)
        if not self.claims:
            self.extended_until = 0.0  # 0.10 loads a snapshot only if this part is as new
        if not row.is_revoked:
            _services().deregister_service(node_name_of(row.service), row.service.id)
        self._remove_node_if_empty(node_name_of(row.service))

    def _on_instance_changed(self, old: InstanceRow | None, new: InstanceRow | None) -> None:
        """Revoke the claims on an instance that was deregistered, here or through `Services`."""
        if old is None or new is not None:
            return
        key = f"{old.node}/{old.service.id}"
        claims = self.claims.where("key", key)
        for name, claim in claims.items():
            self.claims.put(name, evolve(claim, is_revoked=True))
        if key in claims:  # that of `register`, which may have no TTL
            self.claims.put(key, self.claims[key], ttl=ttl_of(old.service))
        if claims.keys() == {key}:  # as on an agent, they outlast only the removal of a block
            self.overrides.pop(key)

    def _remove_node_if_empty(self, node: str) -> None:
        if not _services().instance_rows.where("node", node, limit=1):
            _services().deregister_node(node)


def _services() -> Services:
    services: Services = registry().services
    return services


def _not_registered(key: str) -> Refused:
    return Refused(f"instance {key!r} is not registered: register it first", UNKNOWN_SERVICE)

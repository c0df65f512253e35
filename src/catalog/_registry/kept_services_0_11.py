"""The rules of release 0.11 for instances without an agent. The release after 0.12 can delete this.

They apply until all servers are upgraded, and to the log entries from before, so they must not
change. `KeptServices` then converts the rows of this file, and never writes them again.

Each registration was a row of `claims` with its own TTL. The newest one defined the instance, and
the instance was removed with the last one.
"""

from __future__ import annotations

from math import inf
from operator import attrgetter
from typing import Any, Final

from attrs import Factory, define, evolve, frozen

import quorum
from catalog._cluster.validation import evolve_unchecked
from catalog._registry.calls import now
from catalog._registry.instance_rules import (
    BLOCK_TTL_SECONDS,
    PLAIN,
    Claim,
    InstanceRecord,
    Overrides,
)
from catalog._registry.kept_instance import (
    ANY_INDEX,
    OVERRIDES_SECONDS,
    Block,
    KeptInstance,
    Report,
    add_node,
    key_of,
    node_name_of,
    not_registered,
    remove_node_if_empty,
    services_part,
    ttl_of,
)
from catalog._registry.kept_rows import Holder, KeptTable, PartRow
from catalog._registry.services.checks import TtlCheck
from catalog._registry.services.tables import InstanceRow, States
from catalog._registry.services.values import CheckState, Service, service_maintenance_check

NOT_EXTENDED: Final = 0.0
"""The value of `extended_until` before an `extend`, and after a restore."""


@frozen
class OldClaim(PartRow):
    """One registration of an instance: by a `registered` block, or by the last `register`."""

    service: Service
    is_block: bool
    registered_at: int
    """The index of the first write. Of several claims, the latest defines the instance."""
    written_at: int
    """The index of the last write."""
    is_revoked: bool = False
    """True if somebody has deregistered the instance. The row stays to tell the provider."""

    @property
    def key(self) -> str:
        """See `key_of`."""
        return key_of(self.service)

    @property
    def service_id(self) -> str:
        """The ID of the instance on its node. `OldKeptServices.claims` is indexed by it."""
        return self.service.id


@frozen
class OldOverrides(PartRow):
    """An instance's maintenance and draining, which outlast its claims."""

    maintenance: str | None = None
    terminating: bool = False


@define
class OldKeptServices:
    """The fields of `KeptServices` that 0.11 has, and what its commands did to them."""

    claims: KeptTable[OldClaim] = Factory(KeptTable)
    overrides: KeptTable[OldOverrides] = Factory(KeptTable)
    extended_until: float = NOT_EXTENDED
    """The cluster time by which providers should have reconnected. The new rules use it too."""

    @quorum.command
    def suspect(self, holders: tuple[Holder, ...], seconds: float) -> None:
        """Let claims expire in `seconds` at the latest. Only a server of 0.11 sends this."""
        for holder in holders:
            if self._is_current(holder) and self.claims.timers.seconds_left(holder.id) > seconds:
                self._start_old_lease(holder.id, seconds)

    # The new rules use these two methods too.

    def _start_extension(self, seconds: float) -> None:
        """Give providers at least these seconds to reconnect."""
        self.extended_until = max(self.extended_until, now().time + seconds)

    def _end_extension(self) -> None:
        self.extended_until = NOT_EXTENDED

    # The former bodies of the commands.

    def _old_register(
        self, service: Service, datacenter: str, holder: Holder | None, report: Report | None
    ) -> int:
        """Write the claim of a block or, if there is no `holder`, the plain claim."""
        key = key_of(service)
        name = key if holder is None else quorum.caller_of(holder.id)
        index = now().index
        has_moved = name in self.claims and self.claims[name].key != key
        if has_moved:  # a block has changed its address
            self.claims.pop(name)
        add_node(service, datacenter, node_id="")
        is_repetition = holder is not None and not holder.begins
        old = self.claims.get(name) if is_repetition else None
        if old is not None and old.is_revoked:
            raise not_registered(old.key)
        registered_at = index if old is None else old.registered_at
        claim = OldClaim(
            service, is_block=holder is not None, registered_at=registered_at, written_at=index
        )
        self._put_old_claim(name, claim, holder)
        self._write_old_instance(key, report, retag=old is None)
        return index

    def _put_old_claim(self, name: str, claim: OldClaim, holder: Holder | None) -> None:
        """Store a claim and start its lease. A plain claim without checks never expires."""
        service = claim.service
        if holder is None:
            ttl = ttl_of(service) if service.checks else inf
            self.claims.put(name, claim, ttl=ttl)
        else:
            self.claims.hold(name, claim, evolve(holder, begins=True), ttl=ttl_of(service))
        self._renew_old_claim(name)

    def _old_heartbeat(self, key: str, report: Report, claim: str, written_at: int) -> bool:
        """Renew the named claim, or all claims of the instance if `claim` is empty.

        Returns false if the provider must write its claim again. Raises `Refused` if the named
        claim was revoked.
        """
        claims = self.claims.where("key", key)
        if claim:
            is_current = claim in claims and written_at in (ANY_INDEX, claims[claim].written_at)
            if not is_current:
                return False
            if claims[claim].is_revoked:
                raise not_registered(key)
        row = self._old_instance(key)
        if row is None:
            return False
        renewed_names = [claim] if claim else list(claims)
        for name in renewed_names:
            self._renew_old_claim(name)
        ttl_checks = (state for state in row.checks if state.kind == TtlCheck.KIND)
        changes_status = any(state.status != report.status for state in ttl_checks)
        if changes_status:
            self._write_old_instance(key, report)
        return True

    def _old_maintain(self, key: str, reason: str | None) -> int:
        overrides = evolve(self._overrides_of(key), maintenance=reason)
        return self._override(key, overrides)

    def _old_drain(self, key: str, *, terminating: bool) -> int:
        overrides = evolve(self._overrides_of(key), terminating=terminating)
        return self._override(key, overrides)

    def _old_deregister(self, key: str) -> int:
        """Remove an instance from the catalog. `_old_instance_removed` then revokes its claims."""
        if (row := self._old_instance(key)) is None:
            raise not_registered(key)
        services_part().deregister_service(row.node, row.service.id)
        remove_node_if_empty(row.node)
        return now().index

    def _old_extend(self, seconds: float) -> None:
        """Restart every lease, with `seconds` added for its provider to reconnect."""
        for holder, hold in self.claims.holds.scan().items():
            self._start_old_lease(holder, max(hold.ttl, BLOCK_TTL_SECONDS) + seconds)
        if self.claims:
            self._start_extension(seconds)

    def _old_names(self, service_id: str) -> dict[str, str]:
        """Return `{NODE/ID: service name}` for the instances with this `NODE/ID` or this ID."""
        claims = self.claims.where("key", service_id)
        if not claims:
            claims = self.claims.where("service_id", service_id)
        return {claim.key: claim.service.name for claim in claims.values() if not claim.is_revoked}

    # The former reactions.

    def _old_claim_removed(self, row: OldClaim) -> None:
        """Let the next claim define the instance, or remove the instance with its last claim."""
        others = self._live_claims(row.key)
        if not others:
            self._last_old_claim_removed(row)
            return
        was_last_block = row.is_block and not any(other.is_block for other in others)
        if was_last_block and not row.is_revoked:
            self.claims.pop(row.key)  # the provider has stopped, so the plain claim ends too
        else:
            self._write_old_instance(row.key, retag=True)

    def _last_old_claim_removed(self, row: OldClaim) -> None:
        """Remove an instance that has no live claim left, but keep its overrides for a while."""
        self._keep_overrides(row.key, OVERRIDES_SECONDS)
        if not self.claims:  # no provider is left to wait for
            self._end_extension()
        node = node_name_of(row.service)
        if not row.is_revoked:  # otherwise the instance was deregistered already
            services_part().deregister_service(node, row.service.id)
        remove_node_if_empty(node)

    def _old_instance_removed(self, old: InstanceRow) -> None:
        """Revoke the claims on an instance that was deregistered, here or through `Services`."""
        key = f"{old.node}/{old.service.id}"
        claims = self.claims.where("key", key)
        for name, claim in claims.items():
            self.claims.put(name, evolve(claim, is_revoked=True))
        # The plain claim is named by the instance's key. It may have had no TTL, but must expire.
        if key in claims:
            self.claims.put(key, self.claims[key], ttl=ttl_of(old.service))
        has_only_plain_claim = claims.keys() == {key}
        if has_only_plain_claim:
            self.overrides.pop(key)

    # The conversion.

    @property
    def _has_old_rows(self) -> bool:
        return bool(self.claims or self.overrides)

    def _take_old_rows(self) -> tuple[list[KeptInstance], list[tuple[Holder, Block]]]:
        """Remove the rows of 0.11, and return the equivalent instances and blocks."""
        claimed_keys = {claim.key for claim in self.claims.values()}
        keys = sorted(claimed_keys | self.overrides.keys())
        instances = [self._converted(key) for key in keys]
        blocks = []
        for hold in self.claims.holds.scan().values():
            claim = self.claims[hold.key]
            if claim.is_block:
                blocks.append((hold.holder, Block(hold.key, claim.key, claim.written_at)))
        _clear_without_reactions(self.claims)
        _clear_without_reactions(self.overrides)
        return instances, blocks

    def _converted(self, key: str) -> KeptInstance:
        """Return the `KeptInstance` that is equivalent to an instance's rows of 0.11."""
        instance = KeptInstance(key).with_record(self._converted_record(key))
        row = self._old_instance(key)
        return instance if row is None else instance.with_results_of(row)

    def _converted_record(self, key: str) -> InstanceRecord:
        """Combine an instance's claims and overrides of 0.11 into one record."""
        claims = []
        revoked = []
        for name, old in self.claims.where("key", key).items():
            owner = name if old.is_block else PLAIN
            if old.is_revoked:
                revoked.append(owner)
            else:
                claims.append(Claim(old.service, owner, rank=old.registered_at))
        claims.sort(key=attrgetter("rank"))
        old_overrides = self._overrides_of(key)
        overrides = Overrides(
            maintenance=old_overrides.maintenance, is_draining=old_overrides.terminating
        )
        if claims:
            overrides = overrides.applied_to(claims[-1].service)
        return InstanceRecord(tuple(claims), overrides=overrides, revoked=tuple(revoked))

    # Details.

    def _renew_old_claim(self, name: str) -> None:
        """Restart the lease of the claim that has this name in `claims`."""
        for holder, hold in self.claims.holds.where("key", name).items():
            self._start_old_lease(holder, hold.ttl)

    def _start_old_lease(self, holder: str, seconds: float) -> None:
        """Start a lease that lasts `seconds`, or until the extension ends if that is later."""
        extension_seconds = self.extended_until - now().time
        self.claims.timers.start_lease(holder, max(seconds, extension_seconds))

    def _is_current(self, holder: Holder) -> bool:
        """Return whether a block has a claim, and has not written it again since this attempt."""
        hold = self.claims.holds.get(holder.id)
        if hold is None or hold.key != quorum.caller_of(holder.id):
            return False
        return hold.holder.attempt <= holder.attempt

    def _live_claims(self, key: str) -> list[OldClaim]:
        return [claim for claim in self.claims.where("key", key).values() if not claim.is_revoked]

    def _old_instance(self, key: str) -> InstanceRow | None:
        """Return an instance's row in the catalog; `None` if it has no row or no live claim."""
        claims = self._live_claims(key)
        if not claims:
            return None
        service = claims[0].service
        return services_part().instance_rows.get((node_name_of(service), service.id))

    def _overrides_of(self, key: str) -> OldOverrides:
        return self.overrides.get(key) or OldOverrides()

    def _override(self, key: str, overrides: OldOverrides) -> int:
        """Store an instance's overrides, show them in the catalog, and return the index.

        Raises `Refused` if the instance is not registered.
        """
        if self._old_instance(key) is None:
            raise not_registered(key)
        self.overrides.put(key, overrides, ttl=inf)
        self._write_old_instance(key)
        return now().index

    def _write_old_instance(
        self, key: str, report: Report | None = None, *, retag: bool = False
    ) -> None:
        """Write the newest claim's definition to `Services`.

        All checks get the status of `report`. Without a report, existing checks keep their status.
        `retag` is passed on to `Services.sync`.
        """
        newest = max(self._live_claims(key), key=attrgetter("registered_at"))
        service = newest.service
        old = self._old_instance(key)
        old_states = {} if old is None else old.states
        overrides = self._overrides_of(key)
        states = _check_states(service, report, old_states)
        if overrides.maintenance is not None:
            states.append(service_maintenance_check(service.id, overrides.maintenance))
        if overrides.terminating:
            service = evolve_unchecked(service, terminating=True)
        services_part().sync(node_name_of(service), service, tuple(states), retag=retag)
        self._keep_overrides(key, inf)

    def _keep_overrides(self, key: str, seconds: float) -> None:
        """Let an instance's overrides expire in `seconds`, or remove them now if they are empty."""
        overrides = self._overrides_of(key)
        if overrides == OldOverrides():
            self.overrides.pop(key)
        else:
            self.overrides.put(key, overrides, ttl=seconds)


def _check_states(service: Service, report: Report | None, old_states: States) -> list[CheckState]:
    """Return a service's checks with the result in `report`, or else with their old results."""
    states = []
    for check_id, check in service.named_checks().items():
        state = CheckState.begin(check_id, check, service.name)
        result = report or old_states.get(check_id)
        if result is not None:
            state = evolve_unchecked(state, status=result.status, output=result.output)
        states.append(state)
    return states


def _clear_without_reactions(table: KeptTable[Any]) -> None:
    """Empty a table. Unlike `KeptTable.pop`, this does not announce the removals."""
    for holder in table.holds.scan():
        table.holds.pop(holder)
        table.timers.stop(holder)
    for name in table.rows.scan():
        table.rows.pop(name)

"""The instances of providers that have no agent. The servers keep them, as etcd keeps leased keys.

`catalog._registry.instance_rules` says what each call does. This part stores the result, and adds
the evidence of life: each claim has a lease, which heartbeats renew. A running instance is written
to `Services` like any other, on a node that stands for its address and has no gossip health. So no
reader needs to know of this part, and no server's failure concerns the instance.

The provider's side is `catalog._client.kept_services`, and the servers' own work is in
`catalog._agent.kept_services`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from math import inf
from typing import Final

from attrs import Factory, define, evolve

import quorum
from catalog._cluster.callers import ANY_WRITE, MANAGE, Need, needs
from catalog._registry.calls import caller, now
from catalog._registry.instance_rules import (
    BLOCK_TTL_SECONDS,
    PLAIN,
    Claim,
    InstanceRecord,
    Overrides,
    Receipt,
    place_of,
    takes_address,
)
from catalog._registry.kept_instance import (
    ANY_INDEX,
    DOWN_SECONDS,
    EXPIRED,
    LEASE,
    OVERRIDES_SECONDS,
    STATUS,
    Block,
    KeptInstance,
    Renewal,
    Report,
    claim_of_block,
    key_of,
    node_name_of,
    not_registered,
    owner_of_heartbeat,
    services_part,
    ttl_name,
)
from catalog._registry.kept_rows import Holder, KeptTable, PartRow
from catalog._registry.kept_services_0_11 import NOT_EXTENDED, OldClaim, OldKeptServices
from catalog._registry.services.part import UNKNOWN_CHECK, need_to_change
from catalog._registry.services.tables import InstanceRow
from catalog._registry.services.values import Service
from catalog._registry.timers import Timers, expire_due_timers
from catalog.errors import NotRegistered, Refused
from quorum.batteries import Table
from quorumkit._behaviours import SHARED_INSTANCE_RULES
from quorumkit._urgent import urgent

# These are part of the replicated behaviour, so they must not change.
REPAIR_SECONDS: Final = 1.0
"""The time after which a foreign write to a kept instance is undone, as anti-entropy would."""
REMEMBERED_MAX: Final = 20_000
"""How many instances that do not run are remembered; the next one to be forgotten is evicted."""
SUPERSEDED_SECONDS: Final = 600.0
"""How long after a block's `register` its delayed `begin` is ignored, even if it has ended."""


@define
class KeptServices(OldKeptServices, quorum.lowlevel.Expiring):
    """The registry part for providers without an agent. Requires the `services` part.

    `Catalog` calls it for them; see `Catalog.registered`. Instances are named by `NODE/ID`.
    """

    instances: Table[str, KeptInstance] = Factory(Table)
    blocks: KeptTable[Block] = Factory(KeptTable)
    """The blocks by owner. They never expire here, but `Holders.release` ends them."""
    ttls: Timers = Factory(Timers)
    """See `KeptInstance.ttls`."""
    extended: Table[str, bool] = Factory(Table)
    """The TTLs that have had their one extension since their last renewal; see `extend`."""
    repairs: Timers = Factory(Timers)
    """When each instance is written to the catalog again, after somebody else has changed it."""
    absences: Timers = Factory(Timers)
    """When each instance that does not run is forgotten."""
    superseded: Timers = Factory(Timers)
    """The owners whose first write was `register`, and not `begin`; see `SUPERSEDED_SECONDS`."""

    # Queries.

    @needs()
    def find(self, service_id: str, *, default_ids: bool = True) -> tuple[str, ...]:
        """Return `NODE/ID` of the instances that have this ID or this `NODE/ID`.

        If any of them is running, the others are left out. Without `default_ids`, an ID that is
        just the name of its service matches nothing. The result is sorted, and has only instances
        that the caller may read.
        """
        service_names = self._service_names(service_id) | self._old_names(service_id)
        keys = []
        for key, service_name in service_names.items():
            is_default_id = service_name == service_id
            if is_default_id and not default_ids:
                continue
            if caller().may_read("service", service_name):
                keys.append(key)
        return tuple(sorted(keys))

    def _service_names(self, service_id: str) -> dict[str, str]:
        """Return `{NODE/ID: service name}` for the instances with this `NODE/ID` or this ID.

        If any of them is running, the others are left out.
        """
        known = [instance for instance in self._matching(service_id) if instance.record.is_known]
        running = [instance for instance in known if instance.record.is_running]
        candidates = running or known
        return {instance.key: instance.record.service_name for instance in candidates}

    @needs()
    def list_overrides(self, service_id: str = "") -> dict[str, Overrides]:
        """Return the maintenance and draining by `NODE/ID`, including those of absent instances.

        If `service_id` is given, only the instances with that ID or that `NODE/ID` are included.
        """
        instances = self._matching(service_id) if service_id else self.instances.scan().values()
        by_key = {instance.key: instance.record.overrides for instance in instances}
        return {
            key: overrides
            for key, overrides in by_key.items()
            if overrides and caller().may_read("service", overrides.service_name)
        }

    def count_leases(self) -> int:
        """Return the number of claims that must be renewed. Needs a management token."""
        count = len(self.claims)  # the leases of 0.11, until they are converted
        for name in self.ttls.by_name:
            _key, kind, _subject = name.split("\n")  # see `ttl_name`
            if kind == LEASE:
                count += 1
        return count

    def _matching(self, service_id: str) -> Iterable[KeptInstance]:
        """Return the instance with this `NODE/ID`, or else all instances with this ID."""
        if instance := self.instances.get(service_id):
            return [instance]
        return self.instances.where("service_id", service_id).values()

    # Permissions.

    def _permissions_to_register(self, service: Service) -> list[Need]:
        node = node_name_of(service)
        return services_part()._permissions_for_service(node, service)  # noqa: SLF001 - hidden from clients

    def _permissions_to_change(self, key: str) -> Need:
        """Require write access to an instance's service, which may still be in a row of 0.11."""
        instance = self.instances.get(key)
        if instance is not None and instance.record.is_known:
            return need_to_change(instance.node, instance.record.service_name)
        row = self._old_instance(key)
        if row is not None:
            return need_to_change(row.node, row.service.name)
        return ANY_WRITE  # there is no such instance, but the command still takes a log entry

    def _permissions_to_begin(self, service: Service) -> list[Need]:
        """Require the same permissions as `register`, unless a subclass has overridden it.

        In that case `begin` would bypass the override, so it needs a management token.
        """
        if not is_standard(self, KeptServices.register):
            return [MANAGE]
        return self._permissions_to_register(service)

    def _permissions_to_renew_all(self, renewals: list[Renewal]) -> Iterable[Need]:
        """Require the permissions of each `heartbeat`, unless a subclass has overridden it.

        In that case `renew_all` would bypass the override, so it needs a management token.
        """
        if not is_standard(self, KeptServices.heartbeat):
            return [MANAGE]
        if not renewals:
            return [ANY_WRITE]  # an empty batch still takes a log entry
        permissions = (self._permissions_to_change(renewal.key) for renewal in renewals)
        return dict.fromkeys(permissions)  # without duplicates

    # What providers call.

    @needs(_permissions_to_register)
    @quorum.command
    def register(
        self,
        service: Service,
        datacenter: str,
        holder: Holder | None,
        report: Report | None,
        process: str = "",
    ) -> int:
        """Write a claim, and return the index.

        Args:
            service: the definition.
            datacenter: the data centre of the servers, for the node.
            holder: identifies a block; see `claim_of_block`. Its `begins` is false if it only
                repeats the claim. Without a holder, a service without checks never expires.
            report: the heartbeat that has revealed that the claim was lost.
            process: the process that calls `register`. A block's ID already names its own.

        Raises:
            Refused: the block repeats a claim that was deregistered, or the servers cannot keep
                the service; see `add_node`.

        """
        if self._follows_old_rules():
            return self._old_register(service, datacenter, holder, report)
        if holder is None:
            claim = Claim(service, process=process)
            is_repetition = False
        else:
            claim = claim_of_block(service, holder)
            is_repetition = not holder.begins
            if claim.owner not in self.blocks:  # its `begin` may still arrive, and must be ignored
                self.superseded.start(claim.owner, SUPERSEDED_SECONDS)
            self._put_block(holder, Block(claim.owner, key_of(service), now().index))
        self._write_claim(claim, datacenter, report, is_repetition=is_repetition)
        return now().index

    def _write_claim(
        self, claim: Claim, datacenter: str, report: Report | None, *, is_repetition: bool
    ) -> None:
        """Add a claim to its instance, renew it, and displace other instances at its address.

        Raises `Refused` as `register` does.
        """
        key = key_of(claim.service)
        before = self._instance(key)
        try:
            record = before.record.repeat(claim) if is_repetition else before.record.define(claim)
        except NotRegistered:
            raise not_registered(key) from None
        instance = evolve(before.with_record(record), datacenter=datacenter)
        self._renew(instance, [claim.owner], report)
        if takes_address(claim, before.record, record):
            self._displace_others(claim)

    @needs(_permissions_to_change)
    @quorum.command
    @urgent
    def heartbeat(
        self, key: str, report: Report, claim: str = "", written_at: int = ANY_INDEX
    ) -> bool:
        """Apply a heartbeat. Return false if the provider must write its claim again.

        Args:
            key: `NODE/ID` of the instance.
            report: the status for its TTL checks. A block without checks only renews its lease.
            claim: names the sender; see `owner_of_heartbeat`.
            written_at: the index of the block's last write, which a restore may have undone.

        Raises:
            Refused: the sender's claim was deregistered, or the sender is not a block and the
                service has no TTL check.

        """
        if self._follows_old_rules():
            return self._old_heartbeat(key, report, claim, written_at)
        instance = self._instance(key)
        owner = owner_of_heartbeat(key, claim)
        if owner == PLAIN:
            return self._take_plain_heartbeat(instance, report)
        return self._take_heartbeat_of_block(instance, report, owner, written_at)

    def _take_plain_heartbeat(self, instance: KeptInstance, report: Report) -> bool:
        """Renew all claims with a TTL check, because the sender may report for any of them.

        Returns false if the instance has no claims. Raises `Refused` as `heartbeat` does.
        """
        record = instance.record
        if not record.claims:
            was_deregistered = PLAIN in record.revoked
            if was_deregistered:
                raise not_registered(instance.key)
            return False
        if not record.takes_heartbeats:
            text = f"service {instance.service_id!r} has no TTL check that could take a heartbeat"
            raise Refused(text, UNKNOWN_CHECK)
        owners = [claim.owner for claim in record.claims if claim.has_ttl_check]
        self._renew(instance, owners, report)
        return True

    def _take_heartbeat_of_block(
        self, instance: KeptInstance, report: Report, owner: str, written_at: int
    ) -> bool:
        """Renew a block's claim. Return false if the block must write its claim again.

        Raises `Refused` if the claim was deregistered.
        """
        if owner in instance.record.revoked:
            raise not_registered(instance.key)
        claim = self._current_claim(instance, owner, written_at)
        if claim is None:
            return False
        check_report = report if claim.has_ttl_check else None
        self._renew(instance, [owner], check_report)
        return True

    def _current_claim(self, instance: KeptInstance, owner: str, written_at: int) -> Claim | None:
        """Return a block's claim, or `None` if it is missing or outdated.

        `written_at` is the index of the block's last write, or `ANY_INDEX` to accept any claim.
        """
        claim = instance.record.claim_of(owner)
        if claim is None:
            return None
        is_last_write = written_at in (ANY_INDEX, self.blocks[owner].written_at)
        return claim if is_last_write else None

    # What a server writes for providers; see `catalog._agent.relay`. No session orders these
    # commands among the provider's own, so each must be harmless if it arrives late.

    @needs(_permissions_to_begin)
    @quorum.command
    def begin(self, service: Service, datacenter: str, holder: Holder) -> Receipt | None:
        """Write a block's first claim, as `register` does.

        Returns `None` without writing the claim if the rules of 0.11 still apply, or if the block
        has already written one.
        """
        owner = quorum.caller_of(holder.id)
        if self._follows_old_rules():
            return None
        is_late = owner in self.blocks or owner in self.superseded.by_name
        if is_late:
            return None
        index = self.register(service, datacenter, holder, None)
        self.superseded.stop(owner)  # `register` has started this timer, but no `begin` is pending
        instance = self.instances[key_of(service)]
        return Receipt(index, instance.record.overrides)

    @needs(_permissions_to_renew_all)
    @quorum.command
    @urgent
    def renew_all(self, renewals: list[Renewal]) -> list[bool]:
        """Apply the heartbeats that only restart TTLs, and return whether each one was applied.

        None is applied under the rules of 0.11, or before the rows of 0.11 have been converted.
        """
        return [self._renew_if_unchanged(renewal) for renewal in renewals]

    def _renew_if_unchanged(self, renewal: Renewal) -> bool:
        """Apply a heartbeat and return true, unless it would do more than restart TTLs."""
        instance = self._running_instance(renewal.key)
        if instance is None:
            return False
        claims = self._claims_renewed_by(renewal, instance)
        if not claims:
            return False
        has_ttl_check = claims[0].has_ttl_check  # the same for all of these claims
        report = Report(renewal.status, renewal.output) if has_ttl_check else None
        changes_checks = report is not None and instance.with_report(report) is not instance
        if changes_checks:
            return False
        self._renew(instance, [claim.owner for claim in claims], report)
        return True

    def _claims_renewed_by(self, renewal: Renewal, instance: KeptInstance) -> list[Claim]:
        """Return the sender's claim if it is a block, or else all claims with a TTL check."""
        if renewal.owner == PLAIN:
            return [claim for claim in instance.record.claims if claim.has_ttl_check]
        claim = self._current_claim(instance, renewal.owner, renewal.written_at)
        return [] if claim is None else [claim]

    # What operators call.

    @needs(_permissions_to_change)
    @quorum.command
    def maintain(self, key: str, reason: str | None) -> int:
        """Start an instance's maintenance, or end it with `None`; see `Catalog.maintain`."""
        if self._follows_old_rules():
            return self._old_maintain(key, reason)
        record = self._require_known(key)
        self._put_record(key, record.maintain(reason))
        return now().index

    @needs(_permissions_to_change)
    @quorum.command
    def drain(self, key: str, *, terminating: bool) -> int:
        """Start or end an instance's draining, and return the index; see `Catalog.drain`."""
        if self._follows_old_rules():
            return self._old_drain(key, terminating=terminating)
        record = self._require_known(key)
        self._put_record(key, record.drain(terminating=terminating))
        return now().index

    @needs(_permissions_to_change)
    @quorum.command
    def deregister(self, key: str) -> int:
        """Remove an instance, and return the index; see `Catalog.deregister`."""
        if self._follows_old_rules():
            return self._old_deregister(key)
        record = self._require_known(key)
        self._put_record(key, record.deregister())
        return now().index

    # What the servers call.

    @quorum.command
    @urgent
    def extend(self, seconds: float) -> None:
        """Give providers `seconds` to reconnect, plus their TTL (at least `BLOCK_TTL_SECONDS`).

        A TTL is extended only when it would expire, so this costs nothing for providers that return
        in time. Each TTL is extended at most once between two renewals, so a dead provider expires
        however often this is called.
        """
        if self._follows_old_rules():
            self._old_extend(seconds)
        else:
            self._start_extension(seconds)

    @quorum.command
    def end_ttl(self, name: str) -> None:
        """Let a claim or a check's status expire, unless `extend` has granted it more time.

        This is a command so that its writes are rolled back if a reaction raises.
        """
        key, kind, subject = name.split("\n")  # see `ttl_name`
        instance = self._instance(key)
        ttl = instance.ttls().get(name)
        if ttl is None:
            return  # another TTL of this tick has made it obsolete
        if self._try_to_extend(name, ttl):
            return
        if kind == LEASE:
            self._put_record(key, instance.record.lose(subject, "its TTL has expired"))
        else:
            reports = {**instance.reports, subject: EXPIRED}
            self._put(evolve(instance, reports=reports))

    def _try_to_extend(self, name: str, ttl: float) -> bool:
        """Give an expiring TTL the extra time that `extend` has granted. Return true on success."""
        extended_deadline = self.extended_until + max(ttl, BLOCK_TTL_SECONDS)
        seconds_left = extended_deadline - now().time
        is_extension_active = self.extended_until != NOT_EXTENDED and seconds_left > 0
        if not is_extension_active or name in self.extended:  # each TTL is extended only once
            return False
        self.extended.put(name, True)
        self.ttls.start_lease(name, seconds_left)
        return True

    @quorum.command
    def repair(self, key: str) -> None:
        """Write an instance to the catalog again. This is a command so that failures roll back."""
        self._instance(key).publish()

    def next_expiry(self) -> float | None:
        """See `quorum.lowlevel.Expiring.next_expiry`."""
        all_timers = (self.ttls, self.repairs, self.absences, self.superseded)
        deadlines = (timers.earliest() for timers in all_timers)
        return min((due for due in deadlines if due is not None), default=None)

    def _expire(self, now: float) -> None:  # noqa: ARG002 - the timers know it
        expire_due_timers(self.ttls, self.end_ttl, _describe_timer)
        expire_due_timers(self.repairs, self.repair, _describe_timer)
        for key in self.absences.take_due():
            self._forget(key)
        self.superseded.take_due()  # these timers only need to be removed

    # Reactions.

    def _on_part_row_removed(self, _table: object, row: PartRow) -> None:
        """End the claim of a block that was released."""
        if isinstance(row, OldClaim):
            self._old_claim_removed(row)
        elif isinstance(row, Block):
            record = self._instance(row.key).record
            if row.owner in _owners_of(record):  # otherwise `_store` is removing its row
                self._put_record(row.key, record.release(row.owner))

    def _on_instance_changed(self, old: InstanceRow | None, new: InstanceRow | None) -> None:
        """React if somebody has changed a kept instance directly through `Services`.

        A removal is accepted, and so are new tags if the provider allows that. Any other change is
        undone after `REPAIR_SECONDS`.
        """
        if old is None:  # a new row
            return
        if new is None:
            self._old_instance_removed(old)
            self._accept_removal(old)
        else:
            self._repair_if_changed(new)

    def _accept_removal(self, row: InstanceRow) -> None:
        """Deregister the running instance whose row was removed from the catalog, if any."""
        instance = self._running_instance(f"{row.node}/{row.service.id}")
        if instance is not None:
            self._store(instance.with_record(instance.record.deregister()))
            self.repairs.start(instance.key, REPAIR_SECONDS)  # this removes its node

    def _repair_if_changed(self, row: InstanceRow) -> None:
        """Schedule a repair if a row differs from its running instance. Keep permitted tags."""
        instance = self._running_instance(f"{row.node}/{row.service.id}")
        if instance is not None and not instance.is_listed_as(row):
            self._store(instance.with_tags_of(row))
            self.repairs.start(instance.key, REPAIR_SECONDS)

    def _on_restored(self, _shift: float) -> None:
        """Restart all TTLs after a backup was restored.

        Revocations are dropped, because their owners may have registered again since the backup.
        """
        self._end_extension()  # the backup's time may be months ahead
        for instance in self.instances.scan().values():
            if instance.record.revoked:
                record = evolve(instance.record, revoked=())
                self._store(instance.with_record(record))
            for name, ttl in instance.ttls().items():
                self._restart_ttl(name, ttl)

    # Storage.

    def _instance(self, key: str) -> KeptInstance:
        """Return the stored instance, or an empty one if there is none."""
        return self.instances.get(key) or KeptInstance(key)

    def _running_instance(self, key: str) -> KeptInstance | None:
        """Return the stored instance if it is running."""
        instance = self.instances.get(key)
        if instance is None or not instance.record.is_running:
            return None
        return instance

    def _require_known(self, key: str) -> InstanceRecord:
        """Return an instance's record. Raise `Refused` if it has no claim and no override."""
        record = self._instance(key).record
        if not record.is_known:
            raise not_registered(key)
        return record

    def _put_block(self, holder: Holder, block: Block) -> None:
        """Write a block's row. If the block has moved to another address, end its former claim."""
        has_moved = block.owner in self.blocks and self.blocks[block.owner].key != block.key
        if has_moved:
            self.blocks.pop(block.owner)
        # With `begins`, `hold` creates the hold even if the block believes that it has one.
        self.blocks.hold(block.owner, block, evolve(holder, begins=True), ttl=inf)

    def _renew(self, instance: KeptInstance, owners: list[str], report: Report | None) -> None:
        """Restart the leases of these owners, and store the instance if it has changed.

        This revives an instance that is down; see `InstanceRecord.revive`. With a `report`, also
        apply it to the checks, and restart their TTLs.
        """
        record = instance.record.revive(owners)
        if record is not instance.record:
            instance = instance.with_record(record)
        timers = [ttl_name(instance.key, LEASE, owner) for owner in owners]
        if report is not None:
            instance = instance.with_report(report)
            timers += [ttl_name(instance.key, STATUS, check_id) for check_id in instance.reports]
        has_changed = instance is not self.instances.get(instance.key)
        if has_changed:
            self._put(instance)
        running_ttls = instance.ttls()
        for name in timers:
            if name in running_ttls:
                self._restart_ttl(name, running_ttls[name])

    def _displace_others(self, claim: Claim) -> None:
        """Take down the instances at a claim's address and port, if the caller may change them."""
        for other in self.instances.where("places", place_of(claim.service)).values():
            record = other.record.displace(claim)
            is_displaced = record is not other.record
            if is_displaced and caller().may(self._permissions_to_change(other.key)):
                self._put(other.with_record(record))

    def _put_record(self, key: str, record: InstanceRecord) -> None:
        self._put(self._instance(key).with_record(record))

    def _put(self, instance: KeptInstance) -> None:
        """Store an instance, and publish it in the catalog."""
        self._store(instance)
        instance.publish()

    def _store(self, instance: KeptInstance) -> None:
        """Write an instance's row, and update its timers and its blocks, but not the catalog.

        An instance without claims, overrides and revoked owners is deleted instead.
        """
        key = instance.key
        record = instance.record
        before = self._instance(key)
        self._update_ttls(before, instance)
        self.instances.put(key, instance)
        former_owners = _owners_of(before.record) - _owners_of(record)
        for owner in sorted(former_owners):
            self.blocks.pop(owner)
        if record.is_running:
            self.absences.stop(key)
        elif record.is_known or record.revoked:
            seconds = OVERRIDES_SECONDS if record.overrides else DOWN_SECONDS
            self._remember(key, seconds)
        else:
            self.instances.pop(key)
            self.absences.stop(key)

    def _remember(self, key: str, seconds: float) -> None:
        """Schedule a stopped instance to be forgotten in `seconds`.

        If `REMEMBERED_MAX` instances are waiting already, the one that is due next is evicted.
        """
        remembered = self.absences.by_name
        needs_room = key not in remembered and len(remembered) >= REMEMBERED_MAX
        if needs_room:
            (next_to_expire,) = self.absences.by_time.scan(limit=1).values()
            self._forget(next_to_expire)
        self.absences.start(key, seconds)

    def _forget(self, key: str) -> None:
        """Remove an instance with its timers and blocks, by storing an empty one in its place."""
        self._store(KeptInstance(key))

    def _update_ttls(self, before: KeptInstance, after: KeptInstance) -> None:
        """Start the new TTLs, and stop the obsolete ones.

        A new provider restarts all TTLs. Otherwise each keeps its start, even with a new length.
        """
        old_ttls = before.ttls()
        new_ttls = after.ttls()
        is_new_provider = before.record.generation != after.record.generation
        for name in old_ttls:
            if name not in new_ttls:
                self.ttls.stop(name)
                self.extended.pop(name)
        for name, ttl in new_ttls.items():
            if is_new_provider or name not in old_ttls:
                self._restart_ttl(name, ttl)
            elif ttl != old_ttls[name]:
                self._resize_ttl(name, old_ttl=old_ttls[name], new_ttl=ttl)

    def _resize_ttl(self, name: str, *, old_ttl: float, new_ttl: float) -> None:
        """Change the length of a TTL whose timer is running, keeping the time at which it began."""
        if name in self.ttls.by_name:
            seconds_left = self.ttls.seconds_left(name) + new_ttl - old_ttl
            self.ttls.start_lease(name, max(0.0, seconds_left))

    def _restart_ttl(self, name: str, ttl: float) -> None:
        """Start a TTL afresh, which also allows it to be extended again."""
        self.ttls.start_lease(name, ttl)
        if name in self.extended:
            self.extended.pop(name)

    # The upgrade from 0.11.

    def _follows_old_rules(self) -> bool:
        """Return whether the rules of 0.11 apply, because a server may still run that release.

        Before it returns false, this converts any rows of 0.11. So a command must call it before it
        reads `instances`.
        """
        lacks_fields = "kept_services.instances" in quorum.current_call().new_fields
        if lacks_fields or not SHARED_INSTANCE_RULES.is_active():
            return True
        if self._has_old_rows:
            self._convert_old_rows()
        return False

    def _convert_old_rows(self) -> None:
        """Replace the rows of 0.11 with instances and blocks."""
        instances, blocks = self._take_old_rows()
        for holder, block in blocks:
            self._put_block(holder, block)
        for instance in instances:
            self._store(instance)
            # Publish it later: a refusal here would fail this command, and every later one too.
            if instance.record.is_running:
                self.repairs.start(instance.key, REPAIR_SECONDS)


def is_standard(part: object, command: Callable[..., object]) -> bool:
    """Return whether a part has not overridden this command of `KeptServices`.

    An override must see each call, and may need more permissions. So neither servers nor providers
    may then use the shortcuts `begin` and `renew_all` in place of that command.
    """
    return getattr(type(part), command.__name__, None) is command


def _describe_timer(name: str) -> str:
    """Describe a timer's instance for a log message. `name` is a key or a `ttl_name`."""
    key, *_ = name.splitlines()
    return f"instance {key!r}"


def _owners_of(record: InstanceRecord) -> set[str]:
    """Return the owners of a record's blocks, including those whose claims were revoked."""
    owners = {claim.owner for claim in record.claims}
    owners.update(record.revoked)
    return owners - {PLAIN}

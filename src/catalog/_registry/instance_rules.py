"""What each call does to an instance, and what consumers then see.

These are the only rules for instances. An agent applies them to its own services
(`catalog._agent.local.registrations`), and the servers to those of providers without an agent
(`catalog._registry.kept_services`). Each side adds only its evidence of life, storage and tokens.

    record = InstanceRecord().define(Claim(web, owner="worker 1"))
    record = record.maintain("wrong prices").release("worker 1")
    assert record.service is None and record.overrides.maintenance == "wrong prices"

Each `registered` block has a *claim* on its instance, and all calls of `register` share one more,
the *plain* claim. The newest claim defines the instance. If there are blocks, the instance lives
exactly as long as one of them. An instance whose provider seems dead is *down*: consumers do not
use it, but calls still reach it, and a sign of life brings it back.

On the servers these rules are replicated behaviour, so any change needs a new library version.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from operator import attrgetter
from typing import Final

from attrs import evolve, frozen

from catalog._cluster.validation import evolve_unchecked
from catalog._registry.services.checks import Status, TtlCheck
from catalog._registry.services.values import Service
from catalog.errors import NotRegistered

PLAIN: Final = ""
"""The owner of the claim that all calls of `register` share."""
BLOCK_TTL_SECONDS: Final = 10.0
"""The TTL of a block whose service has no TTL check, if there is no agent."""
RENEW_SECONDS: Final = BLOCK_TTL_SECONDS / 3
"""The interval at which such a block renews its lease."""
CLAIMS_MAX: Final = 256
"""The maximum number of an instance's claims, and of its revoked owners; the oldest is evicted."""


@frozen
class Claim:
    """A definition of an instance: that of one block, or of the last `register`."""

    service: Service
    owner: str = PLAIN
    """Identifies the block."""
    rank: int = 0
    """The claim with the highest rank is the newest. A block proposes the time of its definition,
    in nanoseconds, so that it keeps its place even if the registry forgets the claim."""
    process: str = ""
    """Identifies the process that made the claim; empty if that is unknown."""

    @property
    def is_block(self) -> bool:
        """True if a `registered` block has made this claim, and not a call of `register`."""
        return self.owner != PLAIN

    @property
    def has_ttl_check(self) -> bool:
        """True if the program sends heartbeats. Otherwise a block renews its own lease."""
        return any(isinstance(check, TtlCheck) for check in self.service.checks)


@frozen
class Overrides:
    """An operator's decisions about an instance. They outlast its providers."""

    service_name: str = ""
    """The service that they concern. Empty if release 0.11 stored them without it."""
    maintenance: str | None = None
    """The reason, or `None` if the instance is not in maintenance."""
    is_draining: bool = False

    def __bool__(self) -> bool:
        return self.is_draining or self.maintenance is not None

    def applied_to(self, service: Service) -> Overrides:
        """Return the overrides that a service inherits: none if they concern another service."""
        if not self:  # neither maintenance nor draining
            return Overrides()
        is_name_unknown = not self.service_name
        is_same_service = self.service_name.lower() == service.name.lower()
        if is_name_unknown or is_same_service:
            return evolve(self, service_name=service.name)
        return Overrides()


@frozen
class Receipt:
    """The answer to a claim."""

    index: int
    """The index at which the catalog has the instance."""
    overrides: Overrides = Overrides()
    """The maintenance and draining that the instance has, which its provider may not expect."""


@frozen
class InstanceRecord:
    """All that is known of one instance. Each call returns the next record, or raises."""

    claims: tuple[Claim, ...] = ()
    """From the oldest to the newest."""
    down_reason: str = ""
    """Why the instance is down; empty if it is running, or has no claims."""
    overrides: Overrides = Overrides()
    revoked: tuple[str, ...] = ()
    """The owners whose claims have ended without their knowledge. They must not repeat them."""
    generation: int = 0
    """Counts the providers that have replaced each other. Checks start afresh when it changes."""

    # What consumers see.

    @property
    def is_running(self) -> bool:
        """True if consumers may use the instance, as far as its checks and overrides allow."""
        return bool(self.claims) and not self.down_reason

    @property
    def service(self) -> Service | None:
        """The definition, or `None` if the instance is *absent*: nobody has a claim on it."""
        if not self.claims:
            return None
        service = self.claims[-1].service
        if self.overrides.is_draining:
            return evolve_unchecked(service, terminating=True)
        return service

    @property
    def service_name(self) -> str:
        """The name of the instance's service, which decides who may change it."""
        return self.claims[-1].service.name if self.claims else self.overrides.service_name

    @property
    def is_known(self) -> bool:
        """True if the instance has a claim or an override, so that operators can change it."""
        return bool(self.claims or self.overrides)

    @property
    def blocks(self) -> list[Claim]:
        """The claims of blocks."""
        return [claim for claim in self.claims if claim.is_block]

    @property
    def takes_heartbeats(self) -> bool:
        """True if any claim has a TTL check.

        Older claims count too, because their workers still send heartbeats during a rollout.
        """
        return any(claim.has_ttl_check for claim in self.claims)

    def claim_of(self, owner: str) -> Claim | None:
        """Return an owner's claim, if it has one."""
        return next((claim for claim in self.claims if claim.owner == owner), None)

    # What providers do.

    def define(self, claim: Claim) -> InstanceRecord:
        """Add or update a claim, and make it the newest. Only this undoes a deregistration."""
        highest_rank = self.claims[-1].rank if self.claims else 0
        newest = evolve(claim, rank=max(claim.rank, highest_rank + 1))
        record = self._without_revocation(claim.owner)
        return record._with_claim(newest)

    def repeat(self, claim: Claim) -> InstanceRecord:
        """Restore a claim that the registry may have lost, without making it the newest.

        Raises:
            NotRegistered: the claim was deregistered.

        """
        if claim.owner in self.revoked:
            raise NotRegistered(f"service {claim.service.id!r} was deregistered: register it again")
        stored = self.claim_of(claim.owner)
        if stored is None:
            return self._with_claim(claim)
        # Ignore `terminating`: an operator may have ended the draining that the claim asks for.
        comparable = evolve_unchecked(claim.service, terminating=stored.service.terminating)
        is_unchanged = claim.rank <= stored.rank and comparable == stored.service
        if is_unchanged:
            return self._with_claim(stored)
        updated = evolve(claim, rank=max(claim.rank, stored.rank))
        return self._with_claim(updated)

    def release(self, owner: str) -> InstanceRecord:
        """Remove the claim of a block that has exited.

        The last block removes the instance. If there is also a plain claim, it is revoked.
        """
        record = self._without_revocation(owner)
        if record.claim_of(owner) is None:
            return record
        has_other_blocks = len(record.blocks) > 1
        if has_other_blocks:
            return record._with_claims(claim for claim in record.claims if claim.owner != owner)
        has_plain_claim = record.claim_of(PLAIN) is not None
        revoked_owners = [PLAIN] if has_plain_claim else []
        return record._without_claims(revoking=revoked_owners)

    # Evidence of life.

    def lose(self, owner: str, reason: str) -> InstanceRecord:
        """Note that an owner seems dead.

        If other blocks remain, a block only loses its claim. Otherwise the instance goes down, with
        `reason` as the explanation.
        """
        lost = self.claim_of(owner)
        if lost is None:
            return self
        other_blocks_remain = lost.is_block and len(self.blocks) > 1
        if other_blocks_remain:
            return self._with_claims(claim for claim in self.claims if claim is not lost)
        return evolve(self, down_reason=reason)

    def revive(self, owners: Collection[str]) -> InstanceRecord:
        """Note that these owners are alive, which brings back an instance that is down.

        The blocks of other owners then lose their claims. If that would leave none of its blocks,
        the instance stays down.
        """
        if not self.down_reason:
            return self
        survivors = [claim for claim in self.claims if claim.owner in owners or not claim.is_block]
        has_surviving_block = any(claim.is_block for claim in survivors)
        if self.blocks and not has_surviving_block:
            return self
        revived = evolve(self, down_reason="")
        return revived._with_claims(survivors)

    def displace(self, newcomer: Claim) -> InstanceRecord:
        """Take the instance down because a block has started at the same address and port.

        An instance of another service cannot be listening there any more, unless the same process
        serves both. If it shares the port through a proxy, its next sign of life brings it back.
        A plain claim without a TTL check never gives a sign of life, so it is not displaced.

        `takes_address` decides which claims displace others.
        """
        name = newcomer.service.name
        is_same_service = self.service_name.lower() == name.lower()
        is_same_process = any(claim.process == newcomer.process for claim in self.claims)
        if is_same_service or is_same_process:
            return self
        could_return = bool(self.blocks) or self.takes_heartbeats
        if not self.is_running or not could_return:
            return self
        return evolve(self, down_reason=f"service {name!r} has taken its address and port")

    # What operators do. The instance must be known.

    def maintain(self, reason: str | None) -> InstanceRecord:
        """Start maintenance, or end it with `None`."""
        return self._with_overrides(evolve(self.overrides, maintenance=reason))

    def drain(self, *, terminating: bool) -> InstanceRecord:
        """Start draining, or end it, even if a definition has asked for it."""
        record = self._with_overrides(evolve(self.overrides, is_draining=terminating))
        if terminating:
            return record
        claims = []
        for claim in record.claims:
            service = evolve_unchecked(claim.service, terminating=False)
            claims.append(evolve(claim, service=service))
        return record._with_claims(claims)

    def deregister(self) -> InstanceRecord:
        """Remove the instance, and revoke its claims.

        The overrides are kept only if a block is still running, because it may register again.
        """
        record = self._without_claims(revoking=[claim.owner for claim in self.claims])
        may_return = self.is_running and bool(self.blocks)
        return record if may_return else evolve(record, overrides=Overrides())

    # What only an agent does.

    def amend(self, service: Service) -> InstanceRecord:
        """Change the newest claim's definition in place, as the removal of one check does."""
        *older, newest = self.claims
        return self._with_claims([*older, evolve(newest, service=service)])

    def abandon(self) -> InstanceRecord:
        """Remove an instance that has been critical for too long. Its provider may return."""
        return self._without_claims(revoking=[])

    # Details.

    def _with_claim(self, claim: Claim) -> InstanceRecord:
        """Add a claim, and count it as a sign of life. A new provider replaces all other claims."""
        if self._is_from_new_provider(claim):
            return self._with_new_provider(claim)
        others = [other for other in self.claims if other.owner != claim.owner]
        record = self._with_claims([*others, claim])
        return record.revive([claim.owner])

    def _with_new_provider(self, claim: Claim) -> InstanceRecord:
        """Start a new generation with only this claim. A block revokes any plain claim."""
        ends_plain_claim = claim.is_block and self.claim_of(PLAIN) is not None
        revoked_owners = [PLAIN] if ends_plain_claim else []
        emptied = self._without_claims(revoking=revoked_owners)
        next_generation = evolve(emptied, generation=self.generation + 1)
        return next_generation._with_claims([claim])

    def _is_from_new_provider(self, claim: Claim) -> bool:
        """Return whether a claim comes from a new provider, and not from a worker or an update."""
        if not self.claims:
            return True
        if claim.is_block:
            joins_running_blocks = bool(self.blocks) and self.is_running
            return not joins_running_blocks and self._is_new_block(claim)
        # While the instance is running, a call of `register` only updates it.
        is_other_service = self.service_name != claim.service.name
        return not self.is_running and (bool(self.blocks) or is_other_service)

    def _is_new_block(self, claim: Claim) -> bool:
        """Return whether a block is new. One that only seemed dead returns with its old rank."""
        is_new_owner = self.claim_of(claim.owner) is None
        return is_new_owner and claim.rank > self.claims[-1].rank

    def _with_claims(self, claims: Iterable[Claim]) -> InstanceRecord:
        """Replace the claims, and drop the overrides if the newest claim is for another service."""
        by_rank = sorted(claims, key=attrgetter("rank"))
        kept = tuple(by_rank[-CLAIMS_MAX:])
        overrides = self.overrides
        if kept:
            overrides = overrides.applied_to(kept[-1].service)
        return evolve(self, claims=kept, overrides=overrides)

    def _without_claims(self, *, revoking: list[str]) -> InstanceRecord:
        """Remove all claims, and add the owners in `revoking` to the revoked ones."""
        revoked = (*self.revoked, *revoking)[-CLAIMS_MAX:]
        return evolve(self, claims=(), down_reason="", revoked=revoked)

    def _without_revocation(self, owner: str) -> InstanceRecord:
        return evolve(self, revoked=tuple(other for other in self.revoked if other != owner))

    def _with_overrides(self, overrides: Overrides) -> InstanceRecord:
        """Replace the overrides. Unless they are empty, record which service they concern."""
        if not overrides:  # neither maintenance nor draining
            return evolve(self, overrides=Overrides())
        named = evolve(overrides, service_name=self.service_name)
        return evolve(self, overrides=named)


def takes_address(claim: Claim, before: InstanceRecord, after: InstanceRecord) -> bool:
    """Return whether a claim displaces the other instances at its address and port.

    It does if it has started its instance there, or moved it there. An additional worker of an
    instance does not, or two services behind one proxy would keep displacing each other. Only a
    block with a known process and a port can displace others.

    `before` and `after` are the instance's records before and after the claim was written.
    """
    can_displace = claim.is_block and claim.process and claim.service.port
    if not can_displace:
        return False
    is_new_provider = before.generation != after.generation
    if before.service is None or is_new_provider:
        return True
    return place_of(before.service) != place_of(claim.service)


def place_of(service: Service, node_address: str = "") -> tuple[str, int]:
    """Return a service's `(lower-case address, port)`. The address defaults to `node_address`."""
    address = service.address or node_address
    return address.lower(), service.port


def resets_tags(before: InstanceRecord, after: InstanceRecord) -> bool:
    """Return whether a change discards the tags that others have written to the catalog.

    With `enable_tag_override`, such tags last until the provider changes its own tags, or until
    `register` is called outside a block. So they survive new workers and restarts.
    """
    if not before.claims or not after.claims:  # the instance was absent, or is absent now
        return True
    old = before.claims[-1]
    new = after.claims[-1]
    is_registered_again = not new.is_block and new.rank > old.rank
    return is_registered_again or old.service.tags != new.service.tags


def is_news(status: Status, output: str, *, former_status: Status, former_output: str) -> bool:
    """Return whether consumers must learn of a check's result at once.

    Outputs change often and matter little, except the first one that explains a failure.
    """
    explains_failure = status is not Status.PASSING and bool(output) and not former_output
    return status is not former_status or explains_failure


def process_of(owner: str) -> str:
    """Return the last part of a block's ID, `TIME-SECRET-PROCESS`; empty if it has another form."""
    _, separator, process = owner.rpartition("-")
    return process if separator else ""

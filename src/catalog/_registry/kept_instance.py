"""One instance that the servers keep: its name, its TTLs, and how it is written to `Services`.

`catalog._registry.kept_services` has the commands that change it.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple
from uuid import UUID, uuid5

from attrs import Factory, evolve, field, frozen

import quorum
from catalog._cluster.validation import evolve_unchecked
from catalog._registry.calls import registry
from catalog._registry.instance_rules import (
    BLOCK_TTL_SECONDS,
    PLAIN,
    Claim,
    InstanceRecord,
    is_news,
    place_of,
    process_of,
    resets_tags,
)
from catalog._registry.kept_rows import Holder, PartRow
from catalog._registry.services.checks import Status, TtlCheck
from catalog._registry.services.part import UNKNOWN_SERVICE, Services
from catalog._registry.services.tables import InstanceRow
from catalog._registry.services.values import (
    RAFT,
    CheckState,
    Node,
    Service,
    service_maintenance_check,
)
from catalog.errors import Refusal, Refused

# These are part of the replicated behaviour, so they must not change.
DOWN_SECONDS: Final = 3600.0
"""How long an instance is remembered after it has expired or was deregistered."""
OVERRIDES_SECONDS: Final = 7 * 86400.0
"""Replaces `DOWN_SECONDS` for an instance that is in maintenance or draining."""
NODE_NAMESPACE: Final = UUID("5d1f0c0e-6f0b-4b53-9a57-0c3b1f6f7a11")
"""The ID of an instance's node is derived from this, its data centre and its name."""
BLOCK_CHECK: Final = TtlCheck(
    BLOCK_TTL_SECONDS, status=Status.PASSING, notes="The provider's `registered` block renews this."
)
"""Shows the TTL of a block without checks. Some of Consul's clients watch only the checks."""

LEASE: Final = "lease"
STATUS: Final = "status"
"""The two kinds of TTL. Of two that end together, the lease ends first, as its name sorts first."""

ANY_INDEX: Final = 0
"""The `written_at` of a heartbeat that counts whenever its claim was last written."""


@frozen
class Report:
    """The content of a heartbeat."""

    status: Status = Status.PASSING
    output: str = ""

    def supersedes(self, old: Report) -> bool:
        """Return whether this report is worth storing in place of the old one."""
        if old == EXPIRED:
            return True
        return is_news(self.status, self.output, former_status=old.status, former_output=old.output)


EXPIRED: Final = Report(Status.CRITICAL, "TTL expired")


class Renewal(NamedTuple):
    """A heartbeat that its provider expects to change nothing; see `KeptServices.renew_all`."""

    key: str
    owner: str
    written_at: int
    status: Status
    output: str
    """Only whether it is empty matters, because `renew_all` stores no output; see `is_news`."""


@frozen
class Block(PartRow):
    """The row that maps a `registered` block to the key of its instance."""

    owner: str
    """See `Claim.owner`. It is derived from the block's secret."""
    key: str
    written_at: int
    """The index at which the block last wrote its claim."""


# The commands keep the parameters that they had in 0.11. These two functions decode them.


def claim_of_block(service: Service, holder: Holder) -> Claim:
    """Decode the claim of a `registered` block from the `Holder` that the block has sent.

    `Holder.attempt` carries the claim's rank. `Holder.id` is the block's secret, whose suffix
    identifies the process. The claim's owner is a hash of the secret, so heartbeats can name it.
    """
    owner = quorum.caller_of(holder.id)
    return Claim(service, owner, rank=holder.attempt, process=process_of(holder.id))


def owner_of_heartbeat(key: str, claim: str) -> str:
    """Return the owner that a heartbeat's parameter `claim` names.

    A block sends its owner. A program that has called `register` sends the instance's key, which
    was the name of the plain claim in 0.11. Any other sender leaves the parameter empty.
    """
    is_from_block = claim not in (key, "")
    return claim if is_from_block else PLAIN


@frozen
class KeptInstance:
    """An instance's record, with what an agent would keep beside it."""

    key: str
    """See `key_of`."""
    record: InstanceRecord = Factory(InstanceRecord)
    datacenter: str = ""
    reports: Mapping[str, Report] = field(factory=dict, hash=False)
    """The result of each check of the definition, by check ID."""
    tags: tuple[str, ...] | None = None
    """The tags that somebody has written to the catalog, if they replace the provider's."""

    @property
    def node(self) -> str:
        """The name of the instance's node."""
        node, _, _ = self.key.partition("/")
        return node

    @property
    def service_id(self) -> str:
        """The ID of the instance on its node. `KeptServices.instances` is indexed by it."""
        _, _, service_id = self.key.partition("/")
        return service_id

    @property
    def places(self) -> set[tuple[str, int]]:
        """The address and port of a running instance. `KeptServices.instances` is indexed by it."""
        service = self.record.service
        if service is None or not self.record.is_running:
            return set()
        return {place_of(service)}

    def with_record(self, record: InstanceRecord) -> KeptInstance:
        """Return the instance with a new record.

        Check results are reset if the provider has changed, and tags as `resets_tags` decides.
        """
        is_same_provider = record.generation == self.record.generation
        old_reports = self.reports if is_same_provider else {}
        checks = record.service.named_checks() if record.service else {}
        reports = {
            check_id: old_reports.get(check_id, Report(check.status))
            for check_id, check in checks.items()
        }
        tags = None if resets_tags(self.record, record) else self.tags
        return evolve(self, record=record, reports=reports, tags=tags)

    def with_report(self, report: Report) -> KeptInstance:
        """Return the instance after a heartbeat, or `self` if the report changes no check."""
        changes = {
            check_id: report for check_id, old in self.reports.items() if report.supersedes(old)
        }
        if not changes:
            return self
        return evolve(self, reports={**self.reports, **changes})

    def with_tags_of(self, row: InstanceRow) -> KeptInstance:
        """Return the instance with the catalog's tags, if its provider lets others set them."""
        service = self.record.service
        if service is None or not service.enable_tag_override:
            return evolve(self, tags=None)
        is_overridden = service.tags != row.service.tags
        return evolve(self, tags=row.service.tags if is_overridden else None)

    def with_results_of(self, row: InstanceRow) -> KeptInstance:
        """Return the instance with the catalog's check results, tags and data centre.

        Release 0.11 stored these only in the catalog, so the conversion of its rows needs this.
        """
        stored = {state.id: Report(state.status, state.output) for state in row.checks}
        reports = {
            check_id: stored.get(check_id, report) for check_id, report in self.reports.items()
        }
        datacenter = services_part().read_node(row.node).node.datacenter
        return evolve(self.with_tags_of(row), reports=reports, datacenter=datacenter)

    # Evidence of life.

    def ttls(self) -> dict[str, float]:
        """Return the seconds of each TTL that is running, by its name; see `ttl_name`.

        A claim's *lease* shows that its process lives. A check's *status* has a TTL of its own,
        which only a heartbeat restarts, so that new processes cannot keep an old status alive.
        """
        if not self.record.claims:
            return {}
        ttls = self._status_ttls()
        if self.record.is_running:
            ttls |= self._lease_ttls()
        return ttls

    def _status_ttls(self) -> dict[str, float]:
        """Return the TTLs of the newest claim's checks. A critical check has nothing to expire."""
        ttls = {}
        newest = self.record.claims[-1]
        for check_id, check in newest.service.named_checks().items():
            if isinstance(check, TtlCheck) and self.reports[check_id].status is not Status.CRITICAL:
                ttls[ttl_name(self.key, STATUS, check_id)] = check.ttl
        return ttls

    def _lease_ttls(self) -> dict[str, float]:
        """Return the TTLs of the claims that keep the instance alive."""
        ttls = {}
        # If there are blocks, the instance lives as long as they do, whatever the plain claim.
        deciding_claims = self.record.blocks or self.record.claims
        for claim in deciding_claims:
            has_lease = claim.is_block or claim.has_ttl_check
            if has_lease:
                ttls[ttl_name(self.key, LEASE, claim.owner)] = self._lease_seconds(claim)
        return ttls

    def _lease_seconds(self, claim: Claim) -> float:
        """Return the length of a claim's lease.

        The newest claim defines the instance. If its checks have a longer TTL, that TTL therefore
        applies to the older claims with TTL checks too.
        """
        newest = self.record.claims[-1]
        if claim.has_ttl_check and newest.has_ttl_check:
            return max(ttl_of(claim.service), ttl_of(newest.service))
        return ttl_of(claim.service)

    # The catalog.

    def listing(self) -> tuple[Service, tuple[CheckState, ...]] | None:
        """Return the service and the checks that consumers see; `None` unless it is running."""
        service = self.record.service
        if service is None or not self.record.is_running:
            return None
        states = self._check_states(service)
        if self.tags is not None and service.enable_tag_override:
            service = evolve_unchecked(service, tags=self.tags)
        return service, states

    def _check_states(self, service: Service) -> tuple[CheckState, ...]:
        """Return the results of a service's checks, plus any `BLOCK_CHECK` and maintenance."""
        states = []
        for check_id, check in service.named_checks().items():
            report = self.reports[check_id]
            state = CheckState.begin(check_id, check, service.name)
            states.append(evolve_unchecked(state, status=report.status, output=report.output))
        if self.record.blocks and not service.checks:
            states.append(CheckState.begin(f"service:{service.id}", BLOCK_CHECK, service.name))
        maintenance_reason = self.record.overrides.maintenance
        if maintenance_reason is not None:
            states.append(service_maintenance_check(service.id, maintenance_reason))
        return tuple(states)

    def is_listed_as(self, row: InstanceRow) -> bool:
        """Return whether the catalog shows exactly this instance's `listing`."""
        listing = self.listing()
        if listing is None:
            return False
        service, states = listing
        if service != row.service:
            return False
        expected_states = {state.id: state.clipped() for state in states}
        return expected_states == row.states

    def publish(self) -> None:
        """Write the instance's `listing` to the catalog, or remove it if it is not running.

        Its node is added or removed as needed. Raises `Refused` as `add_node` does.
        """
        listing = self.listing()
        if listing is None:
            self._unpublish()
            return
        service, states = listing
        node_id = uuid5(NODE_NAMESPACE, f"{self.datacenter}/{self.node}")
        add_node(service, self.datacenter, node_id=str(node_id))
        services_part().sync(self.node, service, states)

    def _unpublish(self) -> None:
        """Remove the instance from the catalog, and its node too if that is then empty."""
        is_listed = (self.node, self.service_id) in services_part().instance_rows
        if is_listed:
            services_part().deregister_service(self.node, self.service_id)
        remove_node_if_empty(self.node)


def ttl_name(key: str, kind: str, subject: str) -> str:
    """Return the name of a timer. `subject` is the owner of a `LEASE`, or the check of a `STATUS`.

    Line breaks separate the three components, because none of them can contain one.
    """
    return f"{key}\n{kind}\n{subject}"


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
    has_default_id = service.id == service.name
    host = service.address.lower().replace(":", "-")
    if has_default_id and service.port:
        return f"at-{host}-{service.port}"
    return f"at-{host}"


def ttl_of(service: Service) -> float:
    """Return the shortest TTL of a service's checks, or `BLOCK_TTL_SECONDS` if it has none."""
    ttls = (check.ttl for check in service.checks if isinstance(check, TtlCheck))
    return min(ttls, default=BLOCK_TTL_SECONDS)


def add_node(service: Service, datacenter: str, *, node_id: str) -> None:
    """Add the node of a kept instance unless it exists, and check that the service fits on it.

    An existing node without an ID gets `node_id`. The rules of 0.11 pass an empty one.

    Raises:
        Refused: the service needs an agent, an agent has the node's name, or one of the service's
            check IDs is already in use on the node.

    """
    if reason := why_agent_is_needed(service):
        raise Refused(f"the servers cannot keep service {service.id!r}, because {reason}")
    name = node_name_of(service)
    _ensure_external_node(Node(name, service.address, datacenter=datacenter, id=node_id))
    services = services_part()
    old = services.instance_rows.get((name, service.id))
    for check_id in service.named_checks():
        services._require_free(name, check_id, old)  # noqa: SLF001 - hidden from clients


def _ensure_external_node(node: Node) -> None:
    """Register a node unless it exists. An existing node without an ID gets `node.id`.

    Raises `Refused` if an agent has the node's name.
    """
    services = services_part()
    services.register_node(node, update=False)
    stored = services.read_node(node.name)
    has_agent = stored.health is not None
    if has_agent:
        raise Refused(f"an agent has the name {node.name!r}: rename that agent", Refusal.ID_TAKEN)
    if node.id and not stored.node.id:
        services.register_node(evolve_unchecked(stored.node, id=node.id))


def remove_node_if_empty(node: str) -> None:
    """Remove a node that `add_node` has added, if no instance is left on it."""
    has_instances = bool(services_part().instance_rows.where("node", node, limit=1))
    if not has_instances:
        services_part().deregister_node(node)


def services_part() -> Services:
    """Return the part `services` of the registry whose command is running."""
    services: Services = registry().services
    return services


def not_registered(key: str) -> Refused:
    """Return the refusal of a call for an instance that nobody has a claim on."""
    return Refused(f"instance {key!r} is not registered: register it first", UNKNOWN_SERVICE)

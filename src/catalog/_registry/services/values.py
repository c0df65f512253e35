"""Nodes, services, the states of their checks, and views of them. All are immutable.

Constructors reject invalid arguments with an error that names the field. Values that were accepted
before are read without validation, see `catalog._cluster.validation`.

Durations are in seconds, and indexes are log indexes. An instance is a service together with its
node and the results of their checks: everything that a consumer needs to choose one.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable, Mapping, Sequence
from sys import intern
from typing import Any, Final

from attrs import Attribute, Factory, field, frozen
from attrs.validators import deep_mapping, instance_of

import quorum
from catalog._cluster.agent_info import Role
from catalog._cluster.callers import WRITE, Caller, Need
from catalog._cluster.validation import evolve_unchecked
from catalog._registry.services.checks import GOSSIP_CHECK, Check, Status, worst
from catalog._registry.services.credentials import public_check
from catalog._registry.services.limits import (
    CHECKS_MAX,
    check_address,
    check_extensions,
    check_port,
    check_service_id,
    check_tags,
    check_weight,
)
from catalog.limits import (
    OUTPUT_CHARS_MAX,
    check_name,
    check_optional_name,
    check_text,
    clip,
    frozen_mapping,
    mapping_field,
    strings,
)


def _checks(value: Iterable[Check]) -> tuple[Check, ...]:
    """Convert to a tuple. Unlike `tuple`, this tells type checkers what the field accepts."""
    return tuple(value)


@frozen
class Weights:
    """An instance's relative share of requests, depending on its status."""

    passing: int = field(default=1, validator=check_weight)
    warning: int = field(default=1, validator=check_weight)


@frozen
class ServiceAddress:
    """An additional service address for consumers on another network (`lan`, `wan`, ...)."""

    address: str = field(validator=check_address)
    port: int = field(default=0, validator=check_port)


EVEN = Weights()

RAFT = "raft"
GOSSIP = "gossip"
REPLICATIONS = (RAFT, GOSSIP)
PASSING = Status.PASSING


@frozen
class Service(quorum.Immutable):
    """An instance of a service, as it is registered on a node."""

    name: str = field(validator=check_name)
    """The name that consumers look up."""
    id: str = field(
        default=Factory(lambda self: self.name, takes_self=True), validator=check_service_id
    )
    """The instance's ID, unique on the node. Defaults to the name."""
    address: str = field(default="", validator=check_address)
    """The instance's host. Defaults to the node's address."""
    port: int = field(default=0, validator=check_port)
    """The port that the instance listens on, or 0 for none."""
    tags: tuple[str, ...] = field(default=(), converter=strings, validator=check_tags)
    """Labels by which consumers select instances."""
    meta: Mapping[str, str] = mapping_field()
    """Metadata for consumers."""
    checks: tuple[Check, ...] = field(default=(), converter=_checks)
    weights: Weights = field(default=EVEN, validator=instance_of(Weights))
    """The DNS SRV weights for the passing and warning states."""
    tagged_addresses: Mapping[str, ServiceAddress] = field(
        factory=dict,
        converter=frozen_mapping,
        validator=deep_mapping(check_text, instance_of(ServiceAddress)),
        hash=False,
    )
    """Additional addresses by name, each with `address` and `port`."""
    enable_tag_override: bool = field(default=False, validator=instance_of(bool))
    """Allow others to change the tags in the catalog without the agent reverting them."""
    kind: str = field(default="", validator=check_optional_name)
    """Empty for ordinary services. Consul's other kinds are stored but have no effect."""
    terminating: bool = field(default=False, validator=instance_of(bool))
    """True while the instance is draining: it serves existing clients but gets no new ones."""
    extensions: Mapping[str, str] = mapping_field(check_extensions)
    """Named JSON strings that an interface attaches to the service, such as Consul's `Proxy`. They
    are opaque to the registry."""
    create_index: int = field(default=0, eq=False)
    modify_index: int = field(default=0, eq=False)
    """The index of the last change to the service, excluding its checks. The registry sets this and
    `create_index`, and ignores both when comparing services."""
    replication: str = field(default=RAFT, kw_only=True)
    """With `raft`, the servers store the instance, which requires a quorum. With `gossip`, its
    agent publishes it to all agents, which requires no server; see docs/tutorials/registry.md."""

    @replication.validator
    def _check_replication(self, _attribute: Attribute[Any], value: object) -> None:
        if value not in REPLICATIONS:
            raise ValueError(f"Service.replication must be 'raft' or 'gossip', not {value!r}")

    @checks.validator
    def _check_checks(self, _attribute: Attribute[Any], value: tuple[Check, ...]) -> None:
        if len(value) > CHECKS_MAX:
            raise ValueError(f"Service.checks: {len(value)} checks, at most {CHECKS_MAX}")
        for check in value:
            if not isinstance(check, Check):
                raise TypeError(f"Service.checks must hold checks, not {check!r}")
        has_duplicate_ids = len(value) > 1 and len(self.named_checks()) != len(value)
        if has_duplicate_ids:
            raise ValueError(f"Service.checks: two checks of {self.id!r} have one id")

    def named_checks(self) -> dict[str, Check]:
        """Return the checks by ID, in order.

        As in Consul, a check without an ID is named `service:<id>`, or if there are several,
        `service:<id>:<n>`, counted from 1.
        """
        if len(self.checks) == 1:
            (check,) = self.checks
            check_id = check.id or f"service:{self.id}"
            return {check_id: check}
        checks_by_id = {}
        for number, check in enumerate(self.checks, start=1):
            check_id = check.id or f"service:{self.id}:{number}"
            checks_by_id[check_id] = check
        return checks_by_id

    def without_credentials(self) -> Service:
        """Return the service with any credentials removed from its checks."""
        checks = tuple(map(public_check, self.checks))
        return self if checks == self.checks else evolve_unchecked(self, checks=checks)

    def visible_to(self, caller: Caller) -> Service | None:
        """Return the service as the caller may see it, or `None` if the caller may not read it.

        The credentials in its checks are removed unless the caller may register the service.
        """
        if not caller.may_read("service", self.name):
            return None
        may_register = caller.may(Need("service", WRITE, self.name))
        return self if may_register else self.without_credentials()


@frozen
class Node(quorum.Immutable):
    """A machine on which services run; each agent is a node."""

    name: str = field(validator=check_name)
    address: str = field(validator=check_address)
    """The node's address, or empty if it was registered without one."""
    meta: Mapping[str, str] = mapping_field()
    role: Role = field(default=Role.CLIENT, validator=instance_of(Role))
    datacenter: str = field(default="dc1", validator=check_name)
    id: str = field(default="", validator=check_optional_name)
    """A UUID that the node keeps with its data; empty if it has none."""
    tagged_addresses: Mapping[str, str] = mapping_field()
    """Other addresses by name: `wan` is the one for other data centres, if it differs."""
    extensions: Mapping[str, str] = mapping_field(check_extensions)
    """See `Service.extensions`."""
    create_index: int = field(default=0, eq=False)
    modify_index: int = field(default=0, eq=False)
    """The index of the last change of the node itself, without its checks."""


def _default_name(state: CheckState) -> str:
    """Return a check's default display name: its ID, or Consul's name for the gossip check."""
    return "Serf Health Status" if state.id == GOSSIP_CHECK else state.id


@frozen
class CheckState(quorum.Immutable):
    """A check with its last result, as the catalog stores it."""

    id: str = field(validator=check_name)
    status: Status = field(validator=instance_of(Status))
    output: str = field(default="", validator=check_text)
    name: str = field(default=Factory(_default_name, takes_self=True), validator=check_text)
    """A display name. Defaults to the ID."""
    notes: str = field(default="", validator=check_text)
    kind: str = field(default="", validator=check_optional_name)
    """The type of the check: `ttl`, `http`, ...; empty if no agent runs it."""
    extensions: Mapping[str, str] = mapping_field(check_extensions)
    """See `Service.extensions`."""
    create_index: int = field(default=0, eq=False)
    modify_index: int = field(default=0, eq=False)
    """The index of the last change. Comparisons ignore this and `create_index`."""

    @classmethod
    def begin(cls, id: str, check: Check, service: str) -> CheckState:
        """Return the state of a check that has no result yet.

        `service` is the name of the check's service, or empty for a node check.
        """
        default_name = f"Service {service!r} check" if service else id
        name = intern(check.name or default_name)  # many instances share the same name
        # `ALIVE` is only a template: copying a state is faster than validating a new one.
        return evolve_unchecked(
            ALIVE,
            id=id,
            status=check.status,
            output="",
            name=name,
            notes=check.notes,
            kind=check.KIND,
        )

    def clipped(self) -> CheckState:
        """Return the state with `output`, `name` and `notes` truncated to `OUTPUT_CHARS_MAX`."""
        longest = max(len(self.output), len(self.name), len(self.notes))
        if longest <= OUTPUT_CHARS_MAX:
            return self
        return evolve_unchecked(
            self, output=clip(self.output), name=clip(self.name), notes=clip(self.notes)
        )


ALIVE: Final = CheckState(GOSSIP_CHECK, Status.PASSING, "Agent alive and reachable")
FAILED: Final = CheckState(GOSSIP_CHECK, Status.CRITICAL, "Agent not live or unreachable")
"""The health of a node by gossip, with Consul's texts, because people search logs for them."""
SERVICE_MAINTENANCE: Final = "_service_maintenance:"
"""The prefix of a service's maintenance check ID. The service ID follows, as in Consul."""
NODE_MAINTENANCE: Final = "_node_maintenance"
"""The ID of a node's maintenance check, as in Consul."""


def service_maintenance_check(service_id: str, reason: str) -> CheckState:
    """Return the critical check of a service in maintenance."""
    return _maintenance_check(SERVICE_MAINTENANCE + service_id, "Service", reason)


def node_maintenance_check(reason: str) -> CheckState:
    """Return the critical check of a node in maintenance."""
    return _maintenance_check(NODE_MAINTENANCE, "Node", reason)


def _maintenance_check(check_id: str, noun: str, reason: str) -> CheckState:
    """Return a check with Consul's wording. `noun` is "Service" or "Node"."""
    default_reason = (
        f"Maintenance mode is enabled for this {noun.lower()}, but no reason was provided."
    )
    name = f"{noun} Maintenance Mode"
    return CheckState(
        check_id, Status.CRITICAL, name=name, notes=reason or default_reason, kind="maintenance"
    )


@frozen
class Instance(quorum.Immutable):
    """A service with its node and the results of their checks."""

    node: Node
    service: Service
    node_health: CheckState | None
    """The node's gossip health, or `None` for external nodes, which have no agent."""
    checks: tuple[CheckState, ...]
    """The service's checks: first those of `service.named_checks()`, then the others by ID."""
    create_index: int
    modify_index: int
    """Index of the last change to anything in this value, including node and checks."""
    node_checks: tuple[CheckState, ...] = ()
    """The node's checks other than gossip health, sorted by ID."""

    @property
    def status(self) -> Status:
        """The most severe status of all checks of the node and the service."""
        if self.healthy:  # the common case, which is faster to test
            return PASSING
        return worst(state.status for state in self.all_checks)

    @property
    def all_checks(self) -> tuple[CheckState, ...]:
        """The node's checks, gossip health first, followed by the service's checks."""
        checks = self.node_checks + self.checks
        return checks if self.node_health is None else (self.node_health, *checks)

    @property
    def healthy(self) -> bool:
        """True if new clients may use the instance: all checks pass, and it is not draining."""
        for state in self.node_checks + self.checks:
            if state.status is not PASSING:
                return False
        is_node_healthy = self.node_health is None or self.node_health.status is PASSING
        return is_node_healthy and not self.service.terminating

    @property
    def address(self) -> str:
        """The service's address, falling back to its node's."""
        return self.service.address or self.node.address

    @property
    def key(self) -> tuple[str, str]:
        """`(node name, service ID)`, which uniquely identifies the instance."""
        return (self.node.name, self.service.id)

    def visible_to(self, caller: Caller) -> Instance | None:
        """See `Caller.visible`."""
        if not caller.may_read("node", self.node.name):
            return None
        return self if caller.may_read("service", self.service.name) else None


@frozen
class NodeView:
    """A node with its health and its instances."""

    node: Node
    health: CheckState | None
    """The node's gossip health, or `None` for external nodes, which have no agent."""
    create_index: int
    modify_index: int
    """Index of the last change to the node and its checks; instances have their own."""
    instances: tuple[Instance, ...] = ()
    """The node's instances, sorted by service ID."""
    checks: tuple[CheckState, ...] = ()
    """The node's checks other than gossip health, sorted by ID."""

    def visible_to(self, caller: Caller) -> NodeView | None:
        """See `Caller.visible`."""
        if caller.reads_all("node", "service"):
            return self
        if not caller.may_read("node", self.node.name):
            return None
        return evolve_unchecked(self, instances=caller.visible(self.instances))


@frozen
class NodeCheck:
    """A check with its node and service."""

    node: Node
    service: Service | None
    """The check's service, or `None` for a node check."""
    state: CheckState

    def visible_to(self, caller: Caller) -> NodeCheck | None:
        """See `Caller.visible`."""
        if not caller.may_read("node", self.node.name):
            return None
        is_visible = self.service is None or caller.may_read("service", self.service.name)
        return self if is_visible else None


@frozen
class View(quorum.Immutable):
    """The instances of a service at an index, sorted by node and ID."""

    index: int
    """Increases when this service changes. While the service has instances, nothing else advances
    it."""
    name: str
    instances: tuple[Instance, ...]

    def select(self, *, healthy: bool = False, tag: str | None = None) -> View:
        """Return a view of the instances that are healthy if `healthy`, and have `tag` if given."""
        if not healthy and tag is None:
            return self
        selected: Sequence[Instance] = self.instances
        if healthy:
            selected = [instance for instance in selected if instance.healthy]
        if tag is not None:
            selected = [instance for instance in selected if tag in instance.service.tags]
        is_unchanged = len(selected) == len(self.instances)
        if is_unchanged and type(self) is View:  # a filtered `Answer` always becomes a plain view
            return self
        return View(self.index, self.name, tuple(selected))

    def visible_to(self, caller: Caller) -> View:
        """Remove the instances that the caller may not read; see `Caller.visible`.

        Even an anonymous caller is told that the result was filtered. Otherwise it would take a
        hidden service for one that has no instances.
        """
        if caller.reads_all("node", "service"):
            return self
        caller.disclose()
        visible = self._instances_visible_to(caller)
        if len(visible) == len(self.instances):
            return self
        return evolve_unchecked(self, instances=visible)

    def _instances_visible_to(self, caller: Caller) -> tuple[Instance, ...]:
        # Check the service before the nodes, so that `filtered` does not reveal whether it exists.
        if not caller.may_read("service", self.name):
            return ()
        if caller.reads_all("node"):
            return self.instances
        return tuple([row for row in self.instances if caller.may_read("node", row.node.name)])


class ChangeKind(enum.Enum):
    """The kind of a change."""

    ADDED = "added"
    UPDATED = "updated"
    REMOVED = "removed"


@frozen
class Change:
    """A change to one instance of a service."""

    index: int
    kind: ChangeKind
    instance: Instance
    """The instance's new state, or its last state if it was removed."""


@frozen
class Answer(View):
    """The result of a lookup: a service's instances, and how stale the result is."""

    age: float = 0.0
    """Seconds since the server's replica was last known to be current, or 0 if it is current."""
    cached: bool = False
    """True if the agent answered from its cache."""
    partial: bool = False
    """True if there may be more instances: the token may not read them, or the agent could not ask
    all sources. Such an answer is never empty."""

"""The commands about nodes, services and checks.

As steps of a transaction, the commands that register something return it. A token with write access
to a node may also remove what is registered on it: so a service can be removed after its own token
has ended.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, ClassVar, Final

from attrs import Attribute, field, fields, frozen
from attrs.validators import instance_of

from catalog.registry.services.checks import GOSSIP_CHECK, Check, Status
from catalog.registry.services.limits import check_extensions
from catalog.features.services.records import NODE, NodeRecord
from catalog.features.services.table import SERVICE_TABLE
from catalog.registry.services.values import (
    RAFT,
    CheckState,
    Instance,
    Node,
    NodeCheck,
    NodeView,
    Service,
)
from catalog.limits import Validator, check_index, check_name, check_optional_name, check_text, clip
from catalog.needs import WRITE, Need
from catalog.unchecked import evolve_unchecked
from catalog.store.command import Command, Refusal, Refuse, check_cas
from catalog.store.content import written

if TYPE_CHECKING:
    from catalog.store.content import Store

UNKNOWN_NODE: Final = "unknown node"
UNKNOWN_SERVICE: Final = "unknown service"
UNKNOWN_CHECK: Final = "unknown check"
CHECK_TAKEN: Final = "check id taken"
"""The codes of refusals; the last means that the node has another check with this ID."""

_SERVICE: Final = "service %r on node %r"
_CHECK: Final = "check %r on node %r"


@frozen
class RegisterNode(Command[NodeView | None]):
    """Add a node, or replace its description; its services and health stay.

    A node is also known by its ID. If that comes with a new name, the node of the former name is
    removed with its services, unless its agent is alive: copies of one machine can share an ID.
    """

    node: Node = field(validator=instance_of(Node))
    cas: int | None = field(default=None, kw_only=True, validator=check_index)
    """Compared with the modify index of the node itself."""
    update: bool = field(default=True, kw_only=True, validator=instance_of(bool))
    """False to leave a node that exists as it is."""
    keep_identity: bool = field(default=False, kw_only=True, validator=instance_of(bool))
    """True if a node that exists keeps its role, and its ID unless `node` has one. Another ID is
    then refused while the node's agent is alive."""

    def apply(self, db: Store) -> NodeView | None:
        """See `Command.apply`."""
        table, index, (view, node) = db[SERVICE_TABLE], db.applied, self._known_and_new(db)
        old, name = None if view is None else view.node, node.name
        check_cas(self.cas, old, "node %r", name)
        if view is not None and self.keep_identity and self.update:
            _check_not_reserved(view, node)
        for record in self._renamed(db, view, node):
            table.remove_node(record)
        node = written(node, old, index)
        if view is None:
            table.put_node(NodeView(node, None, index, index))
        elif self.update and old != node:
            table.put_node(evolve_unchecked(view, node=node, modify_index=index))
        return table.bare_node(name) if db.in_transaction else None

    def needs(self, db: Store) -> Iterable[Need]:
        """See `Command.needs`."""
        known, node = self._known_and_new(db)
        stays = known is not None and (known.node == node or not self.update)
        former = [record.view.node.name for record in self._renamed(db, known, node)]
        return () if stays else [Need("node", WRITE, name) for name in (node.name, *former)]

    def _renamed(self, db: Store, known: NodeView | None, node: Node) -> list[NodeRecord]:
        """Return the nodes that are removed, because this one takes their ID."""
        if known is not None and (not self.update or known.node.id.lower() == node.id.lower()):
            return []
        return [one for one in db[SERVICE_TABLE].with_id(node.id) if not _is_alive(one.view)]

    def _known_and_new(self, db: Store) -> tuple[NodeView | None, Node]:
        """Return the node that is replaced, and the new one with the spelling of its name."""
        node = self.node
        known = db[SERVICE_TABLE].bare_node(node.name)
        if known is not None and self.keep_identity:
            node = evolve_unchecked(node, role=known.node.role, id=node.id or known.node.id)
        if known is None or known.node.name == node.name:
            return known, node
        if node.id and (node.id != known.node.id or known.health is not None):
            return None, node  # it may be an agent's, which needs the spelling that gossip has
        return known, evolve_unchecked(node, name=known.node.name)


def _is_alive(view: NodeView) -> bool:
    """Return whether a node has an agent that has not failed."""
    return view.health is not None and view.health.status is not Status.CRITICAL


def _check_not_reserved(known: NodeView, node: Node) -> None:
    """Refuse another ID for the node of a living agent."""
    if _is_alive(known) and known.node.id.lower() not in ("", node.id.lower()):
        raise Refuse(
            f"Node name {node.name} is reserved by node {known.node.id}, whose agent is alive: "
            f"choose another name, or leave out the ID",
            Refusal.ID_TAKEN,
        )


@frozen
class DeregisterNode(Command[None]):
    """Remove a node with its services and checks; an unknown one is an error only with `cas`."""

    node: str = field(validator=check_name)
    cas: int | None = field(default=None, kw_only=True, validator=check_index)

    def apply(self, db: Store) -> None:
        """See `Command.apply`."""
        table = db[SERVICE_TABLE]
        if (record := table.find(self.node)) is not None:
            check_cas(self.cas, record.view.node, "node %r", self.node)
            table.remove_node(record)
        elif self.cas is not None:
            raise _nothing_to_compare(f"node {self.node!r}")

    def needs(self, db: Store) -> Iterable[Need]:
        """Need each spelling: after the removal, commands with this name reach another one."""
        names = db[SERVICE_TABLE].node_names.all(self.node) or [self.node]
        return [Need("node", WRITE, name) for name in names]


@frozen
class RegisterService(Command[Instance | None]):
    """Add a service to a known node, or replace the one with the same ID.

    Existing checks keep their status, also those that the new definition does not have. New ones
    start with the `status` of their definition.
    """

    node: str = field(validator=check_name)
    service: Service = field(validator=instance_of(Service))
    cas: int | None = field(default=None, kw_only=True, validator=check_index)
    keep_checks: bool = field(default=False, kw_only=True, validator=instance_of(bool))
    """Keep the checks that the service has, and ignore those of `service`: for callers that only
    know the description of a service, such as a failover script that changes its tags."""

    @service.validator
    def _check_replication(self, _attribute: object, value: Service) -> None:
        if value.replication != RAFT:
            raise ValueError("a service with gossip replication must be registered with its agent")

    def apply(self, db: Store) -> Instance | None:
        """See `Command.apply`."""
        record, service, index = require_node(db, self.node), self.service, db.applied
        if (known_id := record.service_to_change(service.id)) != service.id:
            service = evolve_unchecked(service, id=known_id)
        old = new = record.instances.get(service.id)
        check_cas(self.cas, old and old.service, _SERVICE, service.id, self.node)
        if self.keep_checks and old is not None:
            service = evolve_unchecked(service, checks=old.service.checks)
        defined = service.named_checks()
        for check_id in defined:
            _require_free(record, check_id, service.id)
        checks = _checks_of(service.name, defined, old, index)
        if old is None or old.service != service or old.checks != checks:
            view, created = record.view, index if old is None else old.create_index
            if old is not None and old.service == service:
                service = old.service
            else:
                service = evolve_unchecked(service, create_index=created, modify_index=index)
            new = Instance(view.node, service, view.health, checks, created, index, view.checks)
            db[SERVICE_TABLE].put(old, new)
        return new if db.in_transaction else None

    def needs(self, db: Store) -> Iterable[Need]:
        """See `Command.needs`."""
        before = _service_name(db, self.node, self.service.id)
        names = dict.fromkeys((self.service.name, before or self.service.name))
        return [Need("service", WRITE, name) for name in names]


@frozen
class DeregisterService(Command[None]):
    """Remove a service with its checks; an unknown one is an error only with `cas`."""

    node: str = field(validator=check_name)
    service_id: str = field(validator=check_name)
    cas: int | None = field(default=None, kw_only=True, validator=check_index)

    def apply(self, db: Store) -> None:
        """See `Command.apply`."""
        if (old := _instance(db, self.node, self.service_id)) is not None:
            check_cas(self.cas, old.service, _SERVICE, self.service_id, self.node)
            db[SERVICE_TABLE].remove(old)
        elif self.cas is not None:
            raise _nothing_to_compare(_SERVICE % (self.service_id, self.node))

    def needs(self, db: Store) -> Iterable[Need]:
        """See `Command.needs`."""
        return _needs_on(db, self.node, _service_name(db, self.node, self.service_id), remove=True)


def _clip_texts(state: CheckState) -> CheckState:
    if not isinstance(state, CheckState):
        return state  # the validator rejects it
    texts = {name: clip(getattr(state, name)) for name in ("output", "name", "notes")}
    return evolve_unchecked(state, **texts)


def _check_state(self: object, attribute: Attribute[Any], value: Any) -> None:
    instance_of(CheckState)(self, attribute, value)
    for name, validator in STATE_VALIDATORS.items():
        validator(value, getattr(fields(CheckState), name), getattr(value, name))


STATE_VALIDATORS: dict[str, Validator] = {
    "id": check_name,
    "status": instance_of(Status),
    "output": check_text,
    "name": check_text,
    "notes": check_text,
    "kind": check_optional_name,
    "extensions": check_extensions,
}


@frozen
class RegisterCheck(Command[NodeCheck | None]):
    """Add a check that no agent runs, or replace the one with the same ID."""

    node: str = field(validator=check_name)
    check: CheckState = field(converter=_clip_texts, validator=_check_state)
    service_id: str = field(default="", validator=check_optional_name)
    """Empty for a check of the node, which counts for all its services."""
    cas: int | None = field(default=None, kw_only=True, validator=check_index)

    def apply(self, db: Store) -> NodeCheck | None:
        """See `Command.apply`."""
        record, check = require_node(db, self.node), self.check
        owner = record.service_to_change(self.service_id)
        if owner != NODE and owner not in record.instances:
            raise unknown_service(self.service_id, self.node)
        if (known_id := record.check_to_change(check.id)) != check.id:
            check = evolve_unchecked(check, id=known_id)
        _put_check(db, record, owner, check, self.cas)
        return record.check(check.id) if db.in_transaction else None

    def needs(self, db: Store) -> Iterable[Need]:
        """See `Command.needs`."""
        before = _owner_name(db, self.node, self.check.id)
        owner = _service_name(db, self.node, self.service_id) if self.service_id else NODE
        needs = _needs_on(db, self.node, owner)
        return needs if before in (None, owner) else (*needs, *_needs_on(db, self.node, before))

    def needs_after(self, db: Store, earlier: Sequence[Command[Any]]) -> Iterable[Need]:
        """Count a new check to the service that an earlier part registers."""
        if _owner_name(db, self.node, self.check.id) is None:
            for service in _new_services(db, self.node, earlier):
                if service.id == self.service_id:
                    return _needs_on(db, self.node, service.name)
        return self.needs(db)


@frozen
class DeregisterCheck(Command[None]):
    """Remove a check; an unknown one is an error only with `cas`.

    A check that is part of its service's definition returns when the service is registered again.
    """

    node: str = field(validator=check_name)
    check_id: str = field(validator=check_name)
    cas: int | None = field(default=None, kw_only=True, validator=check_index)

    def apply(self, db: Store) -> None:
        """See `Command.apply`."""
        table = db[SERVICE_TABLE]
        record = table.find(self.node)
        if (
            record is not None
            and (old := record.state(record.check_to_change(self.check_id))) is not None
        ):
            check_cas(self.cas, old, _CHECK, self.check_id, self.node)
            table.set_check(record, record.owners[old.id], old.id, None)
        elif self.cas is not None:
            raise _nothing_to_compare(_CHECK % (self.check_id, self.node))

    def needs(self, db: Store) -> Iterable[Need]:
        """See `Command.needs`."""
        return _needs_on(db, self.node, _owner_name(db, self.node, self.check_id), remove=True)


@frozen
class SetCheck(Command[None]):
    """Store the result of a known check."""

    node: str = field(validator=check_name)
    check_id: str = field(validator=check_name)
    status: Status = field(validator=instance_of(Status))
    output: str = field(default="", converter=clip, validator=check_text)

    def apply(self, db: Store) -> None:
        """See `Command.apply`."""
        record = require_node(db, self.node)
        old = record.state(record.check_to_change(self.check_id))
        if old is None:
            raise unknown_check(self.check_id, self.node)
        if old.status is not self.status or old.output != self.output:
            state = evolve_unchecked(
                old, status=self.status, output=self.output, modify_index=db.applied
            )
            db[SERVICE_TABLE].set_check(record, record.owners[old.id], old.id, state)

    def needs(self, db: Store) -> Iterable[Need]:
        """See `Command.needs`."""
        return _needs_on(db, self.node, _owner_name(db, self.node, self.check_id))

    def needs_after(self, db: Store, earlier: Sequence[Command[Any]]) -> Iterable[Need]:
        """Count a new check to the service that an earlier part registers."""
        if _owner_name(db, self.node, self.check_id) is None:
            for service in _new_services(db, self.node, earlier):
                if self.check_id in service.named_checks():
                    return _needs_on(db, self.node, service.name)
        return self.needs(db)


@frozen
class SetNodeHealth(Command[None]):
    """Store the health of a node as gossip reports it."""

    node: str = field(validator=check_name)
    status: Status = field(validator=instance_of(Status))
    output: str = field(default="", converter=clip, validator=check_text)

    def apply(self, db: Store) -> None:
        """See `Command.apply`."""
        state = CheckState(GOSSIP_CHECK, self.status, self.output)
        _put_check(db, require_node(db, self.node), NODE, state, cas=None)

    def needs(self, db: Store) -> Iterable[Need]:
        """See `Command.needs`."""
        return _needs_on(db, self.node, NODE)


@frozen
class ReadNode(Command[NodeView]):
    """Read a node, without its instances."""

    reads_only: ClassVar[bool] = True

    node: str = field(validator=check_name)

    def apply(self, db: Store) -> NodeView:
        """See `Command.apply`."""
        return require_node(db, self.node).view

    def needs(self, _db: Store) -> Iterable[Need]:
        """Need nothing: the result has only what the caller may read."""
        return ()


@frozen
class ReadService(Command[Instance]):
    """Read an instance."""

    reads_only: ClassVar[bool] = True

    node: str = field(validator=check_name)
    service_id: str = field(validator=check_name)

    def apply(self, db: Store) -> Instance:
        """See `Command.apply`."""
        if (instance := db[SERVICE_TABLE].instance(self.node, self.service_id)) is None:
            raise unknown_service(self.service_id, self.node)
        return instance

    def needs(self, _db: Store) -> Iterable[Need]:
        """Need nothing: the result has only what the caller may read."""
        return ()


@frozen
class ReadCheck(Command[NodeCheck]):
    """Read a check."""

    reads_only: ClassVar[bool] = True

    node: str = field(validator=check_name)
    check_id: str = field(validator=check_name)

    def apply(self, db: Store) -> NodeCheck:
        """See `Command.apply`."""
        if (check := db[SERVICE_TABLE].check(self.node, self.check_id)) is None:
            raise unknown_check(self.check_id, self.node)
        return check

    def needs(self, _db: Store) -> Iterable[Need]:
        """Need nothing: the result has only what the caller may read."""
        return ()


def require_node(db: Store, name: str) -> NodeRecord:
    """Return the record of a node; raise `Refuse` if it is unknown."""
    if (record := db[SERVICE_TABLE].find(name)) is None:
        raise Refuse(
            f"node {name!r} is not in the catalog: register the node first, or wait until the "
            f"leader has learned of it by gossip",
            UNKNOWN_NODE,
        )
    return record


def unknown_service(service_id: str, node: str) -> Refuse:
    """Return the refusal of a command for an unknown service."""
    text = f"node {node!r} has no service {service_id!r}: register it first"
    return Refuse(text, UNKNOWN_SERVICE)


def unknown_check(check_id: str, node: str) -> Refuse:
    """Return the refusal of a command for an unknown check."""
    return Refuse(
        f"neither node {node!r} nor a service on it has a check {check_id!r}: register it first, "
        f"alone or with its service",
        UNKNOWN_CHECK,
    )


def _nothing_to_compare(what: str) -> Refuse:
    return Refuse(f"{what} does not exist, so it has no index", Refusal.CONFLICT)


def _require_free(record: NodeRecord, check_id: str, owner: str) -> None:
    """Refuse a check whose ID is in use elsewhere on the node."""
    other = record.owners.get(record.check_to_change(check_id), owner)
    if other != owner:
        whose = f"service {other!r}" if other else "the node itself"
        raise Refuse(
            f"check {check_id!r} on node {record.view.node.name!r} belongs to {whose}: choose "
            f"another check id",
            CHECK_TAKEN,
        )


def _put_check(
    db: Store, record: NodeRecord, owner: str, check: CheckState, cas: int | None
) -> None:
    _require_free(record, check.id, owner)
    old = record.state(check.id)
    check_cas(cas, old, _CHECK, check.id, record.view.node.name)
    if old != check:
        db[SERVICE_TABLE].set_check(record, owner, check.id, written(check, old, db.applied))


def _checks_of(
    service: str, defined: Mapping[str, Check], old: Instance | None, index: int
) -> tuple[CheckState, ...]:
    """Return the checks of a service that is registered in place of `old`.

    Registering a service removes no check, as in Consul: a client that changes its tags need not
    know its checks. `DeregisterCheck` removes them.
    """
    known = {} if old is None else {state.id: state for state in old.checks}
    checks = []
    for check_id, check in defined.items():
        new = CheckState.begin(check_id, check, service, index)
        state = known.pop(check_id, new)
        if (state.name, state.notes, state.kind) != (new.name, new.notes, new.kind):
            state = evolve_unchecked(
                state, name=new.name, notes=new.notes, kind=new.kind, modify_index=index
            )
        checks.append(state)
    return (*checks, *(known[check_id] for check_id in sorted(known)))


def needs_to_change(node: str, name: str | None, *, remove: bool = False) -> tuple[Need, ...]:
    """Return the need to change a service, or a check of it.

    Args:
        node: where it is registered.
        name: that of the service; empty: the node itself; `None`: it is unknown, so that only the
            node's permission counts.
        remove: true if the permission for the node is enough.

    """
    on_node = Need("node", WRITE, node)
    if not name:
        return (on_node,)
    return (Need("service", WRITE, name, instead=on_node if remove else None),)


def _needs_on(db: Store, node: str, name: str | None, *, remove: bool = False) -> tuple[Need, ...]:
    """See `needs_to_change`. The rules for the node's own spelling count, not the sender's."""
    return needs_to_change(db[SERVICE_TABLE].node_names.of(node), name, remove=remove)


def _instance(db: Store, node: str, service_id: str) -> Instance | None:
    """Return the instance that a write concerns."""
    record = db[SERVICE_TABLE].find(node)
    return None if record is None else record.instances.get(record.service_to_change(service_id))


def _service_name(db: Store, node: str, service_id: str) -> str | None:
    instance = _instance(db, node, service_id)
    return None if instance is None else instance.service.name


def _owner_name(db: Store, node: str, check_id: str) -> str | None:
    """Return the name of a check's service; empty: it is the node's; `None`: it is unknown."""
    record = db[SERVICE_TABLE].find(node)
    check = None if record is None else record.check(record.check_to_change(check_id))
    if check is None:
        return None
    return NODE if check.service is None else check.service.name


def _new_services(db: Store, node: str, commands: Sequence[Command[Any]]) -> list[Service]:
    """Return the services that these commands add to a node, the last one first."""
    return [
        one.service
        for one in reversed(commands)
        if isinstance(one, RegisterService)
        and one.node.lower() == node.lower()
        and _service_name(db, node, one.service.id) is None
    ]

"""The table of nodes with their services and checks.

Instances are stored as they are read: node, service and checks in one immutable value. So a lookup
returns what is there, and a write rebuilds the few instances that it concerns.

Three rules are the same as in Consul:

* A change sets the index of the changed value, and of all instances that include it.
* A write without an effect changes no index, so that it can be repeated without waking readers.
* Each service with instances has its own index, so that readers wake for their service only.

Readers never see a part of an entry: `commit` combines all its changes of one instance into one,
and `rollback` undoes them.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from attrs import Factory, define

from catalog.features.services.checks import GOSSIP_CHECK, Status
from catalog.features.services.records import NODE, NodeRecord, Records
from catalog.features.services.values import (
    Change,
    ChangeKind,
    CheckState,
    Instance,
    Node,
    NodeCheck,
    NodeView,
    Service,
    View,
)
from catalog.state.refusals import (
    check_taken,
    conflict,
    unknown_check,
    unknown_node,
    unknown_service,
)
from catalog.state.rows import Indexes, written
from catalog.store.snapshot import ServicesImage
from catalog.unchecked import replaced
from catalog.values.commands import (
    DeregisterCheck,
    DeregisterNode,
    DeregisterService,
    RegisterCheck,
    RegisterNode,
    RegisterService,
)
from catalog.values.results import Reason

SERVICE = "service %r on node %r"
CHECK = "check %r on node %r"


@define
class Committed:
    """The effects of an entry."""

    changes: list[tuple[str, Change]] = Factory(list)
    """The changes of instances, with the names of their services."""
    nodes: dict[str, None] = Factory(dict)
    """Nodes with any change."""
    described: bool = False
    """True if a node or its checks changed."""
    registered: bool = False
    """True if a service was registered, deregistered or redefined."""
    statuses: dict[Status, None] = Factory(dict)
    """The statuses of changed checks, before and after the entry."""


@define
class ServiceTable:
    """Nodes with their services and checks, and the instances of each service."""

    nodes_index: int = 0
    """Index of the last change to any node or its checks."""
    services_index: int = 0
    """Index of the last registration, deregistration or redefinition of a service."""
    index: int = 0
    """Index of the last change to anything in this table."""
    records: Records = Factory(Records)
    _by_name: dict[str, dict[tuple[str, str], Instance]] = Factory(dict)
    _indexes: Indexes = Factory(Indexes)
    """The index of each service, by name."""
    _node_extinction: int = 0
    """Index of the last deregistration of a node."""
    _status_indexes: dict[Status, int] = Factory(lambda: dict.fromkeys(Status, 0))
    _views: dict[tuple[str, bool], View] = Factory(dict)
    """Results of `view`, until the service changes."""
    _tags: dict[str, tuple[str, ...]] = Factory(dict)
    """The tags of each service, until it changes."""

    # Writes: each returns None, or the reason why it was refused.

    def register_node(self, command: RegisterNode, index: int) -> Reason | None:
        """Add or redefine a node."""
        node = command.node
        record = self.records.get(node.name)
        old = None if record is None else record.view.node
        if refused := conflict(command.cas, old, "node %r", node.name):
            return refused
        node = written(node, old, index)
        if record is None:
            self.records.set_node(NodeView(node, None, index, index))
        elif command.update and old != node:
            self.records.set_node(replaced(record.view, node=node, modify_index=index))
        return None

    def deregister_node(self, command: DeregisterNode) -> Reason | None:
        """Remove a node with its services and checks."""
        record = self.records.get(command.node)
        if record is None:
            return None
        if refused := conflict(command.cas, record.view.node, "node %r", command.node):
            return refused
        for service_id in sorted(record.instances):
            self.records.remove(record, service_id)
        self.records.remove_node(record)
        return None

    def register_service(self, command: RegisterService, index: int) -> Reason | None:
        """Add or replace a service; known checks keep their status."""
        name, service = command.node, command.service
        record = self.records.get(name)
        if record is None:
            return unknown_node(name)
        old = record.instances.get(service.id)
        if refused := conflict(command.cas, old and old.service, SERVICE, service.id, name):
            return refused
        if command.keep_checks and old is not None:
            service = replaced(service, checks=old.service.checks)
        for check_id in service.named_checks():
            owner = record.owners.get(check_id, service.id)
            if owner != service.id:
                return check_taken(check_id, name, owner)
        checks = _checks_of(service, old, index)
        same = old is not None and old.service == service
        if old is not None and same and old.checks == checks:
            return None
        view = record.view
        created = index if old is None else old.create_index
        if old is not None and same:
            service = old.service
        else:
            service = replaced(service, create_index=created, modify_index=index)
        self.records.put(
            record,
            Instance(view.node, service, view.health, checks, created, index, view.checks),
        )
        return None

    def deregister_service(self, command: DeregisterService) -> Reason | None:
        """Remove a service."""
        record = self.records.get(command.node)
        old = None if record is None else record.instances.get(command.service_id)
        if record is None or old is None:
            return None
        if refused := conflict(command.cas, old.service, SERVICE, command.service_id, command.node):
            return refused
        self.records.remove(record, command.service_id)
        return None

    def register_check(self, command: RegisterCheck, index: int) -> Reason | None:
        """Add or replace a check of a service or a node."""
        return self._put_check(
            command.node, command.check, command.service_id, index, cas=command.cas
        )

    def set_node_health(self, name: str, status: Status, output: str, index: int) -> Reason | None:
        """Store the health of a node, as gossip reports it."""
        return self._put_check(name, CheckState(GOSSIP_CHECK, status, output), NODE, index)

    def deregister_check(self, command: DeregisterCheck, index: int) -> Reason | None:
        """Remove a check."""
        record = self.records.get(command.node)
        old = None if record is None else record.state(command.check_id)
        if record is None or old is None:
            return None
        if refused := conflict(command.cas, old, CHECK, command.check_id, command.node):
            return refused
        self.records.set_check(record, record.owners[old.id], old.id, None, index)
        return None

    def set_check(
        self, name: str, check_id: str, status: Status, output: str, index: int
    ) -> Reason | None:
        """Store the result of a known check."""
        record = self.records.get(name)
        if record is None:
            return unknown_node(name)
        owner = record.owners.get(check_id)
        old = record.state(check_id)
        if owner is None or old is None:
            return unknown_check(check_id, name)
        if old.status is not status or old.output != output:
            state = replaced(old, status=status, output=output, modify_index=index)
            self.records.set_check(record, owner, check_id, state, index)
        return None

    # Commit and rollback.

    def commit(self, index: int) -> Committed | None:
        """Commit the current entry; return its effects, or `None` if it had none."""
        records = self.records
        if not (records.before or records.nodes_before):
            return None
        done = Committed(
            nodes=dict.fromkeys(records.nodes_before),
            described=bool(records.nodes_before),
            statuses=records.statuses,
        )
        for key, before in records.before.items():
            after = self.instance(*key)
            if (before and before.service) is not (after and after.service):
                done.registered = True
            done.changes += _compare(before, after, index)
            done.nodes[key[0]] = None
        records.clear()
        for name, change in done.changes:
            self._index_by_name(name, change)
        for node in done.nodes:
            record = records.get(node)
            if record is None:
                self._node_extinction = index
            else:
                record.index = index
        self._status_indexes.update(dict.fromkeys(done.statuses, index))
        self.index = index
        if done.described:
            self.nodes_index = index
        if done.registered:
            self.services_index = index
        return done

    def rollback(self) -> None:
        """Undo the current entry."""
        self.records.rollback()

    # Reads.

    def view(self, name: str, *, healthy: bool = False) -> View:
        """Return the instances of a service: the same object until it changes."""
        view = self._views.get((name, healthy))
        if view is None:
            instances = self._by_name.get(name, {})
            ordered = tuple(instances[key] for key in sorted(instances))
            view = View(self.service_index(name), name, ordered).select(healthy=healthy)
            if instances:  # unknown names must not fill the memory
                self._views[name, healthy] = view
        return view

    def service_index(self, name: str) -> int:
        """Return the index of a service's last change; see `Indexes` for unknown ones."""
        return self._indexes.of(name)

    def tags(self, node_meta: Mapping[str, str]) -> dict[str, tuple[str, ...]]:
        """Return all services, sorted, with the tags of their instances."""
        if not node_meta:
            return {name: self._tags_of(name) for name in sorted(self._by_name)}
        found = {}
        for name, instances in sorted(self._by_name.items()):
            here = [one for one in instances.values() if has_meta(one.node, node_meta)]
            if here:
                found[name] = tags_of(here)
        return found

    def node(self, name: str) -> NodeView | None:
        """Return a node with its instances."""
        record = self.records.get(name)
        return None if record is None else record.joined()

    def bare_node(self, name: str) -> NodeView | None:
        """Return a node without its instances."""
        record = self.records.get(name)
        return None if record is None else record.view

    def node_index(self, name: str) -> int:
        """Return the index of a node's last change; of an unknown one, the last deregistration."""
        record = self.records.get(name)
        return self._node_extinction if record is None else record.index

    def instance(self, node: str, service_id: str) -> Instance | None:
        """Return one instance."""
        record = self.records.get(node)
        return None if record is None else record.instances.get(service_id)

    def check(self, node: str, check_id: str) -> NodeCheck | None:
        """Return one check."""
        record = self.records.get(node)
        state = None if record is None else record.state(check_id)
        if record is None or state is None:
            return None
        owner = record.instances.get(record.owners[check_id])
        return NodeCheck(record.view.node, None if owner is None else owner.service, state)

    def node_names(self) -> list[str]:
        """Return the names of all nodes, sorted."""
        return sorted(self.records.by_name)

    def checks(self, status: Status | None) -> list[NodeCheck]:
        """Return all checks with a status, sorted by node and ID; `None`: any status."""
        found = (
            self.check(name, check_id)
            for name, record in sorted(self.records.by_name.items())
            for check_id in sorted(record.owners)
            if (state := record.state(check_id)) and status in (None, state.status)
        )
        return list(filter(None, found))

    def checks_index(self, status: Status | None) -> int:
        """Return the index of the last change of any check that had or got this status."""
        if status is not None:
            return self._status_indexes[status]
        return max(self._status_indexes.values())

    # Snapshots.

    def image(self) -> ServicesImage:
        """Return the content of this table in canonical order."""
        return ServicesImage(
            nodes=tuple(self.records.by_name[name].row() for name in sorted(self.records.by_name)),
            indexes=self._indexes.image(),
            index=self.index,
            nodes_index=self.nodes_index,
            services_index=self.services_index,
            extinction_index=self._indexes.extinction,
            node_extinction_index=self._node_extinction,
            status_indexes=tuple(self._status_indexes[status] for status in Status),
        )

    @classmethod
    def from_image(cls, image: ServicesImage) -> ServiceTable:
        """Return the table with this content."""
        table = cls(
            image.nodes_index,
            image.services_index,
            image.index,
            indexes=Indexes(image.extinction_index, dict(image.indexes)),
            node_extinction=image.node_extinction_index,
            status_indexes=dict(zip(Status, image.status_indexes, strict=True)),
        )
        for row in image.nodes:
            view = NodeView(
                row.node, row.health, row.create_index, row.modify_index, checks=row.checks
            )
            record = table.records.by_name[row.node.name] = NodeRecord(view, row.index)
            for instance in row.joined():
                record.instances[instance.service.id] = instance
                table._by_name.setdefault(instance.service.name, {})[instance.key] = instance
            record.index_checks()
        return table

    def _put_check(
        self, name: str, check: CheckState, owner: str, index: int, *, cas: int | None = None
    ) -> Reason | None:
        record = self.records.get(name)
        if record is None:
            return unknown_node(name)
        if owner != NODE and owner not in record.instances:
            return unknown_service(owner, name)
        if record.owners.get(check.id, owner) != owner:
            return check_taken(check.id, name, record.owners[check.id])
        old = record.state(check.id)
        if refused := conflict(cas, old, CHECK, check.id, name):
            return refused
        if old != check:
            self.records.set_check(record, owner, check.id, written(check, old, index), index)
        return None

    def _tags_of(self, name: str) -> tuple[str, ...]:
        if name not in self._tags:
            self._tags[name] = tags_of(self._by_name[name].values())
        return self._tags[name]

    def _index_by_name(self, name: str, change: Change) -> None:
        self._views.pop((name, False), None)
        self._views.pop((name, True), None)
        self._tags.pop(name, None)
        instances = self._by_name.setdefault(name, {})
        if change.kind is not ChangeKind.REMOVED:
            instances[change.instance.key] = change.instance
        else:
            del instances[change.instance.key]
        if instances:
            self._indexes.move(name, change.index)
        else:
            del self._by_name[name]
            self._indexes.end(name, change.index)


def has_meta(one: Node | Service, wanted: Mapping[str, str]) -> bool:
    """Return true if a node or a service has all of this metadata."""
    return wanted.items() <= one.meta.items()


def tags_of(instances: Iterable[Instance]) -> tuple[str, ...]:
    """Return the tags of these instances, sorted and without repetitions."""
    return tuple(sorted({tag for one in instances for tag in one.service.tags}))


def _checks_of(service: Service, old: Instance | None, index: int) -> tuple[CheckState, ...]:
    """Return the checks of a service that is registered in place of `old`.

    Registering a service removes no check, as in Consul: a client that changes its tags need not
    know its checks. `DeregisterCheck` removes them.
    """
    known = {} if old is None else {state.id: state for state in old.checks}
    checks = []
    for check_id, check in service.named_checks().items():
        new = CheckState.begin(check_id, check, service.name, index)
        state = known.pop(check_id, new)
        if (state.name, state.notes, state.kind) != (new.name, new.notes, new.kind):
            state = replaced(
                state, name=new.name, notes=new.notes, kind=new.kind, modify_index=index
            )
        checks.append(state)
    return (*checks, *(known[check_id] for check_id in sorted(known)))


def _compare(
    before: Instance | None, after: Instance | None, index: int
) -> list[tuple[str, Change]]:
    """Return the changes of an instance in one entry, with the names of the services."""
    if before is not None and after is not None and before.service.name == after.service.name:
        return [(after.service.name, Change(index, ChangeKind.UPDATED, after))]
    changes = []
    if before is not None:  # it was removed, or has another name from now on
        changes.append((before.service.name, Change(index, ChangeKind.REMOVED, before)))
    if after is not None:
        changes.append((after.service.name, Change(index, ChangeKind.ADDED, after)))
    return changes

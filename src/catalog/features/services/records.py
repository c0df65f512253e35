"""The records of nodes, and the few operations by which they change.

All changes of nodes, instances and checks use these operations. They keep the previous state for
`rollback`, and note which checks changed their status or were removed.
"""

from __future__ import annotations

from collections.abc import Iterable

from attrs import Factory, define

from catalog.features.services.checks import GOSSIP_CHECK, Status
from catalog.features.services.values import CheckState, Instance, NodeView
from catalog.store.snapshot import InstanceRow, NodeRow
from catalog.unchecked import replaced

NODE = ""
"""The owner of checks that belong to the node, and not to a service."""


@define
class NodeRecord:
    """A node with its instances and checks."""

    view: NodeView
    """The node without its instances."""
    index: int
    """Index of the last change to the node, its instances or its checks."""
    instances: dict[str, Instance] = Factory(dict)
    """The instances by service ID."""
    owners: dict[str, str] = Factory(dict)
    """The service of each check, or `NODE`, by check ID."""

    def joined(self) -> NodeView:
        """Return the node with its instances."""
        instances = tuple(self.instances[key] for key in sorted(self.instances))
        return replaced(self.view, instances=instances)

    def row(self) -> NodeRow:
        """Return the node as it is stored in a snapshot."""
        view = self.view
        rows = []
        for service_id in sorted(self.instances):
            one = self.instances[service_id]
            rows.append(InstanceRow(one.service, one.checks, one.create_index, one.modify_index))
        return NodeRow(
            node=view.node,
            health=view.health,
            checks=view.checks,
            create_index=view.create_index,
            modify_index=view.modify_index,
            index=self.index,
            instances=tuple(rows),
        )

    def state(self, check_id: str) -> CheckState | None:
        """Return a check of the node or of one of its services."""
        owner = self.owners.get(check_id)
        if owner is None:
            return None
        states = self.instances[owner].checks if owner else _node_checks(self.view)
        return next(state for state in states if state.id == check_id)

    def index_checks(self) -> None:
        """Rebuild `owners`."""
        self.owners = {state.id: NODE for state in _node_checks(self.view)}
        for service_id, instance in self.instances.items():
            self.owners.update(dict.fromkeys((state.id for state in instance.checks), service_id))


@define
class Records:
    """Nodes by name, and the changes of the current entry."""

    by_name: dict[str, NodeRecord] = Factory(dict)
    lost_checks: list[tuple[str, str]] = Factory(list)
    """Checks, by node and ID, that became critical or were removed since the last `clear`."""
    statuses: dict[Status, None] = Factory(dict)
    """The statuses of checks that the current entry changed, before and after it."""
    before: dict[tuple[str, str], Instance | None] = Factory(dict)
    """The previous state of the instances that the current entry changed."""
    nodes_before: dict[str, NodeRecord | None] = Factory(dict)
    """The same for nodes, without their instances."""

    def get(self, name: str) -> NodeRecord | None:
        """Return a node's record, or `None`."""
        return self.by_name.get(name)

    def set_check(
        self, record: NodeRecord, owner: str, id: str, state: CheckState | None, index: int
    ) -> None:
        """Add, replace or (with `None`) remove a check of a service or of the node."""
        if owner != NODE:
            old = record.instances[owner]
            checks = _replaced(old.checks, id, state)
            self.put(record, replaced(old, checks=checks, modify_index=index))
        elif id == GOSSIP_CHECK:
            self.set_node(replaced(record.view, health=state, modify_index=index))
        else:
            checks = tuple(sorted(_replaced(record.view.checks, id, state), key=lambda one: one.id))
            self.set_node(replaced(record.view, checks=checks, modify_index=index))

    def set_node(self, view: NodeView) -> None:
        """Add or redefine a node, also in its instances."""
        name, index = view.node.name, view.modify_index
        record = self.by_name.get(name)
        self._remember(name, record)
        if record is None:
            self.by_name[name] = NodeRecord(view, index)
            return
        old, record.view = record.view, view
        if old.node is not view.node:
            self._touch(_node_checks(view))
        self._compare_checks(record, _node_checks(old), _node_checks(view), NODE)
        for service_id in sorted(record.instances):
            instance = record.instances[service_id]
            self.put(
                record,
                replaced(
                    instance,
                    node=view.node,
                    node_health=view.health,
                    node_checks=view.checks,
                    modify_index=index,
                ),
            )

    def remove_node(self, record: NodeRecord) -> None:
        """Remove a node without instances."""
        name = record.view.node.name
        self._remember(name, record)
        self._compare_checks(record, _node_checks(record.view), (), NODE)
        del self.by_name[name]

    def put(self, record: NodeRecord, instance: Instance) -> None:
        """Add or replace an instance."""
        service_id = instance.service.id
        old = record.instances.get(service_id)
        self.before.setdefault(instance.key, old)
        checks = () if old is None else old.checks
        if old and (old.node is not instance.node or old.service != instance.service):
            self._touch(instance.checks)
        if checks is not instance.checks:
            self._compare_checks(record, checks, instance.checks, service_id)
        record.instances[service_id] = instance

    def remove(self, record: NodeRecord, service_id: str) -> None:
        """Remove an existing instance."""
        old = record.instances.pop(service_id)
        self.before.setdefault(old.key, old)
        self._compare_checks(record, old.checks, (), service_id)

    def rollback(self) -> None:
        """Undo the current entry."""
        for name, saved in self.nodes_before.items():
            if saved is None:
                self.by_name.pop(name, None)
            else:
                record = self.by_name.setdefault(name, saved)
                record.view, record.index = saved.view, saved.index
        for (name, service_id), instance in self.before.items():
            if name in self.by_name:
                instances = self.by_name[name].instances
                instances.pop(service_id, None)
                if instance is not None:
                    instances[service_id] = instance
        for name in (*self.nodes_before, *(key[0] for key in self.before)):
            if name in self.by_name:
                self.by_name[name].index_checks()
        self.clear()

    def clear(self) -> None:
        """Begin the next entry."""
        self.before.clear()
        self.nodes_before.clear()
        self.statuses = {}
        self.lost_checks.clear()

    def _touch(self, states: Iterable[CheckState]) -> None:
        """Note that the service or node of these checks was redefined."""
        self.statuses.update(dict.fromkeys(state.status for state in states))

    def _remember(self, name: str, record: NodeRecord | None) -> None:
        if name not in self.nodes_before:
            saved = None if record is None else NodeRecord(record.view, record.index)
            self.nodes_before[name] = saved

    def _compare_checks(
        self,
        record: NodeRecord,
        before: tuple[CheckState, ...],
        after: tuple[CheckState, ...],
        owner: str,
    ) -> None:
        """Update `owners`, `statuses` and `lost_checks`."""
        node = record.view.node.name
        gone = {state.id: state for state in before}
        for state in after:
            old = gone.pop(state.id, None)
            if old is state:
                continue
            self.statuses[state.status] = None
            if old is None:
                record.owners[state.id] = owner
            else:
                self.statuses[old.status] = None
            if state.status is Status.CRITICAL and (old is None or old.status is not state.status):
                self.lost_checks.append((node, state.id))
        for check_id, state in gone.items():
            del record.owners[check_id]
            self.statuses[state.status] = None
            self.lost_checks.append((node, check_id))


def _node_checks(view: NodeView) -> tuple[CheckState, ...]:
    return view.checks if view.health is None else (view.health, *view.checks)


def _replaced(
    states: Iterable[CheckState], id: str, new: CheckState | None
) -> tuple[CheckState, ...]:
    """Return the states with one added, replaced or removed; the others keep their order."""
    by_id = {state.id: state for state in states} | {id: new}
    return tuple(filter(None, by_id.values()))

"""The rows of nodes and instances: how they are found, written and joined.

Four rules are the same as in Consul:

* A change sets the index of the changed value, and of all instances that include it.
* A write without an effect changes no index, so that it can be retried without waking readers.
* Each service with instances has its own index, so that readers wake for their service only.
* Names and IDs are case-insensitive. The exact spelling is preferred, because agents may have names
  and IDs that differ in case alone.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from functools import cached_property
from typing import Final, NamedTuple, TypeAlias, TypeVar

from attrs import Factory, define, frozen

import quorum
from catalog._registry.calls import announce, now, written
from catalog._registry.indexes import index_of, note_change, note_end
from catalog._registry.services.checks import GOSSIP_CHECK, Status
from catalog._registry.services.values import CheckState, Instance, Node, NodeView, Service, View
from quorum.batteries import Table

Indexed = TypeVar("Indexed", Node, Service, CheckState)

NODES: Final = "nodes"
"""The topic of all nodes and their own checks."""
DEFINITIONS: Final = "service definitions"
"""The topic of the registrations of all services, without the results of their checks."""
STATUSES: Final = {status: f"checks/{status.value}" for status in Status}
"""The topics of the checks that have, get or lose a status."""

States: TypeAlias = Mapping[str, CheckState]
"""Checks by their IDs."""


def service_topic(name: str) -> str:
    """Return the topic of a service's instances, with their nodes and checks."""
    return f"service/{name.lower()}"


def node_topic(name: str) -> str:
    """Return the topic of a node, with its instances and checks."""
    return f"node/{name.lower()}"


@frozen
class NodeRow:
    """A node with its own checks."""

    node: Node
    health: CheckState | None
    """The node's gossip health, or `None` if it has no agent."""
    checks: tuple[CheckState, ...]
    modify_index: int

    @property
    def has_agent(self) -> bool:
        """False for an external node."""
        return self.health is not None

    @property
    def states(self) -> States:
        """All of the node's checks, including gossip health."""
        return {state.id: state for state in (self.health, *self.checks) if state is not None}

    @property
    def lower_name(self) -> str:
        """The index key for case-insensitive lookup by name."""
        return self.node.name.lower()

    @property
    def lower_id(self) -> str:
        """The index key for lookup by ID, which finds a renamed node."""
        return self.node.id.lower()

    def view(self, rows: Iterable[InstanceRow] = ()) -> NodeView:
        """Return a view of the node with the given instances."""
        return NodeView(
            node=self.node,
            health=self.health,
            create_index=self.node.create_index,
            modify_index=self.modify_index,
            instances=tuple(map(self.join, rows)),
            checks=self.checks,
        )

    def join(self, row: InstanceRow) -> Instance:
        """Combine this node with the row of one of its services into an `Instance`."""
        create_index = row.service.create_index
        modify_index = max(row.modify_index, self.modify_index)
        return Instance(
            self.node, row.service, self.health, row.checks, create_index, modify_index, self.checks
        )


@frozen
class InstanceRow:
    """A service and its checks. It refers to its node by name, to keep snapshots small."""

    node: str
    service: Service
    checks: tuple[CheckState, ...]
    modify_index: int

    @property
    def states(self) -> States:
        """The service's checks, by ID."""
        return {state.id: state for state in self.checks}

    @property
    def lower_name(self) -> str:
        """The index key for case-insensitive lookup by service name."""
        return self.service.name.lower()

    @property
    def lower_key(self) -> set[tuple[str, str]]:
        """Index keys for case-insensitive ID lookup. Empty for lower-case IDs, to save memory."""
        lower = self.service.id.lower()
        return set() if lower == self.service.id else {(self.node, lower)}

    @property
    def check_keys(self) -> set[tuple[str, str]]:
        """Index keys for case-insensitive lookup by check ID."""
        return {(self.node, state.id.lower()) for state in self.checks}

    @property
    def statuses(self) -> set[Status]:
        """Index keys for lookup by check status."""
        return {state.status for state in self.checks}

    @property
    def listing(self) -> tuple[str, tuple[str, ...]]:
        """The name and the tags, which most instances of a service have in common."""
        return self.service.name, self.service.tags


Owner: TypeAlias = NodeRow | InstanceRow
"""The row that has a check."""


class OwnedCheck(NamedTuple):
    """A check, and the row that has it."""

    owner: Owner
    state: CheckState

    @property
    def service(self) -> Service | None:
        """The check's service, or `None` for a node check."""
        return self.owner.service if isinstance(self.owner, InstanceRow) else None


@define(slots=False)
class ServiceTables:
    """The tables of `Services`. Only the methods of this class write to them."""

    node_rows: Table[str, NodeRow] = Factory(Table)
    instance_rows: Table[tuple[str, str], InstanceRow] = Factory(Table)
    """The instances, keyed by `(node name, service ID)`."""

    def _find_node(self, name: str) -> NodeRow | None:
        """Return a node. Fall back to one whose name differs only in case."""
        if (row := self.node_rows.get(name)) is not None:
            return row
        case_variants = self.node_rows.where("lower_name", name.lower())
        stored_name = _preferred_spelling(name, case_variants)
        return case_variants.get(stored_name)

    def _find_instance(self, node_row: NodeRow, id: str, *, exact: bool) -> InstanceRow | None:
        """Return an instance. Unless `exact`, fall back to one whose ID differs only in case."""
        row = self.instance_rows.get((node_row.node.name, id))
        if row is not None or exact:
            return row
        # The index `lower_key` omits IDs that are in lower case already, so look in both places.
        lower_key = (node_row.node.name, id.lower())
        mixed_case_rows = self.instance_rows.where("lower_key", lower_key).values()
        lower_case_row = self.instance_rows.get(lower_key)
        if lower_case_row is not None:
            return lower_case_row
        return next(iter(mixed_case_rows), None)

    def _find_check(self, node_row: NodeRow, id: str, *, exact: bool) -> OwnedCheck | None:
        """Return a check of a node or of one of its services.

        Unless `exact`, fall back to a check whose ID differs only in case.
        """
        lower_id = id.lower()
        instances = self.instance_rows.where("check_keys", (node_row.node.name, lower_id)).values()
        owners: tuple[Owner, ...] = (node_row, *instances)
        case_variants = {
            state.id: OwnedCheck(owner, state)
            for owner in owners
            for state in owner.states.values()
            if state.id.lower() == lower_id
        }
        stored_id = id if exact else _preferred_spelling(id, case_variants)
        return case_variants.get(stored_id)

    def _rows_on(self, node: str) -> Collection[InstanceRow]:
        return self.instance_rows.where("node", node).values()

    @cached_property
    def _views(self) -> dict[str, View]:
        """A cache of the last `_view` of each service, by lower-case name. It is not replicated."""
        return {}

    def _view(self, name: str) -> View:
        """Return the instances of a service. Unchanged instances come from the cache."""
        lower_name = name.lower()
        index = index_of(service_topic(name))
        if quorum.current_call().is_command:  # bypass the cache: its writes may be rolled back
            return View(index, name, self._instances_of(lower_name, cached=()))
        view = self._views.get(lower_name)
        if view is None or view.index != index:
            cached_instances = () if view is None else view.instances
            view = View(index, name, self._instances_of(lower_name, cached_instances))
            if view.instances:
                self._views[lower_name] = view
        if view.name != name:  # it was cached for a reader that spells the name differently
            return View(index, name, view.instances)
        return view

    def _instances_of(self, lower_name: str, cached: Iterable[Instance]) -> tuple[Instance, ...]:
        """Join a service's rows with their nodes, reusing the cached instances that are current."""
        cached_by_key = {instance.key: instance for instance in cached}
        instances = []
        for key, row in self.instance_rows.where("lower_name", lower_name).items():
            node_row = self.node_rows[row.node]
            modify_index = max(row.modify_index, node_row.modify_index)
            instance = cached_by_key.get(key)
            if instance is None or instance.modify_index != modify_index:
                instance = node_row.join(row)
            instances.append(instance)
        return tuple(instances)

    def _put_node(self, old: NodeRow | None, node: Node, states: States) -> None:
        """Store a node, and replace its own checks with `states`. Do nothing if nothing differs."""
        before = {} if old is None else old.states
        after = _with_indexes(states, before)
        old_node = None if old is None else old.node
        node = _with_index(node, old_node)
        is_redefined = node is not old_node
        if not is_redefined and after == before:
            return
        health = after.get(GOSSIP_CHECK)
        checks = tuple(after[check_id] for check_id in sorted(after) if check_id != GOSSIP_CHECK)
        new = NodeRow(node, health, checks, now().index)
        self.node_rows.put(node.name, new)
        announce("node_changed", old, new)
        topics = self._topics_affected_by(node, is_redefined=is_redefined)
        note_change(*sorted(topics))
        _record_check_changes(node.name, before, after, is_redefined=is_redefined)

    def _topics_affected_by(self, node: Node, *, is_redefined: bool) -> set[str]:
        """Return the topics that change with a node's row, including the topics of its services.

        `is_redefined` means that the node itself has changed, and not just its checks.
        """
        topics = {NODES, node_topic(node.name)}
        for row in self._rows_on(node.name):
            topics.add(service_topic(row.service.name))
            if is_redefined:  # a listed check includes its node
                topics.update(STATUSES[state.status] for state in row.checks)
        return topics

    def _put_instance(
        self, old: InstanceRow | None, node: str, service: Service, states: States
    ) -> None:
        """Store a service, and replace its checks with `states`. Do nothing if nothing differs."""
        before = {} if old is None else old.states
        after = _with_indexes(states, before)
        old_service = None if old is None else old.service
        service = _with_index(service, old_service)
        is_redefined = service is not old_service
        if not is_redefined and after == before:
            return
        new = InstanceRow(node, service, _ordered_checks(service, after), now().index)
        self.instance_rows.put((node, service.id), new)
        announce("instance_changed", old, new)
        topics = [service_topic(service.name), node_topic(node)]
        if is_redefined:
            topics.append(DEFINITIONS)
        note_change(*topics)
        if old is not None and old.service.name != service.name:  # it has left its former service
            self._record_instance_removal(old)
        _record_check_changes(node, before, after, is_redefined=is_redefined)

    def _put_checks(self, owner: Owner, states: States) -> None:
        """Replace all checks of a node or an instance with `states`."""
        if isinstance(owner, NodeRow):
            self._put_node(owner, owner.node, states)
        else:
            self._put_instance(owner, owner.node, owner.service, states)

    def _remove_check(self, owner: Owner, state: CheckState) -> None:
        states = dict(owner.states)
        del states[state.id]
        self._put_checks(owner, states)

    def _remove_instance(self, row: InstanceRow) -> None:
        self.instance_rows.pop((row.node, row.service.id))
        announce("instance_changed", row, None)
        note_change(node_topic(row.node), DEFINITIONS)
        self._record_instance_removal(row)
        _record_check_changes(row.node, before=row.states, after={})

    def _remove_node(self, row: NodeRow) -> None:
        """Remove a node with its instances and checks, and let the other parts react."""
        name = row.node.name
        for instance in self._rows_on(name):
            self._remove_instance(instance)
        self.node_rows.pop(name)
        announce("node_changed", row, None)
        note_change(NODES, node_topic(name))
        if self._find_node(name) is None:  # nodes whose names differ only in case share a topic
            note_end(node_topic(name))
        _record_check_changes(name, before=row.states, after={})
        announce("node_removed", name)

    def _record_instance_removal(self, row: InstanceRow) -> None:
        """Note that a service has lost an instance, which may have been its last one."""
        has_instances = bool(self.instance_rows.where("lower_name", row.lower_name, limit=1))
        if has_instances:
            note_change(service_topic(row.lower_name))
        else:
            note_end(service_topic(row.lower_name))
            self._views.pop(row.lower_name, None)


def _preferred_spelling(requested_name: str, case_variants: Collection[str]) -> str:
    """Choose among the stored spellings of a name: the exact one, lower case, or else the first.

    If there are none, return the requested name.
    """
    for spelling in (requested_name, requested_name.lower()):
        if spelling in case_variants:
            return spelling
    return min(case_variants, default=requested_name)


def _ordered_checks(service: Service, states: States) -> tuple[CheckState, ...]:
    """Return the checks that a service defines, in its order, and then the others sorted by ID."""
    ordered_ids = dict.fromkeys([*service.named_checks(), *sorted(states)])  # without duplicates
    return tuple([states[check_id] for check_id in ordered_ids if check_id in states])


def _with_index(new: Indexed, old: Indexed | None) -> Indexed:
    """Return the value to store: `old` if nothing has changed, or else `new` with its indexes."""
    if old is not None and old == new:  # the comparison ignores the indexes
        return old
    return written(new, old)


def _with_indexes(states: States, before: States) -> States:
    """Return the checks to store, with their strings truncated and their indexes set.

    An unchanged check is the same object as in `before`, so callers can compare by identity.
    """
    return {
        check_id: _with_index(state.clipped(), before.get(check_id))
        for check_id, state in states.items()
    }


def _record_check_changes(
    node: str, before: States, after: States, *, is_redefined: bool = False
) -> None:
    """Advance the indexes of the affected statuses, and announce removed or critical checks.

    `is_redefined` means that the checks' node or service has changed. That affects the statuses of
    unchanged checks too, because a listed check includes its node and its service.
    """
    for check_id in {**before, **after}:
        old = before.get(check_id)
        new = after.get(check_id)
        is_changed = old is not new
        if is_changed or is_redefined:
            topics = [STATUSES[state.status] for state in (old, new) if state is not None]
            note_change(*topics)
        was_updated_or_removed = old is not None and is_changed
        is_gone_or_critical = new is None or new.status is Status.CRITICAL
        if was_updated_or_removed and is_gone_or_critical:
            announce("check_lost", node, check_id)

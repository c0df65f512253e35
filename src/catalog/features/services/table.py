"""The table of nodes with their services and checks.

Instances are stored as they are read: node, service and checks in one immutable value. So a lookup
returns what is there, and a write rebuilds the few instances that it concerns. Triggers see two
kinds of rows: a `NodeView` without instances, and an `Instance`.

Four rules are the same as in Consul:

* A change sets the index of the changed value, and of all instances that include it.
* A write without an effect changes no index, so that it can be repeated without waking readers.
* Each service with instances has its own index, so that readers wake for their service only.
* Names and IDs are found in any case. The values of `BY_SERVICE` and `BY_NODE` are in lower case.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, Self

from catalog.features.services.checks import GOSSIP_CHECK, Status
from catalog.features.services.records import (
    NODE,
    NodeRecord,
    NodeRow,
    ServicesHead,
    own_checks,
    with_check,
)
from catalog.features.services.spellings import Spellings
from catalog.features.services.values import (
    CheckState,
    Instance,
    Node,
    NodeCheck,
    NodeView,
    Service,
    View,
)
from catalog.rpc.needs import READ, Need
from catalog.rpc.unchecked import evolve_unchecked
from catalog.store.changes import ChangeKind, ChangeLog, RowChange
from catalog.store.content import BaseTable, Content, Edit, Indexes, net_changes, rebased
from catalog.store.topics import ALL, Group, Topic

if TYPE_CHECKING:
    from catalog.store.content import Store

ROWS_PER_PART: Final = 1000
"""A part of a snapshot ends with the node that brings it to so many nodes and instances."""
BY_SERVICE: Final = "service"
"""The index of instances by the name of their service."""
BY_NODE: Final = "node"
"""The index of nodes by name; it changes with their instances and checks as well."""
BY_STATUS: Final = "status"
"""The index of checks by the status that they had or got; the empty value stands for any."""
NODES: Final[Group] = ("nodes", "")
"""Changes with any node or its own checks."""
DEFINITIONS: Final[Group] = ("definitions", "")
"""Changes when a service is registered, deregistered or redefined."""
ANY_STATUS: Final[Group] = (BY_STATUS, "")
STATUSES: Final = {status: (BY_STATUS, status.value) for status in Status}
SUMMARIES: Final = (NODES, DEFINITIONS, ANY_STATUS, *STATUSES.values())


class ServiceTable(Content[Instance]):
    """Nodes with their services and checks, and the instances of each service."""

    head_type = ServicesHead
    part_type = tuple[NodeRow, ...]

    def __init__(self, db: Store, table: BaseTable[Instance, Any]) -> None:
        super().__init__(db, table)
        self.records: dict[str, NodeRecord] = {}
        """The nodes by name. Only the methods of this class change them."""
        self.node_names = Spellings(self.records)
        self._names_by_id: dict[str, set[str]] = {}
        """The names of the nodes by their ID in lower case."""
        self._by_name: dict[str, dict[tuple[str, str], Instance]] = {}
        """The instances by the name of their service in lower case."""
        self._service_indexes: Indexes[str] = Indexes()
        self._node_indexes: Indexes[str] = Indexes()
        self._summary_indexes = dict.fromkeys(SUMMARIES, 0)
        self._changes: ChangeLog[Instance] = ChangeLog()
        self._views: dict[tuple[str, bool], View] = {}
        """Results of `view`, until the service changes."""
        self._tags: dict[str, dict[str, tuple[str, ...]]] = {}
        """The tags of each service by the spellings of its name, until it changes."""

    # Reads.

    def view(self, name: str, *, healthy: bool = False) -> View:
        """Return the instances of a service: the same object until it changes."""
        lower = name.lower()
        self.depend(BY_SERVICE, lower)
        view = self._views.get((lower, healthy))
        if view is None:
            instances = self._by_name.get(lower, {})
            ordered = tuple(instances[key] for key in sorted(instances))
            view = View(self._service_indexes.of(lower), name, ordered).select(healthy=healthy)
            if instances:  # unknown names must not fill the memory
                self._views[lower, healthy] = view
        return view if view.name == name else View(view.index, name, view.instances)

    def names(self) -> list[str]:
        """Return the names of all services, sorted; of several spellings, the first."""
        self.depend(*DEFINITIONS)
        return sorted(min(self._tags_of(name)) for name in self._by_name)

    def tags(self, node_meta: Mapping[str, str]) -> dict[str, tuple[str, ...]]:
        """Return each spelling of the services on nodes with this metadata, sorted, with tags."""
        self.depend(*DEFINITIONS)
        if not node_meta:
            return dict(
                sorted(one for name in self._by_name for one in self._tags_of(name).items())
            )
        self.depend(*NODES)
        instances = (one for named in self._by_name.values() for one in named.values())
        return tags_of(one for one in instances if has_meta(one.node, node_meta))

    def find(self, node: str) -> NodeRecord | None:
        """Return the record of a node, for commands."""
        return self.records.get(node) or self.records.get(self.node_names.of(node))

    def with_id(self, node_id: str) -> list[NodeRecord]:
        """Return the records of the nodes with an ID in any case, sorted by name, for commands."""
        return [self.records[name] for name in sorted(self._names_by_id.get(node_id.lower(), ()))]

    def nodes(self, *, instances: bool = True) -> tuple[NodeView, ...]:
        """Return all nodes, sorted by name, with or without their instances."""
        self.depend(*(ALL if instances else NODES))
        records = (self.records[name] for name in sorted(self.records))
        return tuple(record.joined() if instances else record.view for record in records)

    def node(self, name: str) -> NodeView | None:
        """Return a node with its instances."""
        record = self._read(name)
        return None if record is None else record.joined()

    def bare_node(self, name: str) -> NodeView | None:
        """Return a node without its instances."""
        record = self._read(name)
        return None if record is None else record.view

    def instance(self, node: str, service_id: str) -> Instance | None:
        """Return one instance."""
        record = self._read(node)
        return None if record is None else record.instances.get(record.service_ids.of(service_id))

    def check(self, node: str, check_id: str) -> NodeCheck | None:
        """Return one check."""
        record = self._read(node)
        return None if record is None else record.check(record.check_ids.of(check_id))

    def checks(self, status: Status | None) -> list[NodeCheck]:
        """Return all checks with a status, sorted by node and ID; `None`: any status."""
        self.depend(BY_STATUS, status.value if status else "")
        found = (
            record.check(check_id)
            for _, record in sorted(self.records.items())
            for check_id in sorted(record.owners)
            if (state := record.state(check_id)) and status in (None, state.status)
        )
        return list(filter(None, found))

    def _read(self, node: str) -> NodeRecord | None:
        self.depend(BY_NODE, node.lower())
        return self.find(node)

    def _tags_of(self, name: str) -> dict[str, tuple[str, ...]]:
        if name not in self._tags:
            self._tags[name] = tags_of(self._by_name[name].values())
        return self._tags[name]

    # Writes. The commands have checked that nodes exist, and that the IDs of checks are free.

    def put_node(self, view: NodeView) -> None:
        """Add or redefine a node, also in its instances."""
        name = view.node.name
        record = self.records.get(name)
        self._change(name, record and record.view, view)
        for _, instance in sorted(record.instances.items()) if record else ():
            updated = evolve_unchecked(
                instance,
                node=view.node,
                node_health=view.health,
                node_checks=view.checks,
                modify_index=view.modify_index,
            )
            self._change(instance.key, instance, updated)

    def remove_node(self, record: NodeRecord) -> None:
        """Remove a node with its instances."""
        for _, instance in sorted(record.instances.items()):
            self.remove(instance)
        self._change(record.view.node.name, record.view, None)

    def put(self, old: Instance | None, new: Instance) -> None:
        """Add an instance, or replace the one with its node and ID."""
        self._change(new.key, old, new)

    def remove(self, instance: Instance) -> None:
        """Remove an instance."""
        self._change(instance.key, instance, None)

    def set_check(self, record: NodeRecord, owner: str, id: str, state: CheckState | None) -> None:
        """Add, replace or (with `None`) remove a check of a service, or of `NODE`."""
        index = self.db.applied
        if owner != NODE:
            old = record.instances[owner]
            checks = with_check(old.checks, id, state)
            self.put(old, evolve_unchecked(old, checks=checks, modify_index=index))
        elif id == GOSSIP_CHECK:
            self.put_node(evolve_unchecked(record.view, health=state, modify_index=index))
        else:
            states = sorted(with_check(record.view.checks, id, state), key=lambda one: one.id)
            self.put_node(evolve_unchecked(record.view, checks=tuple(states), modify_index=index))

    def _change(self, key: str | tuple[str, str], old: Any, new: Any) -> None:
        self.record(key, old, new)
        self._replace(key, old, new)

    def _replace(self, key: str | tuple[str, str], old: Any, new: Any) -> None:
        if not isinstance(key, str):
            self._replace_instance(key, old, new)
            return
        if old is not None and (node_id := old.node.id.lower()):
            self._names_by_id[node_id].remove(key)
            if not self._names_by_id[node_id]:
                del self._names_by_id[node_id]
        if new is not None and new.node.id:
            self._names_by_id.setdefault(new.node.id.lower(), set()).add(key)
        if new is None:
            del self.records[key]
            self.node_names.remove(key)
        else:
            record = self.records.setdefault(key, NodeRecord(new))
            self.node_names.add(key)
            record.view = new
            record.replace_checks(NODE, own_checks(old), own_checks(new))

    def _replace_instance(
        self, key: tuple[str, str], old: Instance | None, new: Instance | None
    ) -> None:
        record, service_id = self.records[key[0]], key[1]
        record.replace_checks(service_id, own_checks(old), own_checks(new))
        if old is not None:
            name = old.service.name.lower()
            record.service_ids.remove(service_id)
            del record.instances[service_id], self._by_name[name][key]
            if not self._by_name[name]:
                del self._by_name[name]
            self._forget_results(name)
        if new is not None:
            name = new.service.name.lower()
            record.service_ids.add(service_id)
            record.instances[service_id] = self._by_name.setdefault(name, {})[key] = new
            self._forget_results(name)

    def _forget_results(self, name: str) -> None:
        self._views.pop((name, False), None)
        self._views.pop((name, True), None)
        self._tags.pop(name, None)

    # The methods of `Content`.

    def undo(self, key: str | tuple[str, str], old: Any, new: Any) -> None:
        """See `Content.undo`."""
        self._replace(key, new, old)

    def commit(self, edits: Sequence[Edit]) -> Iterable[Group]:
        """Combine all changes of one instance into one, and update the indexes."""
        index = self.db.applied
        groups: dict[Group, None] = {}
        for key, (old, new) in net_changes(edits).items():
            if isinstance(key, str):
                groups[NODES] = groups[BY_NODE, key.lower()] = None
                continue
            groups[BY_NODE, key[0].lower()] = None
            if (old and old.service) is not (new and new.service):
                groups[DEFINITIONS] = None
            for change in _changes_of(old, new, index):
                name = change.row.service.name.lower()
                self._changes.record(name, change)
                groups[BY_SERVICE, name] = None
        for _, old, new in edits:
            for status in _touched_statuses(old, new):
                groups[ANY_STATUS] = groups[STATUSES[status]] = None
        for kind, name in groups:
            if kind == BY_SERVICE:
                self._service_indexes.changed(name, index, exists=name in self._by_name)
                self._forget_results(name)  # a command may have read it, with the earlier index
            elif kind == BY_NODE:
                self._node_indexes.changed(name, index, exists=self.find(name) is not None)
            else:
                self._summary_indexes[kind, name] = index
        return groups

    def index_of(self, index: str = "", value: str = "") -> int:
        """See `Content.index_of`."""
        if index == BY_SERVICE:
            return self._service_indexes.of(value.lower())
        if index == BY_NODE:
            return self._node_indexes.of(value.lower())
        return self._summary_indexes.get((index, value), self.index)

    def where(self, index: str, value: str) -> tuple[Instance, ...]:
        """Return all instances, or those of a service or a node."""
        if index == BY_SERVICE:
            return self.view(value).instances
        if index == BY_NODE:
            return view.instances if (view := self.node(value)) else ()
        if (index, value) == ALL:
            return tuple(one for view in self.nodes() for one in view.instances)
        raise self.unknown_index(index, value)

    def changes(self, index: str, value: str, after: int) -> tuple[RowChange[Instance], ...] | None:
        """See `Content.changes`; only the changes by service are remembered."""
        if after >= self.index_of(index, value):
            return ()  # without changes, the length of the log does not matter
        return self._changes.since(value.lower(), after) if index == BY_SERVICE else None

    def snapshot(self) -> tuple[ServicesHead, Iterable[tuple[NodeRow, ...]]]:
        """See `Content.snapshot`."""
        head, rows = self._rows()
        return head, _in_parts(rows)

    def compared(self) -> tuple[ServicesHead, Iterable[tuple[NodeRow, ...]]]:
        """Return one node at a time, because no other thread runs while rows are encoded."""
        head, rows = self._rows()
        return head, zip(rows)

    def _rows(self) -> tuple[ServicesHead, Iterator[NodeRow]]:
        head = ServicesHead(
            tuple(sorted(self._service_indexes.by_name.items())),
            self._service_indexes.extinction,
            self._node_indexes.extinction,
            tuple(self._summary_indexes.items()),
        )
        nodes = [
            (record.joined(), self._node_indexes.of(name.lower()))
            for name, record in sorted(self.records.items())
        ]
        return head, (NodeRow.of(view, index) for view, index in nodes)

    def restore_head(self, head: ServicesHead) -> None:
        """See `Content.restore_head`."""
        self._service_indexes = Indexes(head.service_extinction, dict(head.service_indexes))
        self._node_indexes = Indexes(head.node_extinction)
        self._summary_indexes.update(head.summary_indexes)

    def restore_part(self, part: tuple[NodeRow, ...]) -> None:
        """See `Content.restore_part`."""
        for row in part:
            self._replace(row.view.node.name, None, row.view)
            name, indexes = row.view.node.name.lower(), self._node_indexes.by_name
            indexes[name] = max(row.index, indexes.get(name, 0))
            for instance in row.joined_instances():
                self._replace_instance(instance.key, None, instance)

    def restore_end(self, applied: int) -> None:
        """See `Content.restore_end`."""
        self._changes.floor = applied

    def rebase(self, _previous: Self, _shift_ms: int) -> Self:
        """See `Content.rebase`."""
        index = self._changes.floor = self.db.applied
        self._service_indexes.rebase(index)
        self._node_indexes.rebase(index)
        self._summary_indexes = dict.fromkeys(SUMMARIES, index)
        for record in self.records.values():
            record.view = rebased(record.view, index)
            for service_id, old in record.instances.items():
                new = record.instances[service_id] = rebased(old, index)
                self._by_name[new.service.name.lower()][new.key] = new
        return self


def _in_parts(rows: Iterable[NodeRow]) -> Iterator[tuple[NodeRow, ...]]:
    part, size = [], 0
    for row in rows:
        part.append(row)
        if (size := size + 1 + len(row.instances)) >= ROWS_PER_PART:
            yield tuple(part)
            part, size = [], 0
    if part:
        yield tuple(part)


def _watch_needs(index: str, value: str) -> tuple[Need, ...]:
    """Return the needs of a subscription, which gets all of its instances or none."""
    services = (
        Need("service", READ, value) if index == BY_SERVICE else Need("service", READ, below=True)
    )
    return services, Need("node", READ, below=True)


class _CaselessTable(BaseTable[Instance, ServiceTable]):
    def topic(self, index: str = "", value: str = "") -> Topic:
        """See `BaseTable.topic`."""
        return super().topic(index, value.lower())


SERVICE_TABLE: Final[BaseTable[Instance, ServiceTable]] = _CaselessTable(
    "services", Instance, "key", ServiceTable, watch_needs=_watch_needs
)
"""The table of service instances."""


def has_meta(one: Node | Service, wanted: Mapping[str, str]) -> bool:
    """Return true if a node or a service has all of this metadata."""
    return wanted.items() <= one.meta.items()


def tags_of(instances: Iterable[Instance]) -> dict[str, tuple[str, ...]]:
    """Return the services of these instances with their tags, sorted and without repetitions."""
    found: dict[str, set[str]] = {}
    for one in instances:
        found.setdefault(one.service.name, set()).update(one.service.tags)
    return {name: tuple(sorted(found[name])) for name in sorted(found)}


def _changes_of(
    old: Instance | None, new: Instance | None, index: int
) -> Iterator[RowChange[Instance]]:
    """Yield the changes of an instance in one entry; a new name moves it to another service."""
    if old is not None and new is not None and old.service.name.lower() == new.service.name.lower():
        yield RowChange(index, ChangeKind.UPDATED, new)
        return
    if old is not None:
        yield RowChange(index, ChangeKind.REMOVED, old)
    if new is not None:
        yield RowChange(index, ChangeKind.ADDED, new)


def _touched_statuses(old: Any, new: Any) -> list[Status]:
    """Return the statuses, before and after, of the checks whose `NodeCheck` a change concerns."""
    before, after = own_checks(old), own_checks(new)
    if old is None or new is None or _is_redefined(old, new):
        return [state.status for state in before + after]
    kept = set(map(id, before)).intersection(map(id, after))
    return [state.status for state in before + after if id(state) not in kept]


def _is_redefined(old: Any, new: Any) -> bool:
    """Return true if the node or the service of a row has changed, and not only a check."""
    return old.node is not new.node or (type(old) is Instance and old.service is not new.service)

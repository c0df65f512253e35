"""A node with its instances and checks: its record in memory, and its row in a snapshot."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from attrs import Factory, define, field, frozen

from catalog.features.services.spellings import Spellings
from catalog.features.services.values import CheckState, Instance, NodeCheck, NodeView, Service
from catalog.rpc.unchecked import evolve_unchecked
from catalog.store.topics import Group

NODE = ""
"""The owner of checks that belong to the node, and not to a service."""


@define
class NodeRecord:
    """A node with its instances and checks."""

    view: NodeView
    """The node without its instances."""
    instances: dict[str, Instance] = Factory(dict)
    """The instances by service ID."""
    owners: dict[str, str] = Factory(dict)
    """The service of each check, or `NODE`, by check ID."""
    service_ids: Spellings = field(init=False, eq=False)
    check_ids: Spellings = field(init=False, eq=False)

    def __attrs_post_init__(self) -> None:
        self.service_ids, self.check_ids = Spellings(self.instances), Spellings(self.owners)

    @property
    def is_external(self) -> bool:
        """True for a node without an agent. Only agents may have IDs that differ in case alone."""
        return self.view.health is None

    def service_to_change(self, service_id: str) -> str:
        """Return the ID of the service that a write concerns.

        Where IDs may differ in case alone, only the exact one counts. Otherwise a write that
        follows a removal would reach another service, for which its sender has no permission.
        """
        return self.service_ids.of(service_id) if self.is_external else service_id

    def check_to_change(self, check_id: str) -> str:
        """Return the ID of the check that a write concerns; see `service_to_change`."""
        return self.check_ids.of(check_id) if self.is_external else check_id

    def joined(self) -> NodeView:
        """Return the node with its instances."""
        instances = tuple(self.instances[key] for key in sorted(self.instances))
        return evolve_unchecked(self.view, instances=instances)

    def state(self, check_id: str) -> CheckState | None:
        """Return the state of a check of the node or of one of its services."""
        owner = self.owners.get(check_id)
        if owner is None:
            return None
        states = own_checks(self.instances[owner] if owner else self.view)
        return next(state for state in states if state.id == check_id)

    def check(self, check_id: str) -> NodeCheck | None:
        """Return a check with its node and service."""
        state = self.state(check_id)
        if state is None:
            return None
        owner = self.instances.get(self.owners[check_id])
        return NodeCheck(self.view.node, None if owner is None else owner.service, state)

    def replace_checks(
        self, owner: str, old: tuple[CheckState, ...], new: tuple[CheckState, ...]
    ) -> None:
        """Update `owners`."""
        if old is not new:
            for state in old:
                del self.owners[state.id]
                self.check_ids.remove(state.id)
            for state in new:
                self.owners[state.id] = owner
                self.check_ids.add(state.id)


def own_checks(row: NodeView | Instance | None) -> tuple[CheckState, ...]:
    """Return the checks of a node, or those of an instance without its node's."""
    if row is None:
        return ()
    if isinstance(row, Instance) or row.health is None:
        return row.checks
    return (row.health, *row.checks)


def with_check(
    states: Iterable[CheckState], id: str, new: CheckState | None
) -> tuple[CheckState, ...]:
    """Return the states with one added, replaced or removed; the others keep their order."""
    by_id = {state.id: state for state in states} | {id: new}
    return tuple(filter(None, by_id.values()))


@frozen
class InstanceRow:
    """An instance without the data of its node."""

    service: Service
    checks: tuple[CheckState, ...]
    create_index: int
    modify_index: int


@frozen
class NodeRow:
    """A node with its instances, sorted by service ID."""

    view: NodeView
    index: int
    """Index of the last change to the node, its instances or its checks."""
    instances: tuple[InstanceRow, ...]

    @classmethod
    def of(cls, view: NodeView, index: int) -> NodeRow:
        """Return the row of a node with its instances."""
        rows = (
            InstanceRow(one.service, one.checks, one.create_index, one.modify_index)
            for one in view.instances
        )
        return cls(evolve_unchecked(view, instances=()), index, tuple(rows))

    def joined_instances(self) -> Iterator[Instance]:
        """Yield the instances with the data of their node."""
        node, health, node_checks = self.view.node, self.view.health, self.view.checks
        for row in self.instances:
            indexes = row.create_index, row.modify_index
            yield Instance(node, row.service, health, row.checks, *indexes, node_checks)


@frozen
class ServicesHead:
    """The indexes of the table; see `Indexes`."""

    service_indexes: tuple[tuple[str, int], ...]
    service_extinction: int
    node_extinction: int
    summary_indexes: tuple[tuple[Group, int], ...]

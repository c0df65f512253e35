"""Sharing of equal values while a snapshot is read, which saves memory.

The old state serves reads until the new one is complete, so both are in memory together. Python
cannot return the old state's memory afterwards, because a few long-lived objects lie in each of its
arenas. So the new state must need little of its own: it uses the old state's values where they are
equal, and keeps only one copy of the tags, metadata and checks that many instances have.
"""

from __future__ import annotations

from collections.abc import Hashable, Mapping
from typing import Any, Final

from attrs import Factory, define

from catalog.features.services.records import InstanceRow, NodeRecord
from catalog.features.services.values import CheckState, Instance, NodeView, Service
from catalog.rpc.unchecked import evolve_unchecked

SHARED_MAX: Final = 65_536
"""The number of different values that are remembered."""


@define
class Sharing:
    """Replaces decoded values by equal ones that are in memory already."""

    _present: Mapping[str, NodeRecord]
    """The nodes of the old state."""
    _values: dict[Hashable, Any] = Factory(dict)

    def instance(self, view: NodeView, row: InstanceRow) -> Instance:
        """Return the instance for a row of a snapshot."""
        if len(self._values) >= SHARED_MAX:
            self._values.clear()
        service, checks = row.service, row.checks
        record = self._present.get(view.node.name)
        old = record.instances.get(service.id) if record else None
        return Instance(
            view.node,
            old.service if old and _equal((old.service,), (service,)) else self._service(service),
            view.health,
            old.checks if old and _equal(old.checks, checks) else tuple(map(self._check, checks)),
            self.value(row.create_index),
            self.value(row.modify_index),
            view.checks,
        )

    def value(self, value: Hashable) -> Any:
        """Return the first value that was equal to this one."""
        return self._values.setdefault(value, value)

    def _service(self, service: Service) -> Service:
        meta = self._values.setdefault(("meta", tuple(service.meta.items())), service.meta)
        shared = self._fields(service, "name", "address", "tags", "checks")
        return evolve_unchecked(service, meta=meta, **shared)

    def _check(self, state: CheckState) -> CheckState:
        return evolve_unchecked(state, **self._fields(state, "name", "kind", "output"))

    def _fields(self, row: Service | CheckState, *names: str) -> dict[str, Any]:
        names += ("create_index", "modify_index")
        return {name: self.value(getattr(row, name)) for name in names}


def _equal(old: tuple[Service | CheckState, ...], new: tuple[Service | CheckState, ...]) -> bool:
    """Compare values together with their indexes, which `==` ignores."""
    return old == new and all(
        one.create_index == other.create_index and one.modify_index == other.modify_index
        for one, other in zip(old, new, strict=True)
    )

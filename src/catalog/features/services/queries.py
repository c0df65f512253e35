"""The queries about services, nodes and checks."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from attrs import field, frozen
from attrs.validators import instance_of, optional

from catalog.features.services.checks import Status
from catalog.features.services.values import (
    NodeCheck,
    NodeView,
    View,
)
from catalog.limits import (
    check_name,
    check_optional_name,
    mapping_field,
    seconds,
)
from catalog.rpc.needs import FILTERED
from catalog.rpc.request import request
from catalog.store.query import Read


def _node_meta() -> Any:
    """Return a field that restricts the result to nodes that have all of this metadata."""
    return mapping_field(kw_only=True)


def _near() -> Any:
    """Return a field that names a node: the results nearest to it come first."""
    return field(default="", kw_only=True, validator=check_optional_name)


@request(needs=FILTERED)
@frozen
class Lookup(Read[View]):
    """Return the instances of a service."""

    name: str = field(validator=check_name)
    healthy: bool = True
    tag: str | None = None
    near: str = _near()
    node_meta: Mapping[str, str] = _node_meta()
    max_age: float | None = field(default=None, kw_only=True, converter=seconds)
    """The agent may answer from its cache if the cached instances are at most this old (seconds),
    or if no server answers. `None`: do not use the cache. The cache is also not used together with
    `near`, `node_meta` or `after`."""


@request(needs=FILTERED)
@frozen
class Services(Read[dict[str, tuple[str, ...]]]):
    """Return the names of all services with their tags."""

    node_meta: Mapping[str, str] = _node_meta()

    def permitted(self, tags: dict[str, tuple[str, ...]]) -> dict[str, tuple[str, ...]]:
        """Return the services that the caller may read."""
        if self.caller.reads_all("service"):
            return tags
        return {name: one for name, one in tags.items() if self.caller.may_read("service", name)}


@request(needs=FILTERED)
@frozen
class Nodes(Read[tuple[NodeView, ...]]):
    """Return all nodes."""

    instances: bool = field(default=True, kw_only=True)
    """Include the instances on each node. Without them, their changes end no wait."""
    near: str = _near()
    node_meta: Mapping[str, str] = _node_meta()


@request(needs=FILTERED)
@frozen
class GetNode(Read[NodeView | None]):
    """Return a node with its instances."""

    name: str = field(validator=check_name)


@request(needs=FILTERED)
@frozen
class Checks(Read[tuple[NodeCheck, ...]]):
    """Return all checks with a status, by node and check id."""

    status: Status | None = field(default=None, validator=optional(instance_of(Status)))
    """`None`: any status."""
    near: str = _near()
    node_meta: Mapping[str, str] = _node_meta()

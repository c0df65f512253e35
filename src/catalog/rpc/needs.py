"""Required permissions. Each request type declares its own in `catalog.requests`.

    @request(needs=need("key", READ, "key"))    # read access to the key that the field `key` names
    @request(needs=FILTERED)                    # the result has only what the caller may read
    @request(needs=OPEN)                        # anyone may send it

`catalog.features.acl.commands` has the permissions for the commands in `Write`.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final, Protocol

from attrs import frozen

from catalog.features.acl.rules import Access

if TYPE_CHECKING:
    from catalog.features.queries.values import PreparedQuery
    from catalog.features.services.values import Node

READ: Final = Access.READ
WRITE: Final = Access.WRITE


@frozen
class Need:
    """One permission."""

    resource: str
    """See `catalog.features.acl.rules.Rule`."""
    access: Access
    name: str = ""
    below: bool = False
    """True if the access must cover all names that begin with `name`."""
    instead: Need | None = None
    """Another permission that is enough as well."""

    def __str__(self) -> str:
        name = json.dumps(self.name, ensure_ascii=False)
        about = f" on the whole prefix {name}" if self.below else f" on {name}" if self.name else ""
        return f"'{self.resource}:{self.access.value}'{about}"


class Facts(Protocol):
    """Resolves the IDs in a request. Each method returns `None` for an unknown ID."""

    @property
    def node(self) -> str:
        """The name of the agent's own node."""

    def service(self, node: str, service_id: str) -> str | None:
        """Return the name of the service with this ID."""

    def check(self, node: str, check_id: str) -> str | None:
        """Return the name of the service that a check belongs to; empty: it is the node's."""

    def session(self, session_id: str) -> str | None:
        """Return the node of a session."""

    def query(self, query_id: str) -> PreparedQuery | None:
        """Return a prepared query."""

    def describe(self, node: str) -> Node | None:
        """Return a node of the catalog."""


@frozen
class Needs:
    """The permissions for one type of request."""

    find: Callable[[Any, Facts], Iterable[Need]]
    """Returns them for one request."""
    names: str = ""
    """The resource whose names the result lists as texts."""


def need(resource: str, access: Access, field: str = "", *, below: bool = False) -> Needs:
    """Return the need for one permission, about the name in a field of the request."""
    if not field:
        always = (Need(resource, access),)
        return Needs(lambda _request, _facts: always)
    name = attrgetter(field)
    return Needs(lambda request, _facts: (Need(resource, access, name(request), below),))


def on_agent(access: Access) -> Needs:
    """Return the need for access to the agent that executes the request."""
    return Needs(lambda _request, facts: (Need("agent", access, facts.node),))


def filtered(names: str) -> Needs:
    """Return `FILTERED` for a result that lists names of a resource as texts."""
    return Needs(_nothing, names)


def _nothing(_request: Any, _facts: Facts) -> Iterable[Need]:
    return ()


OPEN: Final = Needs(_nothing)
"""Anyone may send the request, even with an unknown token."""
FILTERED: Final = filtered("")
"""The token must exist; `catalog.features.acl.visible` removes what it may not read."""

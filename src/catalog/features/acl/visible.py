"""Results without the parts that the caller may not read.

Each type of value has its rule here, whatever request returns it. The types that are not listed
contain nothing that needs a permission beyond that of their request.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

from attrs import define

from catalog.cluster.requests import Member
from catalog.features.acl.credentials import public_check, public_service
from catalog.features.acl.resolver import Caller
from catalog.features.acl.values import ANONYMOUS, HIDDEN, ResolvedToken, Token
from catalog.features.coordinates.values import Coordinate
from catalog.features.events.requests import Event, EventList
from catalog.features.kv.queries import Keys
from catalog.features.kv.values import KeyValue
from catalog.features.local.requests import LocalCheck
from catalog.features.queries.values import PreparedQuery, QueryResult
from catalog.features.services.values import Instance, NodeCheck, NodeView, Service, View
from catalog.features.sessions.values import Session
from catalog.rpc.needs import READ, WRITE, Need
from catalog.rpc.request import Request
from catalog.store.query import Reply
from catalog.unchecked import replaced
from catalog.values.results import Applied


@define
class Filter:
    """Removes what a caller may not read from the result of one request."""

    caller: Caller
    node: str
    """The agent's own node."""
    request: Request[Any]
    report_only: bool = False
    """True to set `hidden` without removing values. Secrets are still removed."""
    hidden: Need | None = None
    """The first permission that was missing."""

    def apply(self, value: Any) -> Any:
        """Return a result as the caller may see it; `None` takes the place of a hidden value."""
        kind = type(value)
        if kind is Reply:
            return self._reply(value)
        if kind is tuple:
            return self._tuple(value)
        if kind is dict:
            return {
                name: one
                for name, one in value.items()
                if self._shows(self.request.NEEDS.names, name)
            }
        rule = RULES.get(kind)
        return value if rule is None else rule(self, value)

    def _reply(self, reply: Reply[Any]) -> Reply[Any]:
        value = self.apply(reply.value)
        if isinstance(self.request, Keys):
            value = self.request.rolled_up(value)
        if value is reply.value:
            return reply
        # Anonymous callers must not learn that there is more.
        reported = not self.report_only and self.caller.token.accessor != ANONYMOUS.accessor
        return replaced(reply, value=value, filtered=reported and self.hidden is not None)

    def _tuple(self, values: tuple[Any, ...]) -> tuple[Any, ...]:
        if self.caller.permissions.reads_all_instances and values and type(values[0]) in ON_NODES:
            return values
        if self.request.NEEDS.names:
            return tuple(name for name in values if self._shows(self.request.NEEDS.names, name))
        found = (self.apply(one) for one in values if self._lists(one))
        return tuple(one for one in found if one is not None)

    def _lists(self, value: object) -> bool:
        """Hide queries without a name from lists: knowing their ID is a permission."""
        nameless = type(value) is PreparedQuery and not value.name and not value.is_template
        return not nameless or self._shows("acl", "")

    def _shows(self, resource: str, name: str) -> bool:
        shown = self.caller.permissions.allows(resource, READ, name)
        if not shown and self.hidden is None:
            self.hidden = Need(resource, READ, name)
        return shown or self.report_only

    def _view(self, view: View) -> View:
        instances = self._tuple(view.instances)
        return view if instances is view.instances else replaced(view, instances=instances)

    def _instance(self, one: Instance) -> Instance | None:
        shown = self._shows("node", one.node.name) and self._shows("service", one.service.name)
        return one if shown else None

    def _node(self, view: NodeView) -> NodeView | None:
        if not self._shows("node", view.node.name):
            return None
        return replaced(view, instances=self._tuple(view.instances)) if view.instances else view

    def _node_check(self, one: NodeCheck) -> NodeCheck | None:
        service = one.service
        shown = self._shows("node", one.node.name) and (
            service is None or self._shows("service", service.name)
        )
        return one if shown else None

    def _local_check(self, one: LocalCheck) -> LocalCheck | None:
        resource, name = ("node", self.node)
        if one.service is not None:
            resource, name = "service", one.service.name
        if not self._shows_credentials(resource, name):
            definition = one.definition and public_check(one.definition)
            one = LocalCheck(one.state, definition, one.service and public_service(one.service))
        return one if self._shows(resource, name) else None

    def _service(self, one: Service) -> Service | None:
        if not self._shows("service", one.name):
            return None
        return one if self._shows_credentials("service", one.name) else public_service(one)

    def _shows_credentials(self, resource: str, name: str) -> bool:
        """Return true for those who may change a check: they read it, and register it again."""
        return self.report_only or self.caller.permissions.allows(resource, WRITE, name)

    def _query(self, query: PreparedQuery) -> PreparedQuery | None:
        if (query.name or query.is_template) and not self._shows("query", query.name):
            return None
        if query.token and not self.caller.permissions.allows("acl", WRITE):
            return replaced(query, token=HIDDEN)
        return query

    def _query_result(self, result: QueryResult) -> QueryResult:
        """Always hide the query's token: the permissions here are its own, not the sender's."""
        query = replaced(result.query, token=HIDDEN if result.query.token else "")
        return replaced(result, query=query, instances=self._tuple(result.instances))

    def _token(self, token: Token) -> Token:
        shown = token.secret == self.caller.token.secret or self.caller.permissions.allows(
            "acl", WRITE
        )
        return token if shown else replaced(token, secret=HIDDEN)

    def _resolved(self, resolved: ResolvedToken) -> ResolvedToken:
        return replaced(resolved, token=self._token(resolved.token))

    def _applied(self, applied: Applied) -> Applied:
        if not applied.values and not applied.parts:
            return applied
        return replaced(
            applied,
            values=self._tuple(applied.values),
            parts=tuple(map(self._applied, applied.parts)),
        )


def _named(resource: str, name: str) -> Callable[[Filter, Any], Any]:
    """Return the rule for a value that is about one name, which is in a field."""

    def rule(one: Filter, value: Any) -> Any:
        return value if one._shows(resource, getattr(value, name)) else None  # noqa: SLF001

    return rule


RULES: Final[Mapping[type, Callable[[Filter, Any], Any]]] = {
    KeyValue: _named("key", "key"),
    Session: _named("session", "node"),
    Coordinate: _named("node", "node"),
    Member: _named("node", "name"),
    Event: _named("event", "name"),
    Service: Filter._service,  # noqa: SLF001
    View: Filter._view,  # noqa: SLF001
    Instance: Filter._instance,  # noqa: SLF001
    NodeView: Filter._node,  # noqa: SLF001
    NodeCheck: Filter._node_check,  # noqa: SLF001
    LocalCheck: Filter._local_check,  # noqa: SLF001
    PreparedQuery: Filter._query,  # noqa: SLF001
    QueryResult: Filter._query_result,  # noqa: SLF001
    EventList: lambda one, found: replaced(found, events=one.apply(found.events)),
    Token: Filter._token,  # noqa: SLF001
    ResolvedToken: Filter._resolved,  # noqa: SLF001
    Applied: Filter._applied,  # noqa: SLF001
}
ON_NODES: Final = frozenset((Instance, NodeView, NodeCheck, Coordinate, Member))
"""Types that only need access to nodes and services."""

"""Resolves the IDs in requests for authorization."""

from __future__ import annotations

from attrs import frozen

from catalog.features.queries.values import PreparedQuery
from catalog.features.services.values import Node
from catalog.state.registry import Registry


@frozen
class RegistryFacts:
    """Resolves IDs in a server's registry."""

    node: str
    registry: Registry

    def service(self, node: str, service_id: str) -> str | None:
        """See `Facts.service`."""
        instance = self.registry.tables.services.instance(node, service_id)
        return None if instance is None else instance.service.name

    def check(self, node: str, check_id: str) -> str | None:
        """See `Facts.check`."""
        check = self.registry.tables.services.check(node, check_id)
        if check is None:
            return None
        return "" if check.service is None else check.service.name

    def session(self, session_id: str) -> str | None:
        """See `Facts.session`."""
        session = self.registry.session(session_id)
        return None if session is None else session.node

    def query(self, query_id: str) -> PreparedQuery | None:
        """See `Facts.query`."""
        return self.registry.tables.queries.get(query_id)

    def describe(self, node: str) -> Node | None:
        """See `Facts.describe`."""
        view = self.registry.tables.services.bare_node(node)
        return None if view is None else view.node

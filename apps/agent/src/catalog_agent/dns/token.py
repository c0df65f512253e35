"""The catalog as the DNS interface sees it. DNS queries carry no token, so the agent adds one."""

from __future__ import annotations

import logging
from typing import TypeVar

from catalog import Agent, Catalog, RunningNode
from catalog.api import ScopedCatalog
from catalog.node.access.control import AccessControl
from catalog.client.base import Scoped
from catalog.rpc.request import Request
from catalog.unchecked import evolve_unchecked

log = logging.getLogger("catalog")

T = TypeVar("T")


def for_dns(agent: Agent) -> Catalog:
    """Return an agent's catalog with the token for DNS."""
    return ScopedCatalog(ForDns(agent.node))


class ForDns(Scoped):
    """Adds the agent's present DNS token to each request, and logs once if it hides names."""

    def __init__(self, node: RunningNode) -> None:
        super().__init__(node)
        self._access = node.part(AccessControl)
        self._warned = False

    async def ask(self, request: Request[T]) -> T:
        """See `Registry.ask`."""
        token = self._access.tokens.dns
        answer: T = await self._inner.ask(
            evolve_unchecked(request, acl_token=token) if token else request
        )
        if not self._warned and (
            (self._access.denies and not token) or getattr(answer, "filtered", False)
        ):
            self._warned = True
            log.warning(
                "DNS finds only the nodes and services that its token may read; if names are "
                "missing, set a token with `catalog acl agent-token dns`"
            )
        return answer

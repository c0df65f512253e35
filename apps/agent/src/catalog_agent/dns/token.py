"""The catalog as the DNS interface sees it. DNS queries carry no token, so the agent adds one."""

from __future__ import annotations

import logging
from typing import Any

from catalog import Agent, Catalog
from catalog.lowlevel import AgentCall, RunningNode

log = logging.getLogger("catalog")


def for_dns(agent: Agent) -> Catalog:
    """Return an agent's catalog with the token for DNS."""
    return Catalog(DnsAccess(agent.node))


class DnsAccess:
    """An `AgentAccess` with the agent's current DNS token. It logs once if that hides names."""

    is_remote = False

    def __init__(self, node: RunningNode) -> None:
        self.nursery = node.nursery
        self.random = node.random
        self.servers = node.servers
        self._node = node
        self._warned = False

    def default_token(self) -> str:
        """See `AgentAccess`."""
        return self._node.access.tokens.dns

    async def answer(self, call: AgentCall) -> Any:
        """See `AgentAccess`."""
        answer = await self._node.answer(call)
        if not self._warned and (
            (self._node.access.denies and not call.token) or getattr(answer, "filtered", False)
        ):
            self._warned = True
            log.warning(
                "DNS finds only the nodes and services that its token may read; if names are "
                "missing, set a token with `catalog acl agent-token dns`"
            )
        return answer

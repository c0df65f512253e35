"""Keeps a change of the gossip keys from locking out nodes that only the catalog remembers.

After a restart of all servers, gossip does not know the agents that have not reconnected yet.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

from catalog.cluster.requests import ChangeKeyring, refuse_lockout
from catalog.features.services.queries import Nodes
from catalog.node.part import Part
from catalog.rpc.request import Consistency, Handler, Request

if TYPE_CHECKING:
    from catalog.node.running import RunningNode


class LockoutCheck(Part):
    """Refuses `ChangeKeyring` while the catalog has agents that gossip does not know."""

    def __init__(self, node: RunningNode) -> None:
        self._node = node

    def middleware(self, kind: type[Request[Any]], route: Handler) -> Handler:
        """See `Part.middleware`."""
        return partial(self._change, route) if kind is ChangeKeyring else route

    async def _change(self, route: Handler, request: ChangeKeyring) -> Any:
        node = self._node
        if request.may_lock_out and not request.wan and not node.is_elsewhere(request):
            read = Nodes(consistency=Consistency.STALE, acl_token=request.acl_token)
            agents = {one.node.name for one in (await node.relay(read)).value if one.health}
            refuse_lockout(agents - node.gossip.members.keys())
        return await route(request)

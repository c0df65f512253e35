"""Changes the gossip encryption keys of all agents with one request."""

from __future__ import annotations

from typing import Final

import rumor
from catalog.cluster.requests import ChangeKeyring, KeyAction, KeysReport
from catalog.errors import Unavailable
from catalog.features.services.queries import Nodes
from catalog.rpc.request import Ask
from catalog.store.query import Consistency

CHANGES: Final = {
    KeyAction.INSTALL: rumor.ClusterKeys.install,
    KeyAction.USE: rumor.ClusterKeys.use,
    KeyAction.REMOVE: rumor.ClusterKeys.remove,
    KeyAction.ROTATE: rumor.ClusterKeys.rotate,
}


async def change_keys(
    gossip: rumor.Agent, request: ChangeKeyring, ask: Ask | None = None
) -> KeysReport:
    """List or change the keys of a gossip pool; `ask` reads the catalog of that pool's nodes.

    Raises:
        ValueError: gossip is not encrypted, or the key is invalid; nothing was changed.
        Unavailable: some agents are out of reach; the request can be repeated.

    """
    if not request.force and request.action not in (KeyAction.LIST, KeyAction.INSTALL):
        await _check_reach(gossip, request, ask)
    try:
        if request.action is KeyAction.LIST:
            report = await gossip.keys.list()
        else:
            report = await CHANGES[request.action](gossip.keys, request.key)
    except rumor.KeysIncomplete as error:
        raise Unavailable(str(error)) from error
    except rumor.ConfigError as error:
        raise ValueError(str(error)) from error
    return KeysReport(
        len(report.held), dict(report.keys), dict(report.primary), tuple(report.silent)
    )


async def _check_reach(gossip: rumor.Agent, request: ChangeKeyring, ask: Ask | None) -> None:
    """Raise `Unavailable` if a change would lock out nodes that may come back.

    After a restart of all servers, only the catalog knows the agents that have not reconnected.
    """
    missing = {name for name, one in gossip.members.items() if one.health is rumor.Health.DEAD}
    if ask is not None:
        nodes = await ask(Nodes(consistency=Consistency.STALE, acl_token=request.acl_token))
        missing |= {one.node.name for one in nodes.value if one.health} - gossip.members.keys()
    if missing:
        raise Unavailable(
            f"gossip does not reach {', '.join(sorted(missing))}: they would be locked out, so no "
            f"key was changed. Wait until `catalog members` shows them alive, or use --force "
            f"(HTTP: ?force) and set `encrypt` to the new key on those nodes"
        )

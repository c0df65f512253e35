"""Changes the gossip encryption keys of all agents with one request."""

from __future__ import annotations

from typing import Final

import rumor
from catalog.cluster.requests import ChangeKeyring, KeyAction, KeysReport, refuse_lockout
from catalog.errors import Unavailable

CHANGES: Final = {
    KeyAction.INSTALL: rumor.ClusterKeys.install,
    KeyAction.USE: rumor.ClusterKeys.use,
    KeyAction.REMOVE: rumor.ClusterKeys.remove,
    KeyAction.ROTATE: rumor.ClusterKeys.rotate,
}


async def change_keys(gossip: rumor.Agent, request: ChangeKeyring) -> KeysReport:
    """List or change the keys of a gossip pool.

    Raises:
        ValueError: gossip is not encrypted, or the key is invalid; nothing was changed.
        Unavailable: some agents are out of reach; the request can be repeated.

    """
    failed = (name for name, one in gossip.members.items() if one.health is rumor.Health.DEAD)
    if request.may_lock_out:
        refuse_lockout(failed)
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

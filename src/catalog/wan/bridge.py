"""The bridge between two gossip pools: that of a data centre, and that of all data centres.

Servers publish their `bind_wan` address in the gossip of their own data centre. So a single server
that has joined another data centre brings all others of its data centre into the WAN pool. A server
that has left its data centre is removed from the WAN pool, too.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from attrs import frozen

from catalog.cluster.metadata import KnownAgent
from catalog.members import MemberHealth
from catalog.cluster.wan_names import wan_name
from catalog.config.addresses import parse_address
from catalog.errors import ConfigError
from catalog.wan.view import WanMember
from quorumkit.addresses import Address


@frozen
class Steps:
    """The changes that the WAN pool needs."""

    meet: tuple[Address, ...] = ()
    """Addresses of servers of this data centre that are missing there."""
    dismiss: tuple[str, ...] = ()
    """Names of servers that have left this data centre, and count as failed there."""


def bridge(neighbours: Iterable[KnownAgent], pool: Mapping[str, WanMember]) -> Steps:
    """Compare the servers of this data centre with the members of the WAN pool, by WAN name."""
    meet, dismiss = [], []
    for known in neighbours:
        if not known.server or not known.metadata.wan:
            continue
        name = wan_name(known.name, known.metadata.datacenter)
        there = pool.get(name)
        if known.alive and (there is None or not there.alive):
            try:
                meet.append(parse_address(known.metadata.wan))
            except ConfigError:
                continue  # its address is invalid, so it stays out of the pool
        elif (
            known.health is MemberHealth.LEFT
            and there is not None
            and there.health is MemberHealth.FAILED
        ):
            dismiss.append(name)
    return Steps(tuple(meet), tuple(dismiss))

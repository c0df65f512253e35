"""A view of the WAN gossip pool: the servers of all data centres with their distances.

The view is rebuilt from gossip on demand.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from math import inf
from statistics import median

from attrs import frozen

import rumor
from catalog._cluster.agent_info import Member, MemberHealth, Role
from quorumkit._net.addresses import Address, format_address


@frozen
class WanServer:
    """A server in the WAN gossip pool."""

    member: Member
    """The member, named `server.datacenter`, with its WAN address."""
    coordinate: rumor.Coordinate | None
    """The server's WAN network coordinate, or `None` if not yet measured."""


@frozen
class Datacenter:
    """A data centre, as a server sees it."""

    name: str
    distance: float | None
    """The median round-trip time to the data centre's servers, in seconds. It is 0 for the local
    data centre, and `None` if not yet measured."""
    servers: tuple[WanServer, ...]
    """The servers, sorted by name. Failed and departed servers are included until they are
    reaped."""


@frozen
class WanMember:
    """A server in the pool."""

    name: str
    """`server.datacenter`."""
    datacenter: str
    address: Address
    health: MemberHealth
    distance: float | None
    """The round-trip time in seconds, or `None` if not yet measured."""
    coordinate: rumor.Coordinate | None = None
    """The network coordinate."""

    @property
    def alive(self) -> bool:
        """True if requests can be sent to the server."""
        return self.health.alive

    def to_server(self) -> WanServer:
        """Convert this member to a public `WanServer`."""
        address = format_address(self.address)
        member = Member(self.name, address, Role.SERVER, self.datacenter, self.health, meta={})
        return WanServer(member, self.coordinate)


class WanView:
    """All data centres, as a server of one of them sees them."""

    def __init__(self, local_datacenter: str, members: Iterable[WanMember]) -> None:
        self._local_datacenter = local_datacenter
        self.members: Mapping[str, WanMember] = {member.name: member for member in members}
        """All members by name."""
        self._by_datacenter: dict[str, list[WanMember]] = {local_datacenter: []}
        for member in self.members.values():
            self._by_datacenter.setdefault(member.datacenter, []).append(member)

    @property
    def names(self) -> tuple[str, ...]:
        """The data centres that can be reached, sorted."""
        with_servers = {name for name in self._by_datacenter if self.servers(name)}
        return tuple(sorted({self._local_datacenter, *with_servers}))

    def servers(self, datacenter: str) -> list[WanMember]:
        """Return the servers of a data centre to ask: healthy ones first, then by distance.

        If all have failed, return one: it may be alive again without gossip knowing it yet.
        """

        def rank(member: WanMember) -> tuple[bool, float]:
            is_suspect = member.health is MemberHealth.SUSPECT
            return is_suspect, _or_infinity(member.distance)

        members = sorted(self._by_datacenter.get(datacenter, ()), key=rank)
        alive = [member for member in members if member.alive]
        if alive:
            return alive
        failed = [member for member in members if member.health is MemberHealth.FAILED]
        return failed[:1]

    def datacenters(self) -> tuple[Datacenter, ...]:
        """Return all data centres: this one, then the others, the nearest first."""

        def rank(datacenter: Datacenter) -> tuple[bool, float, str]:
            is_remote = datacenter.name != self._local_datacenter
            return is_remote, _or_infinity(datacenter.distance), datacenter.name

        datacenters = [self._datacenter(name) for name in self._by_datacenter]
        return tuple(sorted(datacenters, key=rank))

    def _datacenter(self, name: str) -> Datacenter:
        members = sorted(self._by_datacenter[name], key=lambda member: member.name)
        distance = 0.0 if name == self._local_datacenter else _median_distance(members)
        servers = tuple(member.to_server() for member in members)
        return Datacenter(name, distance, servers)


def _median_distance(members: Iterable[WanMember]) -> float | None:
    """Return the median distance of the live members, or `None` if none has been measured."""
    distances = [
        member.distance for member in members if member.alive and member.distance is not None
    ]
    return median(distances) if distances else None


def _or_infinity(distance: float | None) -> float:
    """Return a sort key that puts unmeasured distances last."""
    return inf if distance is None else distance

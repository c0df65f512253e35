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
        member = Member(self.name, address, Role.SERVER, self.datacenter, self.health, {})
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
        remote = {name for name in self._by_datacenter if self.servers(name)}
        return tuple(sorted({self._local_datacenter, *remote}))

    def servers(self, datacenter: str) -> list[WanMember]:
        """Return the servers of a data centre to ask: healthy ones first, then by distance.

        If all have failed, return one: it may be alive again without gossip knowing it yet.
        """
        members = sorted(
            self._by_datacenter.get(datacenter, ()),
            key=lambda member: (
                member.health is MemberHealth.SUSPECT,
                _or_infinity(member.distance),
            ),
        )
        failed = [member for member in members if member.health is MemberHealth.FAILED]
        return [member for member in members if member.alive] or failed[:1]

    def datacenters(self) -> tuple[Datacenter, ...]:
        """Return all data centres: this one, then the others, the nearest first."""
        datacenters = [self._datacenter(name) for name in self._by_datacenter]
        datacenters.sort(
            key=lambda datacenter: (
                datacenter.name != self._local_datacenter,
                _or_infinity(datacenter.distance),
                datacenter.name,
            )
        )
        return tuple(datacenters)

    def _datacenter(self, name: str) -> Datacenter:
        members = sorted(self._by_datacenter[name], key=lambda member: member.name)
        distance = 0.0 if name == self._local_datacenter else _median_distance(members)
        return Datacenter(name, distance, tuple(member.to_server() for member in members))


def _median_distance(members: Iterable[WanMember]) -> float | None:
    distances = [
        member.distance for member in members if member.alive and member.distance is not None
    ]
    return median(distances) if distances else None


def _or_infinity(distance: float | None) -> float:
    """Return a sort key that puts unmeasured distances last."""
    return inf if distance is None else distance

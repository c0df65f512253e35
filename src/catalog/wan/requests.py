"""Requests about the other data centres and the WAN gossip pool, in which their servers meet.

Any agent can receive them: client agents forward them to a server that is in the pool.
"""

from __future__ import annotations

from attrs import frozen

from catalog.members import Member
from catalog.needs import OPEN, WRITE, need
from catalog.rpc.request import Answerer, Request, request
from rumor.core.messages import Coordinate


@frozen
class WanServer:
    """A server in the WAN gossip pool."""

    member: Member
    """Its name is `server.datacenter`; its address is the one for other data centres."""
    coordinate: Coordinate | None
    """Its network coordinate in the pool; `None`: nothing was measured yet."""


@frozen
class Datacenter:
    """A data centre, as a server sees it."""

    name: str
    distance: float | None
    """The median round-trip time to its servers in seconds; 0: the server's own data centre;
    `None`: nothing was measured yet."""
    servers: tuple[WanServer, ...]
    """Sorted by name, including those that failed or left, until gossip forgets them."""


@request(Answerer.WAN, needs=OPEN)
@frozen
class Datacenters(Request[tuple[Datacenter, ...]]):
    """List all data centres, the nearest first."""


@request(Answerer.WAN, needs=need("operator", WRITE))
@frozen
class JoinWan(Request[int]):
    """Join the servers of other data centres at these addresses; the result counts the answers.

    One is enough: all servers of both data centres then join each other.
    """

    addresses: tuple[str, ...]


@request(Answerer.WAN, needs=need("operator", WRITE))
@frozen
class ForceLeaveWan(Request[None]):
    """Declare that a failed server (`name.datacenter`) has left the WAN pool.

    A `ValueError` if the server is alive or unknown.
    """

    name: str

"""Routes to other data centres.

    user → an agent here → a server here → a server there → its leader

The server here asks the nearest healthy server there, and stays with it while it answers. Both ends
hold the request for a while, so the loss of one server on either side is no error. Other errors
name the data centre and say what became of the request.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from random import Random
from typing import Any, Final

from attrs import Factory, define, frozen

from catalog.cluster.metadata import KnownAgent
from catalog.cluster.wan_names import wan_name
from catalog.errors import Indeterminate, NoPath, NoServers, Unavailable
from catalog.port.connections import Connections
from catalog.rpc.forward import Forwarder, shuffled
from catalog.rpc.request import Request, answers
from catalog.wan.pool import Pool
from catalog.wan.requests import Datacenter, Datacenters
from catalog.wan.view import WanMember, WanView
from quorumkit.addresses import Address
from quorumkit.errors import reason_of

LOOK_SECONDS: Final = 0.5
"""The longest age of the view of the other data centres by which a request is sent."""


@define(eq=False)
class DirectWanRoute:
    """The route of a server in the WAN gossip pool: it reaches the servers there by itself."""

    _pool: Pool
    _connections: Connections
    _hold: float
    _random: Random
    _forwarders: dict[str, Forwarder] = Factory(dict)
    """The forwarders by data centre."""

    async def ask(self, request: Request[Any], *, no_forward: bool = False) -> Any:
        """See `Route.ask`."""
        there = request.datacenter
        servers = self._servers(there) or self._pool.view().servers(there)
        if not servers:
            raise NoPath(
                f"no data centre {there!r} is known, only {', '.join(self._pool.view().names)}: "
                f"correct the name, or join it (catalog join --wan)"
            )
        failed = not servers[0].alive
        try:
            return await self._forwarder(there).ask(
                request, no_forward=no_forward, hold=0.0 if failed else None
            )
        except NoServers as error:
            why = "all of them have failed, as seen from here" if failed else "the link may be cut"
            raise NoPath(
                f"no server of data centre {there!r} was reached: {why} (the last attempt: "
                f"{reason_of(error)})"
            ) from error
        except (Unavailable, Indeterminate) as error:
            raise type(error)(f"data centre {there!r}: {reason_of(error)}") from error

    def _servers(self, there: str) -> list[WanMember]:
        return self._pool.view(age=LOOK_SECONDS).servers(there)

    def _forwarder(self, there: str) -> Forwarder:
        if there not in self._forwarders:  # their number is limited by the members of the pool
            self._forwarders[there] = Forwarder(
                self._connections,
                lambda: [server.address for server in self._servers(there)],
                hold=self._hold,
                random=self._random,
                detour=0.0,
            )
        return self._forwarders[there]


class IndirectWanRoute:
    """The route of all other agents: they ask a server that is in the WAN gossip pool."""

    def __init__(
        self,
        connections: Connections,
        known: Callable[[], Mapping[str, KnownAgent]],
        *,
        datacenter: str,
        hold: float,
        random: Random,
    ) -> None:
        self._known = known
        self._datacenter = datacenter
        self._forwarder = Forwarder(
            connections, lambda: shuffled(self._gateways, random), hold=hold, random=random
        )

    async def ask(self, request: Request[Any], *, no_forward: bool = False) -> Any:
        """See `Route.ask`."""
        if self._servers and not self._gateways:
            if isinstance(request, Datacenters):
                return self._only_datacenter()
            raise NoPath(
                f"data centre {self._datacenter!r} is alone: none of its servers has bind_wan, "
                f"where it would meet others"
            )
        return await self._forwarder.ask(request, no_forward=no_forward)

    def _only_datacenter(self) -> tuple[Datacenter, ...]:
        return WanView(
            self._datacenter,
            [
                WanMember(
                    wan_name(one.name, self._datacenter),
                    self._datacenter,
                    one.address,
                    one.health,
                    None,
                )
                for one in self._known().values()
                if one.server
            ],
        ).datacenters()

    @property
    def _servers(self) -> list[KnownAgent]:
        return [one for one in self._known().values() if one.server and one.alive]

    @property
    def _gateways(self) -> list[Address]:
        return [one.address for one in self._servers if one.metadata.wan]


@frozen
class OnlyDatacenter:
    """Answers for the WAN in a cluster without servers."""

    _name: str

    @answers(Datacenters)
    async def datacenters(self, _request: Datacenters) -> tuple[Datacenter, ...]:
        """List this data centre as the only one."""
        return (Datacenter(name=self._name, distance=0.0, servers=()),)

"""The client of an agent in another process; it is not a member of the cluster.

Most requests can be answered by any agent. They go to the given addresses in the dialler's random
order, so that clients spread, and then to the servers that the client has learned of. Registrations
and heartbeats concern one agent, the client's *home*: the first given address that answers. The
client stays with the cluster that it has reached first (`catalog.port.identity`).
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from logging import DEBUG, WARNING
from math import inf
from pathlib import Path
from random import Random
from typing import Any, Final, TypeVar

import trio

from catalog.cluster.leader_watch import LeaderWatch
from catalog.members import Info, MemberHealth, Members, Role
from catalog.config.addresses import parse_address
from catalog.config.tls import SecretTrust, Trust
from catalog.errors import CatalogError, ConfigError, NoServers, PermissionDenied
from catalog.log import log_event
from catalog.client.base import Registry
from catalog.rpc.codec import unpacked
from catalog.port.connections import DIAL_SECONDS_MAX, SocketConnections, open_connections
from catalog.rpc.forward import DIAL_PAUSE_SECONDS, Forwarder, RetryBudget, shuffled
from catalog.port.identity import OtherCluster
from catalog.rpc.request import Answerer, Consistency, Handler, Request
from catalog.unchecked import evolve_unchecked
from catalog.store.query import as_request
from catalog.store.write import Write
from catalog.store.writer import Writer
from catalog.watch.requests import Watch, WatchMany
from quorumkit.addresses import Address, address_list
from quorumkit.dialler.policy import IDLE_PAUSE_FACTOR, Dialler
from quorumkit.nursery import background_tasks
from quorumkit.secret import read_secret
from quorumkit.system import require_trio

T = TypeVar("T")

HOLD_SECONDS: Final = 7.0
WATCH_SECONDS: Final = 10.0
"""Time between two polls of the agent. A closed connection is noticed immediately."""
LEARN_SECONDS: Final = 60.0
"""Time between two requests for the list of members, which can be long."""


class RemoteRegistry(Registry):
    """A connection to an agent in another process; made by `connect_node`."""

    def __init__(
        self,
        connections: SocketConnections,
        addresses: Sequence[Address],
        nursery: trio.Nursery,
        *,
        hold: float,
        token: str = "",
    ) -> None:
        self._token = token
        self.random = Random()
        self.nursery = nursery
        self.identity = connections.identity
        """The cluster with which this client stays."""
        self._servers: list[Address] = []
        self._list_at = -inf
        """The time from which the members may be listed again."""
        self._connections = connections
        self._addresses = addresses
        self._dialler = Dialler(addresses, seconds=DIAL_SECONDS_MAX, random=self.random)
        self._warned_of = ""
        """The error about another cluster that was logged last."""
        watch = LeaderWatch(connections, lambda: self._servers)
        nursery.start_soon(watch.run)
        self._route = partial(Forwarder, hold=hold, random=self.random)
        given = self._dialler.servers
        self._home: Forwarder | None = None
        self._given = self._route(connections, lambda: given)
        self._anyone = self._route(watch, lambda: list(dict.fromkeys([*given, *self._servers])))
        self._hold = hold
        self._writer = Writer(self._anyone.ask, hold=hold, random=self.random)

    async def ask(self, request: Request[T]) -> T:
        """See `Registry.ask`."""
        request = as_request(request)
        if self._token and not request.acl_token:
            request = evolve_unchecked(request, acl_token=self._token)
        route: Handler = self._anyone.ask
        if request.ANSWERER is Answerer.AGENT:
            route = self._ask_agent
        elif self._hold > HOLD_SECONDS and _follows_changes(request):
            route = partial(self._anyone.ask, hold=HOLD_SECONDS)
        send: Handler = self._writer.write if isinstance(request, Write) else route
        answer: T = unpacked(await send(request))
        return answer

    async def _ask_agent(self, request: Request[Any]) -> Any:
        """Ask the home. Choose that in the given order, so that all processes choose the same."""
        if self._home is None:
            if len(self._addresses) == 1 or isinstance(request, Info | Members):
                return await self._given.ask(request)
            address = await self._reach(self._addresses, self._hold)
            self._home = self._home or self._route(self._connections, lambda: [address])
        home = self._home
        try:
            return await home.ask(request)
        except NoServers:
            if self._home is home:  # it may be gone for good, so `registered` moves to the next
                self._home = None
            raise

    async def _reach(self, addresses: Sequence[Address], seconds: float) -> Address:
        """Return the first address that answers. If all refuse the handshake, do not try again."""
        budget = RetryBudget(seconds, self.random, DIAL_PAUSE_SECONDS)
        while True:
            try:
                return await self._connections.reach(addresses)
            except NoServers as error:
                if not isinstance(error.__cause__, OSError):
                    raise
                await budget.pause(error)

    async def start(self, *, wait: bool) -> None:
        """Make the first connection; see `connect_node`."""
        await self._reach(self._dialler.servers, self._hold if wait else 0.0)
        self.nursery.start_soon(self._watch_agent)

    async def _watch_agent(self) -> None:
        """Learn which servers there are, from a given agent or else from them, until cancelled."""
        while True:
            try:
                await self._learn_servers(self._given)
            except CatalogError as error:
                self._log_absence(error)
                self._list_at = -inf
                if self._servers:  # the agent may be gone for good
                    with suppress(CatalogError):
                        await self._learn_servers(self._anyone)
                await trio.sleep(IDLE_PAUSE_FACTOR * self._dialler.pause())
            else:
                self._dialler.reset_backoff()
                with trio.move_on_after(WATCH_SECONDS):
                    await self._connections.wait_end(self._given.current or self._addresses[0])

    def _log_absence(self, error: CatalogError) -> None:
        """Warn once of an agent that is back in another cluster, because waiting does not help."""
        if isinstance(error.__cause__, OtherCluster) and str(error) != self._warned_of:
            self._warned_of = str(error)
            text = (
                "%(error)s. This program stays with its cluster, so its services are not "
                "registered at this agent. Let the agent join that cluster again, or restart this "
                "program to use the new one"
            )
            log_event(WARNING, "other_cluster", text, error=str(error))
        else:
            text = "the agent does not respond: %(error)s"
            log_event(DEBUG, "agent_silent", text, error=str(error))

    async def _learn_servers(self, route: Forwarder) -> None:
        """Ask a server for its peers, which needs no permission, or another agent for members."""
        addresses = list(unpacked(await route.ask(Info(), hold=0.0)).peers.values())
        if not addresses and trio.current_time() >= self._list_at:
            with suppress(PermissionDenied):  # the user's own requests report the error
                members = unpacked(await route.ask(Members(acl_token=self._token)))
                addresses = [
                    member.address
                    for member in members
                    if member.role is Role.SERVER and member.health is MemberHealth.ALIVE
                ]
            self._list_at = trio.current_time() + LEARN_SECONDS
        if addresses:
            self._servers = shuffled(map(parse_address, filter(None, addresses)), self.random)


def _follows_changes(request: Request[Any]) -> bool:
    """Return true for a poll of a watch or subscription, which is `connected` until that fails."""
    is_stale = getattr(request, "consistency", None) is Consistency.STALE
    return isinstance(request, Watch | WatchMany) or (is_stale and request.wait_seconds > 0)


@asynccontextmanager
async def connect_node(
    address: str | Iterable[str],
    *,
    cluster: str | None = None,
    hold: float = HOLD_SECONDS,
    secret: str | None = None,
    secret_file: str | Path | None = None,
    trust: Trust | None = None,
    token: str = "",
    wait: bool = False,
) -> AsyncIterator[RemoteRegistry]:
    """Talk to the node at `address` for as long as the block lasts, without joining its cluster.

    The client can send the commands and queries of every feature that this node has.

    Args:
        address: `host:port` of any agent, or several as a list or with commas. Clients spread
            over them. Registrations go to the first one that answers, until it is away for `hold`.
        cluster: refuse an agent whose cluster has another name; `None`: any name. In any case
            the client stays with the cluster that it reaches first.
        hold: for how many seconds a request is tried while no agent can be reached.
        secret, secret_file: the cluster's secret, or a file with it; by default `QUORUM_SECRET` or
            `QUORUM_SECRET_FILE`.
        trust: the certificates for TLS, if the agents use such files instead.
        token: the secret of an access token, if the agents use them; see
            docs/registries/access-control.md.
        wait: try the first connection for `hold` seconds, too: the agent may still be starting.
            Without this, the first connection fails at once.

    Raises:
        ConfigError: `address` is not `host:port`.
        NoServers: no agent of `cluster` answers at this address.

    """
    require_trio("catalog")
    addresses = [parse_address(one) for one in address_list(address)]
    if not addresses:
        raise ConfigError("there is no address to connect to: give host:port of an agent")
    secret = read_secret(secret, secret_file, has_certificates=trust is not None, error=ConfigError)
    tls = trust if secret is None else SecretTrust(secret)
    async with (
        open_connections(cluster=cluster or "", name="", trust=tls) as connections,
        background_tasks() as nursery,
    ):
        client = RemoteRegistry(connections, addresses, nursery, hold=hold, token=token)
        await client.start(wait=wait)
        yield client

"""Routing from a non-member client to a remote agent and its servers.

Registrations and heartbeats concern one agent, the client's *home*: the first given address that
answers. A service without an address is listed at that agent's address, so it ties the home to the
first given host.

Calls that any agent can answer go to the given addresses in a random order, to spread the load, and
then to the servers. Commands and queries go to a server, directly or through an agent. The client
stays with the cluster that it reaches first (`catalog._rpc.identity`).
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager, nullcontext, suppress
from functools import partial
from logging import DEBUG, WARNING
from random import Random
from typing import Any, Final

import trio

import quorum
from catalog._cluster.membership import Membership
from catalog._cluster.status import AgentStatus
from catalog._log import log_event
from catalog._node.control import AgentControl
from catalog._node.local.registrar import Registrar
from catalog._node.route import HomeRoute
from catalog._node.subscribers import Subscribers
from catalog._registry.calls import Reply
from catalog._rpc.connections import Connections
from catalog._rpc.identity import OtherCluster
from catalog._rpc.network import REGISTRY
from catalog._rpc.offers import AgentCall, call_of
from catalog._servers.copies import Copies
from catalog._servers.options import ReadOptions
from catalog._servers.route import LEARNED_ADDRESS, DistantRoutes, Route, open_client
from catalog._servers.servers import Servers
from catalog.errors import CatalogError, NoLeader, NoPath, NoServers, ProtocolError, ServersNeeded
from quorumkit._dialler.policy import BACKOFF_MAX, BACKOFF_MIN, IDLE_PAUSE_FACTOR
from quorumkit._net.addresses import Address, format_address, parse_address
from quorumkit._tasks.backoff import pauses
from quorumkit._tasks.waiting_room import WaitingRoom

HOLD_SECONDS: Final = 7.0
"""The default of `hold`. A blocking query reports an outage after this time in any case."""
WATCH_SECONDS: Final = 10.0
"""The time between two polls of the agent. A closed connection is noticed at once."""
IDLE_SECONDS: Final = 15.0
"""A program closes its connection to a server after this time without calls, because a cluster may
have many more programs than its servers accept connections."""
ONLY_FIRST_HOST: Final = (
    "The other agents were not tried, because they would list a service without an address at "
    "their own: name this machine's agent first, or give the service an address"
)
_ABOUT_GIVEN_AGENT: Final = (AgentStatus.info, Membership.members)


class RemoteAgent:
    """The `AgentAccess` of `connect`."""

    is_remote = True

    def __init__(
        self,
        connections: Connections,
        addresses: Sequence[Address],
        nursery: trio.Nursery,
        registry_type: type,
        *,
        hold: float,
        token: str = "",
        random: Random | None = None,
    ) -> None:
        self.nursery, self.random, self.identity = nursery, random or Random(), connections.identity
        self.servers = Servers(self._route_to, Copies(nursery.start_soon), registry_type)
        self._connections, self._hold, self._token = connections, hold, token
        self._given = self.random.sample(addresses, len(addresses))
        self._homes = addresses
        """The agents that may become the home, in the order of preference."""
        self._home: Address | None = None
        self._holds = WaitingRoom()
        """The open calls of `Registrar.hold`. If they fail, their services are registered again."""
        self._is_leaderless = False
        """True if the last lookup has shown that the agent in use reaches no leader."""
        self._learned: list[Address] = []
        self._no_servers = ""
        """The agent's explanation, if its cluster has no servers."""
        self._route = Route(nursery, partial(self._connect_to, ""), partial(self._diagnose, ""))
        self._distant = DistantRoutes(nursery, self._connect_to, self._diagnose)

    async def start(self, *, wait: bool) -> None:
        """Make the first connection; see `connect`."""
        await self._reach(self._given, self._hold if wait else 0.0)
        with suppress(NoServers):
            await self._learn_servers(self._given)
        self.nursery.start_soon(self._watch_agent)

    def default_token(self) -> str:
        """Return the token of `connect`."""
        return self._token

    def heard_at(self) -> float:
        """Return when the agent last showed a waiting call that it is alive."""
        return self._connections.heard_at

    async def answer(self, call: AgentCall) -> Any:
        """Return the response from the home agent, or from any agent if any will do."""
        hold = self._hold
        if call.offer.method is Subscribers.follow:  # its subscriber must learn of each failure
            return await self._connections.send(await self._connections.reach(self._anyone()), call)
        if any(
            isinstance(one, ReadOptions) and one.wait_seconds for one in call.arguments.values()
        ):
            hold = min(hold, HOLD_SECONDS)
        if call.offer.method in _ABOUT_GIVEN_AGENT:
            if self._home is None:
                return await self._connections.send_to_any(lambda: self._given, call, hold)
        elif call.offer.any_datacenter:
            return await self._ask_anyone(call, hold)
        if call.offer.method is Registrar.register and not call.arguments["service"].address:
            self._stay_on_first_host()
        with self._holds.waiting() if call.offer.method is Registrar.hold else nullcontext():
            return await self._ask_home(call, hold)

    async def _ask_anyone(self, call: AgentCall, hold: float) -> Any:
        try:
            result = await self._connections.send_to_any(self._anyone, call, hold)
        except (NoLeader, NoServers):
            self._is_leaderless |= not call.datacenter
            raise
        if isinstance(result, Reply) and not call.datacenter:
            self._is_leaderless = not result.known_leader
        return result

    async def _ask_home(self, call: AgentCall, hold: float) -> Any:
        while (home := self._home) is None or home not in self._homes:
            first = await self._find_home(hold)
            self._home = self._home if self._home in self._homes else first
        if len(self._homes) > 1:  # a long `hold` must not delay the move to the next one
            hold = min(hold, HOLD_SECONDS)
        try:
            return await self._connections.send_to_any(lambda: [home], call, hold)
        except NoServers:
            if self._home == home:  # it may be gone for good, so `registered` moves to the next
                self._home = None
            raise

    async def _find_home(self, hold: float) -> Address:
        """Try the agents in the given order, so that all processes choose the same one."""
        try:
            return await self._reach(self._homes, hold, in_order=True)
        except NoServers as error:
            if len(self._homes) == len(self._given):
                raise
            raise NoServers(f"{error.reason}. {ONLY_FIRST_HOST}") from error

    def _stay_on_first_host(self) -> None:
        """Rule out agents on other hosts, which would list a service at their own address."""
        self._homes = [one for one in self._homes if one[0] == self._homes[0][0]]
        if self._home is not None and self._home not in self._homes:
            self._home = None
            self._holds.send_away(NoServers("this client has moved to its first agent"))

    def _anyone(self) -> list[Address]:
        return list(dict.fromkeys([*self._given, *self._learned]))

    def _route_to(self, datacenter: str) -> Route:
        if self._no_servers:
            raise ServersNeeded(self._no_servers)
        return self._distant.to(datacenter) if datacenter else self._route

    def _connect_to(self, datacenter: str) -> AbstractAsyncContextManager[quorum.Client[Any]]:
        async def open_stream(address: str) -> trio.abc.Stream:
            there = parse_address(address)
            if datacenter and there not in self._anyone():
                raise NoPath(LEARNED_ADDRESS)
            return await self._connections.open_stream(there, REGISTRY, datacenter)

        def addresses() -> list[str]:
            return [format_address(one) for one in self._anyone()]

        return open_client(
            addresses,
            open_stream,
            self.servers.registry_type,
            self._hold,
            self.random,
            is_distant=bool(datacenter),
            idle_timeout=IDLE_SECONDS,
        )

    async def _diagnose(self, datacenter: str) -> None:
        call = call_of(HomeRoute.diagnose, (), {}, "", datacenter)
        await self._connections.send_to_any(self._anyone, call, 0.0)

    async def _reach(
        self, addresses: Sequence[Address], seconds: float, *, in_order: bool = False
    ) -> Address:
        """Return an address that answers. If all refuse the handshake, do not try again."""
        deadline, pause = (
            trio.current_time() + seconds,
            pauses(BACKOFF_MIN, BACKOFF_MAX, self.random),
        )
        while True:
            try:
                return await self._connections.reach(addresses, in_order=in_order)
            except NoServers as error:
                if trio.current_time() >= deadline or not isinstance(error.__cause__, OSError):
                    raise
            await trio.sleep_until(min(deadline, trio.current_time() + next(pause)))

    async def _watch_agent(self) -> None:
        """Learn which servers there are, from a given agent or else from them, until cancelled."""
        warned_of = ""
        while True:
            with trio.move_on_after(WATCH_SECONDS), suppress(NoServers):
                # In order, so that an agent gets its clients back after a restart.
                agent = await self._connections.reach(self._given, in_order=True)
                await self._connections.wait_end(agent)
            self._demote_leaderless_agent()
            for pause in pauses(BACKOFF_MIN, BACKOFF_MAX, self.random):
                try:
                    await self._learn_servers(self._given)
                    break
                except CatalogError as error:
                    warned_of = _log_absence(error, warned_of)
                with suppress(CatalogError):  # the agent may be gone for good
                    await self._learn_servers(self._learned)
                await trio.sleep(IDLE_PAUSE_FACTOR * pause)

    def _demote_leaderless_agent(self) -> None:
        """Prefer the next given agent if the present one has no leader: it may be isolated."""
        if self._is_leaderless:
            self._given, self._is_leaderless = [*self._given[1:], self._given[0]], False

    async def _learn_servers(self, agents: Sequence[Address]) -> None:
        call = call_of(AgentControl.servers, (), {})
        try:
            found = await self._connections.send_to_any(lambda: agents, call, 0.0)
        except ServersNeeded as error:
            self._no_servers = str(error)
        except ProtocolError:
            pass  # a server of `open_replica` does not offer this
        else:
            addresses, self._no_servers = [parse_address(one) for one in found], ""
            self._learned = self.random.sample(addresses, len(addresses)) or self._learned


def _log_absence(error: CatalogError, warned_of: str) -> str:
    """Warn once of an agent that is back in another cluster; return the last such warning."""
    if not isinstance(error.__cause__, OtherCluster) or str(error) == warned_of:
        log_event(DEBUG, "agent_silent", "the agent does not respond: %(error)s", error=str(error))
        return warned_of
    text = (
        "%(error)s. This program stays with its cluster, so its services are not registered at "
        "this agent. Let the agent join that cluster again, or restart this program to use the "
        "new one"
    )
    log_event(WARNING, "other_cluster", text, error=str(error))
    return str(error)

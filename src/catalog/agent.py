"""A running agent: its methods for users, and its answers to requests about itself.

`catalog.compose` puts the agent together.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Awaitable, Callable
from datetime import datetime
from random import Random
from typing import Any, Final, TypeVar

import trio
from attrs import define, evolve

import quorum
import rumor
from catalog.api import Catalog
from catalog.cluster.autopilot_task import Autopilot
from catalog.cluster.key_rotation import change_keys, refuse_lockout
from catalog.cluster.members import KnownAgents
from catalog.cluster.membership import Membership
from catalog.cluster.requests import (
    AgentDetails,
    AgentInfo,
    ChangeKeyring,
    Info,
    InspectAgent,
    InspectCluster,
    Leave,
    Metrics,
    Reload,
)
from catalog.config.agent import AgentConfig, format_address
from catalog.config.tls import Trust
from catalog.errors import CatalogError, ConfigError, Unavailable
from catalog.features.acl.control import AccessControl
from catalog.features.acl.dns_token import ForDns
from catalog.features.history.problems import ProblemReports
from catalog.features.local.anti_entropy import AntiEntropy
from catalog.features.queries.failover import execute
from catalog.features.queries.requests import ExecuteQuery
from catalog.features.services.queries import GetNode, Nodes
from catalog.rpc.codec import unpacked
from catalog.rpc.dispatch import Dispatcher
from catalog.rpc.forward import Route, ServerRoute
from catalog.rpc.network import Network
from catalog.rpc.request import Request, answers
from catalog.statistics import AgentStatistics
from catalog.store.query import Consistency
from catalog.store.replica import Replica
from catalog.unchecked import replaced
from catalog.wan.pool import Pool

log = logging.getLogger("catalog")

T = TypeVar("T")

LEAVE_SECONDS_MAX: Final = 5.0
"""Limit for each step of leaving."""
RESPONSE_SECONDS: Final = 0.5
"""Time between the response to `Leave` and the end of the agent, in which the caller gets it."""


@define(eq=False, kw_only=True)
class Parts:
    """The parts of an agent; `catalog.compose` makes and connects them."""

    config: AgentConfig
    membership: Membership
    gossip: rumor.Agent
    agents: KnownAgents
    registrations: AntiEntropy
    dispatcher: Dispatcher
    access: AccessControl
    servers: Route
    wan: Route
    network: Network
    pool: Pool | None
    """The WAN gossip pool; `None`: this agent is not in it."""
    nursery: trio.Nursery
    random: Random
    wall_clock: Callable[[], float]
    problems: ProblemReports
    replica: Replica | None = None
    """`None` until a server takes part in Raft."""
    autopilot: Autopilot | None = None


class Agent(Catalog):
    """A running agent; opened by `open_catalog`."""

    IS_REMOTE = False

    def __init__(self, parts: Parts, trust: Trust | None) -> None:
        self.left = trio.Event()
        """Set once the agent has left the cluster; the program should then close it."""
        self.reloader: Callable[[], Awaitable[tuple[str, ...]]] | None = None
        """Answers `Reload`; set by the program that runs the agent."""
        self.parts = parts
        self._trust = trust
        self._nursery = parts.nursery
        self._random = parts.random

    @property
    def name(self) -> str:
        """The name of the agent and of its node."""
        return self.parts.config.name

    @property
    def address(self) -> str:
        """`host:port` at which other agents and clients reach this one."""
        return format_address(self.parts.gossip.address)

    @property
    def address_wan(self) -> str | None:
        """`host:port` at which servers of other data centres reach this one; `None`: nowhere."""
        pool = self.parts.pool
        return None if pool is None else format_address(pool.gossip.address)

    @property
    def server(self) -> quorum.Server | None:
        """The Raft server of this agent, once it runs."""
        return None if self.parts.replica is None else self.parts.replica.server

    async def ask(self, request: Request[T]) -> T:
        """See `Catalog.ask`; a request without a token gets the default one of this agent."""
        # Some handlers never yield, so a loop of calls would block the agent.
        await trio.lowlevel.checkpoint()
        default = self.parts.access.tokens.default
        if default and not request.acl_token:
            request = replaced(request, acl_token=default)
        answer: T = unpacked(await self.parts.dispatcher.answer(request))
        return answer

    @property
    def for_dns(self) -> Catalog:
        """The catalog for the DNS interface, which has a token of its own."""
        return ForDns(self, self.parts.access)

    @property
    def for_configured_services(self) -> Catalog:
        """The catalog with the present token for the services of the configuration file."""
        return self.with_token(self.parts.access.tokens.services)

    async def wait_leader(self) -> str:
        """Wait until a leader answers; return its name. Use trio's timeouts to limit the wait."""
        while True:
            try:
                await self.ask(GetNode(self.name))
                if self.parts.config.server:
                    leader = (await self.ask(Info())).leader
                else:
                    leader = unpacked(await self.parts.servers.ask(Info())).leader
            except Unavailable:
                continue
            if leader is not None:
                return str(leader)

    async def leave(self) -> None:
        """Leave the cluster: deregister all services, transfer leadership, and tell the others.

        An agent that stops without this looks like a crashed one: its node becomes critical, and
        its services stay in the catalog until it comes back. A server that leaves is removed from
        the voters; it may return with its data.
        """
        await self._leave_cluster()
        self.left.set()

    async def _leave_cluster(self) -> None:
        parts = self.parts
        try:
            with trio.move_on_after(LEAVE_SECONDS_MAX):
                await parts.registrations.clear()
        except CatalogError as error:
            log.warning("%s leaves with services registered: %s", self.name, error)
        await self.hand_over()
        await parts.membership.leave(voter=parts.replica is not None)
        if parts.pool is not None:
            with trio.move_on_after(LEAVE_SECONDS_MAX):
                await parts.pool.gossip.leave()

    async def hand_over(self) -> None:
        """Transfer leadership to another server if this one leads; call it before a restart."""
        if self.parts.autopilot is not None:
            with trio.move_on_after(LEAVE_SECONDS_MAX):
                await self.parts.autopilot.hand_over()

    def renew_certificates(self) -> datetime | None:
        """Check the TLS files, which new connections use; return when the certificate expires.

        Raises:
            ConfigError: the files do not fit each other, or others would refuse the certificate.

        """
        return None if self._trust is None else self._trust.check_own()

    def set_report_only(self, *, enabled: bool) -> None:
        """Change `AccessConfig.report_only` without a restart."""
        self.parts.access.set_report_only(enabled=enabled)

    def statistics(self) -> AgentStatistics:
        """Return numbers for monitoring."""
        parts = self.parts
        return AgentStatistics(
            parts.gossip.statistics(),
            len(parts.registrations.local.services),
            parts.network.incoming,
            parts.network.waiting,
            None if parts.replica is None else parts.replica.age,
            None if parts.pool is None else parts.pool.gossip.statistics(),
            Counter(state.status for state in parts.registrations.local.states.values()),
        )

    # Requests.

    @answers(InspectAgent)
    async def _inspect(self, _request: InspectAgent) -> AgentDetails:
        return AgentDetails(await self._info(Info()), self.parts.agents.me.to_member())

    @answers(Info, InspectCluster)
    async def _info(self, _request: Info | InspectCluster) -> AgentInfo:
        parts = self.parts
        return evolve(
            parts.membership.describe(self.server),
            services=len(parts.registrations.local.services),
            state=self._state,
            needs_token=parts.access.config.acl.denies,
        )

    @property
    def _state(self) -> str:
        servers = self.parts.servers
        if isinstance(servers, ServerRoute):
            return "running" if servers.handlers else servers.problem
        if self.parts.config.serverless:
            return "running"
        return "running" if self.parts.agents.servers else "no server is known"

    @answers(Leave)
    async def _leave_on_request(self, _request: Leave) -> None:
        """Leave the cluster, even if the caller disconnects; return after the agent has left."""
        done = trio.Event()

        async def leave_and_stop() -> None:
            await self._leave_cluster()
            done.set()
            await trio.sleep(RESPONSE_SECONDS)
            self.left.set()

        self._nursery.start_soon(leave_and_stop)
        await done.wait()

    @answers(ChangeKeyring)
    async def _change_keys(self, request: ChangeKeyring) -> Any:
        if not request.wan:
            gossip = self.parts.gossip
            if request.may_lock_out:  # after a restart of all servers only the catalog knows all
                read = Nodes(consistency=Consistency.STALE, acl_token=request.acl_token)
                nodes = (await self.parts.dispatcher.ask(read)).value
                refuse_lockout({one.node.name for one in nodes if one.health} - set(gossip.members))
            return await change_keys(gossip, request)
        if self.parts.pool is not None:
            return await change_keys(self.parts.pool.gossip, request)
        return await self.parts.wan.ask(request)

    @answers(ExecuteQuery)
    async def _execute(self, request: ExecuteQuery) -> Any:
        """Execute a prepared query; a server can also ask other data centres."""
        parts = self.parts
        if not request.agent and not request.datacenter:  # coordinates are local to a data centre
            request = evolve(request, agent=self.name)
        if parts.replica is None:
            return await parts.servers.ask(request)
        registry = parts.replica.registry

        async def here(one: Request[Any]) -> Any:
            return unpacked(await parts.servers.ask(one))

        def token_of(query_id: str) -> str:
            query = registry.tables.queries.get(query_id)
            return "" if query is None else query.token

        return await execute(
            request,
            here=here,
            anywhere=parts.dispatcher.ask,
            token_of=token_of,
            datacenter=parts.config.datacenter,
            random=self._random,
        )

    @answers(Reload)
    async def _reload(self, _request: Reload) -> tuple[str, ...]:
        if self.reloader is None:
            raise ValueError("this agent has no configuration file that it could reload")
        try:
            return await self.reloader()
        except ValueError as error:  # ConfigError, or a service that the agent refuses
            raise ConfigError(str(error)) from error

    @answers(Metrics)
    async def _metrics(self, _request: Metrics) -> str:
        try:
            from catalog.metrics import exposition  # noqa: PLC0415 - an extra
        except ModuleNotFoundError as error:
            raise ValueError("metrics need the extra: pip install 'quorumkit[metrics]'") from error
        return exposition(self)

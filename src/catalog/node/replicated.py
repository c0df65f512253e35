"""A replicated object on servers that form and repair their cluster by themselves.

`quorum.open_replica` needs a fixed list of servers. Here they find each other by gossip, and the
bootstrap and the autopilot are those of every registry (`catalog.cluster`). One port carries
gossip, Raft, the clients of `quorum.connect`, and the requests of operators.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from logging import WARNING
from random import Random
from typing import Any, Final, TypeVar

from attrs import define, evolve, frozen

import quorum
import rumor
from catalog.cluster.autopilot_task import Autopilot
from catalog.cluster.data_directory import open_data_directory
from catalog.cluster.keyring import change_keys
from catalog.cluster.membership import Membership, open_membership
from catalog.members import AgentInfo, ChangeKeyring, Info, KeysReport, Ready
from catalog.port.sockets import open_network
from catalog.config.agent import AgentConfig
from catalog.config.open_ports import agent_warnings
from catalog.errors import AgentFailed, ConfigError
from catalog.log import log_event
from catalog.rpc.dispatch import Dispatcher
from catalog.port.network import Network
from catalog.rpc.request import Handlers, Request, answered_by, answers, handlers_of
from quorumkit.cluster_ids import succeeds
from quorumkit.nursery import background_tasks
from quorumkit.system import require_trio

S = TypeVar("S")

FEATURES: Final = {"replicated-object": 1}
"""What these servers publish, so that they admit no server of a registry."""


@asynccontextmanager
async def open_replica(
    config: AgentConfig, state: S, *, discover: rumor.Discovery | None = None, **options: Any
) -> AsyncIterator[quorum.Replica[S]]:
    """Run a server with a replicated object for as long as the `async with` block.

    The block begins when the server belongs to a cluster: once `config.bootstrap_expect` servers
    have found each other, or an existing cluster has admitted it. Until then the log says what it
    waits for. A new server becomes a voter by itself, and takes the place of a dead one.

    Args:
        config: the settings of a server (`server=True`), without access control or `bind_wan`.
        state: a new object whose class marks its commands with `quorum.command`.
        discover: an async function that returns more addresses to join.
        options: `check` and `timeout`; see `quorum.open_replica`.

    Raises:
        ConfigError: the settings ask for something that a replicated object does not have.
        StartError: the port is in use, the directory belongs to another server, or no address in
            `config.join` answers.
        AgentFailed: an older server has the same name, or this one has the data from before a
            recovery of its cluster; the block was cancelled.
        quorum.QuorumError: the Raft server has failed; see `quorum.open_server`.

    """
    require_trio("catalog")
    _check(config)
    for warning in agent_warnings(config):
        log_event(WARNING, "unsafe_settings", "%(reason)s", reason=warning)
    random = Random()
    async with (
        open_data_directory(config) as home,
        open_network(config, config.trust()) as network,
        open_membership(config, network, home, features=FEATURES, random=random) as membership,
        background_tasks() as nursery,
    ):
        await membership.join(discover)
        requests = Requests(membership)
        nursery.start_soon(requests.serve, network, random)
        raft = await membership.bootstrap(requests.enter)
        async with (
            quorum.open_replica(
                config.name,
                state,
                storage=raft.storage,
                links=raft.links,
                config=config.raft,
                **options,
            ) as replica,
            background_tasks() as tasks,
        ):
            autopilot = Autopilot(
                replica.server,
                membership.agents,
                network.connections,
                config=lambda: config.autopilot,
                required=lambda: FEATURES,
            )
            tasks.start_soon(autopilot.run)
            requests.enter(Running(replica.server, handlers_of(autopilot), autopilot))

            async def follow() -> None:
                raise AgentFailed(await membership.follow(replica.server, raft.links))

            if succeeds(membership.agents.identity.id, replica.server.statistics().cluster_id):
                await follow()  # the block must not begin with the data from before a recovery
            tasks.start_soon(follow)
            yield replica


def _check(config: AgentConfig) -> None:
    if not config.server:
        raise ConfigError(
            "a replica is a server: set server=True. Other processes use it by quorum.connect"
        )
    if config.acl.enabled or config.bind_wan is not None:
        raise ConfigError(
            "a replicated object has neither access control nor other data centres: remove acl "
            "and bind_wan, or build a registry with open_node"
        )


@frozen
class Running:
    """The Raft server and its autopilot; see `catalog.rpc.forward.LocalServer`."""

    server: quorum.Server
    handlers: Handlers
    autopilot: Autopilot

    def outage(self) -> str:
        """Describe why there is no leader."""
        return self.autopilot.outage()

    async def wait_leader(self) -> str:
        """Wait until a leader is known, and return its name."""
        return await self.server.wait_leader()


@define(eq=False)
class Requests:
    """Answers the requests of joining servers and of operators."""

    _membership: Membership
    _state: Running | str = "the servers have not found each other yet"

    def enter(self, state: Running | str) -> None:
        """Note that the server takes part in Raft, or the reason why it does not yet."""
        self._state = state

    async def serve(self, network: Network, random: Random) -> None:
        """Answer requests until cancelled."""
        config = self._membership.config
        servers = self._membership.route(lambda: self._state, network.connections, random)
        handlers = handlers_of(self._membership, self)
        dispatcher = Dispatcher(config.datacenter, handlers, servers=servers, wan=NoDatacenters())
        await network.serve(dispatcher.answer, [*handlers, *answered_by(Autopilot)])

    @answers(Info)
    async def _info(self, _request: Info) -> AgentInfo:
        if isinstance(self._state, str):
            return evolve(self._membership.describe(None), state=self._state)
        return evolve(self._membership.describe(self._state.server), state="running")

    @answers(Ready)
    async def _ready(self, request: Ready) -> str:
        if mismatch := request.mismatch(self._membership.config.name):
            return mismatch
        state = self._state
        return state if isinstance(state, str) else state.autopilot.why_not_ready()

    @answers(ChangeKeyring)
    async def _change_keys(self, request: ChangeKeyring) -> KeysReport:
        if request.wan:
            await NoDatacenters().ask(request)
        return await change_keys(self._membership.gossip, request, self._membership.config)


class NoDatacenters:
    """The route to other data centres, which a replicated object does not have."""

    async def ask(self, request: Request[Any], *, no_forward: bool = False) -> Any:  # noqa: ARG002
        """Raise `ValueError`."""
        raise ValueError("a replicated object has no other data centres")

"""The task that bootstraps a cluster with other servers, or joins an existing one.

`catalog.cluster.bootstrap` decides the steps. Here each step is first made durable, and then
published by gossip.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from itertools import cycle
from typing import TYPE_CHECKING, Final

import trio
from attrs import Factory, define, evolve

import rumor
from catalog.cluster.bootstrap import BootstrapState, Pending, advance
from catalog.cluster.data_directory import DataDirectory
from catalog.cluster.members import KnownAgents
from catalog.cluster.operator import AddServer, Peers
from catalog.config.agent import AgentConfig
from catalog.errors import AgentFailed, CatalogError, StartError
from catalog.rpc.connections import Connections
from catalog.rpc.network import Network
from quorumkit.addresses import format_address

if TYPE_CHECKING:
    from quorum.net.link import Link

log = logging.getLogger("catalog")

JOIN_SECONDS: Final = 2.0
"""Pause between two attempts to join."""
JOIN_SECONDS_MAX: Final = 15.0
"""Limit for one server's answer: it may have to wait for a leader first."""
LOOK_SECONDS, LOOK_SECONDS_MAX = 0.05, 2.0
"""Pause between two requests for the Raft configuration, and the limit for an answer."""
CALL_SECONDS, CALL_SECONDS_MAX = 0.25, 1.0
"""Pause between two calls to a sole founder that is gone, and the limit for its answer."""
LOGGED_MAX: Final = 8
"""The number of recent messages that are not logged again."""


@define(eq=False)
class BootstrapTask:
    """Bootstraps a cluster or joins one."""

    _config: AgentConfig
    _home: DataDirectory
    _gossip: rumor.Agent
    _agents: KnownAgents
    _network: Network
    _refusal: str = ""
    """The reason why the last request to join failed."""
    _logged: deque[str] = Factory(lambda: deque(maxlen=LOGGED_MAX))

    async def run(self, waiting: Callable[[str], None]) -> BootstrapState:
        """Return once the server can take part in Raft; call `waiting` with what it waits for."""
        while (waits := await self._advance()) is not None:
            self._log(waits.text, logging.ERROR if waits.problem else logging.INFO)
            waiting((waits.servers and self._refusal) or waits.text)
            if await self._join(waits.servers, waiting):
                continue
            with trio.move_on_after(JOIN_SECONDS if waits.servers else CALL_SECONDS):
                await self._agents.wait_change()
        return self._home.state

    async def _advance(self) -> Pending | None:
        """Take the steps that are possible now; return what to wait for then."""
        config, home = self._config, self._home
        while True:
            servers = [
                known
                for known in self._agents.known.values()
                if known.server and known.metadata.datacenter == config.datacenter
            ]
            state, waits = advance(
                home.state,
                config.bootstrap_expect,
                servers,
                expects_call=self._network.expects_call,
            )
            if state == home.state:
                return waits
            await self._save(state)
            if names := ", ".join(voter.name for voter in state.voters):
                step = "have agreed" if state.agreed else "are chosen"
                log.info("%s: the initial voters %s %s", config.name, names, step)

    async def _join(self, servers: tuple[str, ...], waiting: Callable[[str], None]) -> bool:
        """Ask these servers, one after the other, to be admitted; return whether one did."""
        features = self._agents.me.metadata.features
        for name in servers:
            known = self._agents.known.get(name)
            if known is None:
                continue
            request = AddServer(self._config.name, known.metadata.digest, features)
            try:
                admission = await self._network.connections.call(
                    known.address, request, timeout=JOIN_SECONDS_MAX
                )
            except (CatalogError, ValueError) as error:
                text = self._refusal = f"{name} does not admit {self._config.name} yet: {error}"
                self._log(text, logging.ERROR if isinstance(error, ValueError) else logging.INFO)
                waiting(text)
            else:
                await self._save(evolve(self._home.state, admission=admission, agreed=True))
                log.info("%s: admitted by %s", self._config.name, name)
                return True
        return False

    async def _save(self, state: BootstrapState) -> None:
        await self._home.remember(state)
        metadata = evolve(self._agents.me.metadata, digest=state.digest, agreed=state.agreed)
        try:
            await self._gossip.set_meta(metadata.to_meta())
        except rumor.MetaTooLarge as error:
            raise StartError(f"shorten the setting `meta`: {error}") from error

    def _log(self, text: str, level: int) -> None:
        if text not in self._logged:
            self._logged.append(text)
            log.log(level, "%s", text)


async def follow_servers(name: str, home: DataDirectory, agents: KnownAgents, links: Link) -> None:
    """Tell the Raft links of server `name` the others' addresses, and save them for a restart.

    A server that does not take part in Raft yet answers no connection. The links do not get its
    address, because they would wait for it before a bootstrap (see `quorum.net.link.FindsCluster`).
    """
    while True:
        others = {
            other: format_address(address)
            for other, address in agents.servers.items()
            if other != name
        }
        for other, address in others.items():
            if agents.known[other].metadata.agreed:
                links.learn(other, address)
        seeds = tuple(sorted(others.values()))
        if seeds and seeds != home.state.seeds:
            try:
                await home.remember(evolve(home.state, seeds=seeds))
            except OSError as error:
                raise AgentFailed(str(error)) from error
            continue  # there may have been changes meanwhile
        await agents.wait_change()


async def call_founders(gossip: rumor.Agent, agents: KnownAgents) -> None:
    """Keep calling the servers that are gone, and that would bootstrap alone with an empty disk.

    Raft stops calling a server when it is removed, and gossip tries failed members too rarely.
    The calls go on until it takes part in Raft: it may refute its failure, and still know nobody.
    """
    while True:
        gone = {
            name: one.address
            for name, one in agents.known.items()
            if one.metadata.expect == 1
            and not (one.alive and one.metadata.agreed)
            and name != gossip.name
        }
        if not gone or not agents.me.alive:
            await agents.wait_change()
            continue
        with trio.move_on_after(CALL_SECONDS_MAX), suppress(rumor.JoinFailed, rumor.AgentClosed):
            await gossip.rejoin(gone)
        await trio.sleep(CALL_SECONDS)


async def wait_removed(name: str, agents: KnownAgents, connections: Connections) -> None:
    """Wait until the others have removed server `name` from the Raft configuration.

    Until then its vote may be needed. The last server is never removed.
    """
    others = [address for other, address in agents.servers.items() if other != name]
    for address in cycle(others):  # the removed server itself may never learn of it
        with suppress(CatalogError):
            report = await connections.call(address, Peers(), timeout=LOOK_SECONDS_MAX)
            if name not in [peer.name for peer in report.peers]:
                return
        await trio.sleep(LOOK_SECONDS)

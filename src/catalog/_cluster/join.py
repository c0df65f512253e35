"""Joining the cluster when an agent starts."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from logging import INFO, WARNING
from typing import Final

import trio

import rumor
from catalog._cluster.config.agent import AgentConfig
from catalog._cluster.log import log_event
from catalog._cluster.members import KnownAgents
from catalog._cluster.rpc.connections import Connections
from catalog._cluster.rpc.identity import OtherCluster
from catalog._cluster.status import AgentStatus
from catalog.errors import QuorumError, StartError
from quorumkit._tasks.outage import Outage
from rumor import resolve, seed_text

RETRY_SECONDS: Final = 0.25
"""Pause between two attempts."""
ANSWER_SECONDS: Final = 1.0
"""The timeout for asking an agent to which data centre it belongs."""
ASKED_MAX: Final = 2
"""The number of a seed's addresses that are asked."""
OTHER_DATACENTERS: Final = (
    "Servers of several data centres join by retry_join_wan, or with catalog join --wan"
)


async def join_cluster(
    config: AgentConfig,
    gossip: rumor.Agent,
    connections: Connections,
    discover: rumor.Discovery | None = None,
    *,
    was_member: bool = False,
) -> bool:
    """Join through the addresses in `config.join`.

    All of them are resolved at each attempt. The agent is a member as soon as one other agent has
    answered, or has joined this one: servers that start together may each name another one that
    does not run yet. An agent that `was_member` before its restart needs no answer.

    Returns:
        False if the agent is alone although its seeds name others.

    Raises:
        StartError: none answered within `config.retry_join` seconds, or the agents there belong to
            another data centre.

    """
    seeds: Sequence[rumor.Seed] = config.join if discover is None else (*config.join, discover)
    deadline = trio.current_time() + config.retry_join
    outage = Outage()
    while True:
        try:
            answered = await gossip.join(seeds)
        except rumor.JoinFailed as error:
            problem = str(error)
        else:
            if answered or not seeds or config.server or config.serverless or was_member:
                return True  # if it has reached only itself, it waits for the others to join it
            problem = "it leads only to this agent itself"
        if len(gossip.members) > 1:
            return True
        if config.serverless:
            # The others may start later; gossip tries them again.
            log_event(WARNING, "join_problem", "%(reason)s", reason=problem)
            return False
        text = await other_cluster(config, connections, seeds)
        if was_member:
            log_event(WARNING, "join_problem", "%(reason)s", reason=text or problem)
            return False
        if text:
            raise StartError(text)
        where = ", ".join(map(seed_text, seeds))
        # Check again, because another agent may have joined this one meanwhile.
        if trio.current_time() >= deadline and len(gossip.members) == 1:
            raise StartError(
                f"no agent answers at {where}: start an agent there first, and see that its "
                f"cluster is {config.cluster!r} and its data centre {config.datacenter!r}, and "
                f"that both have the same secret, if any ({problem})"
            )
        if outage.failed(problem, trio.current_time()):
            text = (
                "no agent answers yet at %(seeds)s, or it has another secret; "
                "trying again (%(error)s)"
            )
            log_event(INFO, "join_waits", text, seeds=where, error=problem)
        await trio.sleep(RETRY_SECONDS)


class InboundGossipFilter:
    """Ignores gossip calls that name a cluster, until this agent knows the ID of its own cluster.

    Such a call may be meant for a former member of another cluster, which had this agent's name and
    address. But it may also come from a member of our own pool that has just learned the ID. So
    after each call, this agent asks the members that it knows, which tell it the ID if there is
    one.
    """

    def __init__(self, gossip: rumor.Agent, agents: KnownAgents) -> None:
        self.awaits_former_cluster: Callable[[], bool] = lambda: False
        """Returns true while calls are accepted anyway, as in bootstrap mode without data."""
        self._gossip = gossip
        self._agents = agents
        self._first_contact_event = trio.Event()
        gossip.filter_inbound(self._accepts_inbound)

    def _accepts_inbound(self) -> bool:
        self._first_contact_event.set()
        return self.awaits_former_cluster()

    async def run(self) -> None:
        """Ask the fellow members after each call, until the ID is known."""
        agents = self._agents
        while not agents.identity.id:
            await self._first_contact_event.wait()
            self._first_contact_event = trio.Event()
            others = [
                agent for agent in agents.known.values() if agent.alive and agent is not agents.me
            ]
            asked = [agent for agent in others if agent.server] or others
            with trio.move_on_after(ANSWER_SECONDS), suppress(rumor.JoinFailed, rumor.AgentClosed):
                await self._gossip.rejoin({agent.name: agent.address for agent in asked})
            await trio.sleep(RETRY_SECONDS)


async def other_cluster(
    config: AgentConfig, connections: Connections, seeds: Sequence[rumor.Seed]
) -> str:
    """Return an error text if a seed belongs to another cluster or data centre, or else ""."""
    for seed in seeds:
        try:
            addresses = await resolve(seed)
        except OSError:
            continue
        for address in addresses[:ASKED_MAX]:
            try:
                with trio.fail_after(ANSWER_SECONDS):
                    info = await connections.call(address, AgentStatus.info)
            except (QuorumError, trio.TooSlowError) as error:
                if isinstance(error.__cause__, OtherCluster):
                    return (
                        f"the agent at {seed_text(seed)} is not joined: {error.__cause__}. Check "
                        f"with `catalog operator peers` which cluster is the current one. To move "
                        f"an agent there, stop it, move its data_dir aside, and start it with a "
                        f"member of that cluster in `join`. {OTHER_DATACENTERS}"
                    )
                continue  # no agent runs there, or it refuses this one
            if info.datacenter != config.datacenter:
                return (
                    f"the agent at {seed_text(seed)} belongs to data centre {info.datacenter!r}, "
                    f"this one to {config.datacenter!r}. {OTHER_DATACENTERS}"
                )
            break
    return ""

"""Joining the cluster when an agent starts."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from logging import INFO, WARNING
from random import Random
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
from quorumkit._tasks.backoff import pauses
from quorumkit._tasks.outage import Outage
from rumor import resolve, seed_text

RETRY_SECONDS: Final = (0.1, 0.25)
"""The first and the longest pause between two attempts to join."""
ASK_INTERVAL_SECONDS: Final = 0.25
"""The shortest time between two requests for the cluster ID; see `InboundGossipFilter`."""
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
    was_member: bool,
    random: Random,
) -> bool:
    """Join through the addresses in `config.join`, which are resolved at each attempt.

    An agent that is serverless, or that `was_member` before its restart, makes one attempt and then
    starts alone. The others may start later, and gossip keeps trying to reach them.

    Args:
        config: the agent's settings.
        gossip: the agent's gossip.
        connections: used to ask a seed why it cannot be joined.
        discover: returns further addresses to join.
        was_member: the agent has belonged to a cluster before.
        random: the source of jitter for the retries.

    Returns:
        False if the agent is alone although its seeds name others.

    Raises:
        StartError: the agent may not start alone, and no agent answered within `config.retry_join`
            seconds, or a seed belongs to another cluster or data centre.

    """
    seeds: Sequence[rumor.Seed] = config.join if discover is None else (*config.join, discover)
    may_start_alone = config.serverless or was_member
    if not may_start_alone:
        await _join_with_retries(config, gossip, connections, seeds, random)
        return True
    problem = await _try_to_join(gossip, seeds, may_be_first=True)
    if problem is None:
        return True
    if not config.serverless:
        problem = await describe_foreign_seed(config, connections, seeds) or problem
    log_event(WARNING, "join_problem", "%(reason)s", reason=problem)
    return False


async def _join_with_retries(
    config: AgentConfig,
    gossip: rumor.Agent,
    connections: Connections,
    seeds: Sequence[rumor.Seed],
    random: Random,
) -> None:
    """Try to join until an attempt succeeds.

    Raises:
        StartError: the agent is still alone after `config.retry_join` seconds, or a seed belongs to
            another cluster or data centre.

    """
    deadline = trio.current_time() + config.retry_join
    outage = Outage()
    retry_delays = pauses(*RETRY_SECONDS, random)
    while True:
        problem = await _try_to_join(gossip, seeds, may_be_first=config.server)
        if problem is None:
            return
        if mismatch := await describe_foreign_seed(config, connections, seeds):
            raise StartError(mismatch)
        seed_list = ", ".join(map(seed_text, seeds))
        is_alone = len(gossip.members) == 1  # another agent may have joined this one meanwhile
        if is_alone and trio.current_time() >= deadline:
            raise StartError(
                f"no agent answers at {seed_list}: start an agent there first. Check that its "
                f"cluster is {config.cluster!r}, that its data centre is {config.datacenter!r}, "
                f"and that both agents have the same secret, if any ({problem})"
            )
        if outage.failed(problem, trio.current_time()):
            text = (
                "no agent answers yet at %(seeds)s, or the agent there has a different secret; "
                "trying again (%(error)s)"
            )
            log_event(INFO, "join_waits", text, seeds=seed_list, error=problem)
        await trio.sleep(next(retry_delays))


async def _try_to_join(
    gossip: rumor.Agent, seeds: Sequence[rumor.Seed], *, may_be_first: bool
) -> str | None:
    """Make one attempt to join; return `None` if it succeeds, or else the reason.

    It also succeeds if another agent has joined this one, because servers that start together may
    each name one that is not running yet. With `may_be_first`, it even succeeds if the seeds lead
    only to this agent, which the others will join later.
    """
    try:
        answered = await gossip.join(seeds)
    except rumor.JoinFailed as error:
        problem = str(error)
    else:
        if answered or not seeds or may_be_first:
            return None
        problem = "the address leads only to this agent itself"
    is_alone = len(gossip.members) == 1
    return problem if is_alone else None


async def try_to_rejoin(
    gossip: rumor.Agent, addresses: Mapping[str, rumor.Address], *, timeout: float
) -> None:
    """Contact former members, given by name, for at most `timeout` seconds. Ignore a failure."""
    with trio.move_on_after(timeout), suppress(rumor.JoinFailed, rumor.AgentClosed):
        await gossip.rejoin(addresses)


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
        self._was_called = trio.Event()
        gossip.filter_inbound(self._accepts_inbound)

    def _accepts_inbound(self) -> bool:
        """Wake `run` because a call has arrived, and return whether to accept that call."""
        self._was_called.set()
        return self.awaits_former_cluster()

    async def run(self) -> None:
        """After each inbound call, ask the known members for the cluster ID, until it is known."""
        while not self._agents.identity.id:
            await self._was_called.wait()
            self._was_called = trio.Event()
            await try_to_rejoin(self._gossip, self._members_to_ask(), timeout=ANSWER_SECONDS)
            await trio.sleep(ASK_INTERVAL_SECONDS)

    def _members_to_ask(self) -> dict[str, rumor.Address]:
        """Return the addresses of the other live servers, or of the clients if there are none."""
        agents = self._agents
        others = [
            agent for agent in agents.known.values() if agent.alive and agent is not agents.me
        ]
        servers = [agent for agent in others if agent.server]
        chosen = servers or others
        return {agent.name: agent.address for agent in chosen}


async def describe_foreign_seed(
    config: AgentConfig, connections: Connections, seeds: Sequence[rumor.Seed]
) -> str | None:
    """Return an error message if a seed belongs to another cluster or data centre."""
    for seed in seeds:
        try:
            datacenter = await _ask_datacenter(connections, seed)
        except OtherCluster as error:
            return (
                f"the agent at {seed_text(seed)} cannot be joined: {error}. Check "
                f"with `catalog operator peers` which cluster is the current one. To move "
                f"an agent there, stop it, move its data_dir aside, and start it with a "
                f"member of that cluster in `join`. {OTHER_DATACENTERS}"
            )
        if datacenter is not None and datacenter != config.datacenter:
            return (
                f"the agent at {seed_text(seed)} belongs to data centre {datacenter!r}, "
                f"but this agent belongs to {config.datacenter!r}. {OTHER_DATACENTERS}"
            )
    return None


async def _ask_datacenter(connections: Connections, seed: rumor.Seed) -> str | None:
    """Return the data centre of the agent at a seed, or `None` if no agent answers there.

    Raise `OtherCluster` if the agent belongs to another cluster.
    """
    try:
        addresses = await resolve(seed)
    except OSError:
        return None
    for address in addresses[:ASKED_MAX]:
        try:
            with trio.fail_after(ANSWER_SECONDS):
                info = await connections.call(address, AgentStatus.info)
        except (QuorumError, trio.TooSlowError) as error:
            if isinstance(error.__cause__, OtherCluster):
                raise error.__cause__ from None
            continue  # no agent runs there, or it refuses this one
        return info.datacenter
    return None

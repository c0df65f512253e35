"""Joining the cluster when an agent starts."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from typing import Final

import trio

import rumor
from catalog.cluster.bootstrap import BootstrapState
from catalog.cluster.requests import Info
from catalog.config.agent import AgentConfig
from catalog.errors import CatalogError, StartError
from catalog.rpc.connections import Connections
from rumor.seeds import ResolveError, resolve, seed_text

log = logging.getLogger("catalog")

RETRY_SECONDS: Final = 0.25
"""Pause between two attempts."""
ANSWER_SECONDS: Final = 1.0
"""The timeout for asking an agent to which data centre it belongs."""
ASKED_MAX: Final = 2
"""The number of a seed's addresses that are asked."""


async def join_cluster(
    config: AgentConfig,
    gossip: rumor.Agent,
    connections: Connections,
    state: BootstrapState,
    discover: rumor.Discovery | None = None,
    *,
    was_member: bool = False,
) -> bool:
    """Join through the addresses in `config.join` and those known from before a restart.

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
    give_up = trio.current_time() + config.retry_join
    is_logged = False
    while True:
        try:
            answered = await gossip.join((*seeds, *state.seeds))
        except rumor.JoinFailed as error:
            problem = str(error)
        else:
            if answered or not seeds or config.server or config.serverless or was_member:
                return True  # if it has reached only itself, it waits for the others to join it
            problem = "it leads only to this agent itself"
        if len(gossip.members) > 1:
            return True
        if not seeds or state.agreed or config.serverless:
            log.warning("%s", problem)  # the others may start later; gossip tries them again
            return not seeds
        if text := await other_datacenter(config, connections, seeds):
            raise StartError(text)
        if was_member:
            log.warning("%s", problem)
            return False
        where = ", ".join(map(seed_text, seeds))
        if trio.current_time() >= give_up and len(gossip.members) == 1:  # else one joined meanwhile
            raise StartError(
                f"no agent answers at {where}: start an agent there first, and see that its "
                f"cluster is {config.cluster!r} and its data centre {config.datacenter!r} "
                f"({problem})"
            )
        if not is_logged:
            log.info("no agent answers yet at %s; trying again (%s)", where, problem)
        is_logged = True
        await trio.sleep(RETRY_SECONDS)


async def other_datacenter(
    config: AgentConfig, connections: Connections, seeds: Sequence[rumor.Seed]
) -> str:
    """Return an error text if an agent there belongs to another data centre, else an empty one."""
    for seed in seeds:
        try:
            addresses = await resolve(seed)
        except ResolveError:
            continue
        for address in addresses[:ASKED_MAX]:
            try:
                info = await connections.call(address, Info(), timeout=ANSWER_SECONDS)
            except CatalogError:
                continue  # no agent runs there, or it refuses this one
            if info.datacenter != config.datacenter:
                return (
                    f"the agent at {seed_text(seed)} belongs to data centre {info.datacenter!r}, "
                    f"this one to {config.datacenter!r}: servers of several data centres join by "
                    f"retry_join_wan, or with catalog join --wan"
                )
            break
    return ""

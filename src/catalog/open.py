"""Opening an agent on this machine: `catalog.compose` with sockets, TLS and files."""

from __future__ import annotations

import logging
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

from attrs import evolve

import rumor
from catalog.agent import Agent
from catalog.cluster.data_directory import open_data_directory
from catalog.cluster.sockets import open_network
from catalog.compose import compose
from catalog.config.agent import AgentConfig, format_address
from catalog.config.node_id import with_node_id
from catalog.config.open_ports import agent_warnings

log = logging.getLogger("catalog")


@asynccontextmanager
async def open_catalog(
    config: AgentConfig, *, discover: rumor.Discovery | None = None
) -> AsyncIterator[Agent]:
    """Run an agent until the block ends.

    A server is ready before its cluster has formed: requests are held for `config.hold` seconds.
    Use `Agent.wait_leader` to wait for longer.

    `discover` is an async function that returns more addresses to join, for example from the API of
    a cloud. It is called at each attempt.

    Raises:
        StartError: the agent cannot start: its port is in use, its directory belongs to another
            agent or cluster, or no address in `join` answers.
        AgentFailed: the agent had to stop; the block was cancelled.

    """
    config = with_node_id(config)
    async with AsyncExitStack() as stack:
        trust = config.trust()
        for warning in agent_warnings(config):
            log.warning("%s", warning)
        home = await stack.enter_async_context(open_data_directory(config))
        network = await stack.enter_async_context(open_network(config, trust))
        wan = None
        if config.bind_wan is not None:
            wan = await stack.enter_async_context(open_network(config, trust, config.bind_wan))
            config = evolve(config, advertise_wan=format_address(wan.address))
        agent = compose(
            config, network, home, wan=wan, trust=trust, discover=discover, wall_clock=time.time
        )
        yield await stack.enter_async_context(agent)

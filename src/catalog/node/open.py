"""Opening a node on this machine: `catalog.node.compose` with sockets, TLS and files."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from logging import WARNING

from attrs import evolve

import rumor
from catalog.cluster.data_directory import open_data_directory
from catalog.port.sockets import open_network
from catalog.config.agent import AgentConfig
from catalog.config.node_id import with_node_id
from catalog.config.open_ports import agent_warnings
from catalog.config.tls import Trust
from catalog.log import log_event
from catalog.node.compose import compose
from catalog.node.feature import Feature
from catalog.node.running import Reloader, RunningNode
from quorumkit.addresses import format_address
from quorumkit.system import require_trio


@asynccontextmanager
async def open_node(
    config: AgentConfig,
    *features: Feature,
    discover: rumor.Discovery | None = None,
    reload: Reloader | None = None,
) -> AsyncIterator[RunningNode]:
    """Run a member of a cluster with these features until the block ends.

    A server is ready before its cluster has formed: requests are held for `config.hold` seconds.
    Use `RunningNode.wait_leader` to wait for longer. At the end of the block a leader hands over,
    and a server saves its state, so that no old command runs again at its next start.

    Args:
        config: the settings; they say whether the node is a server, and where it finds the others.
        features: what the registry offers, each one after those that it uses.
        discover: an async function that returns more addresses to join, for example from the API
            of a cloud. It is called at each attempt.
        reload: an async function that reads the program's configuration again (`catalog reload`),
            and returns a line for each change.

    Raises:
        ConfigError: the features do not fit each other or the settings.
        StartError: the node cannot start: its port is in use, its directory belongs to another
            node or cluster, or no address in `join` answers.
        AgentFailed: the node had to stop; the block was cancelled.

    """
    require_trio("catalog")
    config = with_node_id(config)
    async with AsyncExitStack() as stack:
        trust = config.trust()
        for warning in agent_warnings(config):
            log_event(WARNING, "unsafe_settings", "%(reason)s", reason=warning)
        home = await stack.enter_async_context(open_data_directory(config))
        network = await stack.enter_async_context(open_network(config, trust))
        wan = None
        if config.bind_wan is not None:
            wan = await stack.enter_async_context(open_network(config, trust, config.bind_wan))
            config = evolve(config, advertise_wan=format_address(wan.address))
        node = compose(
            config,
            features,
            network,
            home,
            wan=wan,
            trust=trust if isinstance(trust, Trust) else None,
            discover=discover,
            reload=reload,
            wall_clock=time.time,
        )
        running = await stack.enter_async_context(node)
        yield running
        await running.hand_over()

"""Opens an agent on this machine: `catalog._agent.compose` with sockets, TLS and files."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator, Iterable
from contextlib import AsyncExitStack, asynccontextmanager

from attrs import evolve

import rumor
from catalog._agent.agent import Agent, LeaderWork, for_node
from catalog._agent.compose import compose
from catalog._agent.control import Reloader
from catalog._agent.running import NodeOptions
from catalog._calls.lookup_deltas import LOOKUP_DELTAS
from catalog._cluster.config.agent import AgentConfig
from catalog._cluster.config.node_id import with_node_id
from catalog._cluster.config.open_ports import check_protection
from catalog._cluster.config.tls import SecretTls
from catalog._cluster.data_directory import open_data_directory
from catalog._cluster.sockets import open_network
from catalog._registry.base import BaseRegistry
from catalog._registry.standard import Registry
from quorumkit._net.addresses import format_address
from quorumkit._system import require_trio


@asynccontextmanager
async def open_catalog(
    config: AgentConfig,
    registry: BaseRegistry | None = None,
    *,
    on_leader: Iterable[LeaderWork] = (),
    discover: rumor.Discovery | None = None,
    reload: Reloader | None = None,
) -> AsyncIterator[Agent]:
    """Run an agent for the duration of the block.

    A server enters the block before its cluster has formed, and calls wait up to `config.timeout`
    seconds for a leader. Use `Agent.wait_leader` to wait longer. On exit, a leader transfers
    leadership, and a server saves its state so that it replays no commands on its next start.

    Args:
        config: the settings, including whether the agent is a server and which agents to join.
        registry: a fresh instance of the replicated class, by default `Registry()`. All agents in a
            cluster must use the same class. From then on, access it only through the agent.
        on_leader: async functions that run only on the leader: on election, after membership
            changes, and again after the number of seconds they return. Each receives the agent,
            whose commands and queries then need no token, and is cancelled if leadership is lost.
        discover: an async function that returns more addresses to join, for example from a cloud
            provider's API. It is called on every attempt.
        reload: an async function that reloads the program's configuration (`catalog reload`) and
            returns a line for each change.

    Raises:
        ConfigError: the agent would be open to other machines without a secret, TLS or `insecure`.
        StartError: the agent cannot start: its port is in use, its directory belongs to another
            agent or cluster, or no address in `join` answers.
        AgentFailed: the agent had to stop; the block was cancelled.

    """
    require_trio("catalog")
    check_protection(config)
    config = with_node_id(config)
    tls = config.load_tls()
    renewable_tls = None if isinstance(tls, SecretTls) else tls  # a secret needs no renewal
    options = NodeOptions(
        on_leader=[for_node(work) for work in on_leader],
        tls=renewable_tls,
        wall_clock=time.time,
    )
    if registry is None:
        registry = Registry()
    async with AsyncExitStack() as stack:
        data_dir = await stack.enter_async_context(open_data_directory(config))
        network = await stack.enter_async_context(open_network(config, tls, deltas=LOOKUP_DELTAS))
        wan = None
        if config.bind_wan is not None:
            wan = await stack.enter_async_context(
                open_network(config, tls, config.bind_wan, deltas=LOOKUP_DELTAS)
            )
            config = evolve(config, advertise_wan=format_address(wan.address))
        node_context = compose(
            config, registry, network, data_dir, options, wan=wan, discover=discover, reload=reload
        )
        node = await stack.enter_async_context(node_context)
        yield Agent(node)

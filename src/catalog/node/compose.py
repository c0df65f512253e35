"""The composition of a node, given a network and a disk; the clock is trio's.

`catalog.node.open` passes sockets and files. The simulation passes models of them, with a clock
of its own, and so runs the same composition.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager
from functools import partial
from random import Random
from typing import Final

import trio

import rumor
from catalog.cluster.data_directory import DataDirectory
from catalog.cluster.membership import open_membership
from catalog.cluster.settings import AUTOPILOT_TABLE, SetAutopilotConfig
from catalog.config.agent import AgentConfig
from catalog.config.tls import Trust
from catalog.node.feature import Feature, requests_of
from catalog.node.running import Reloader, RunningNode, kernel_requests
from catalog.node.server import ServerPlan
from catalog.port.network import Network
from catalog.store.schema import FeatureSet
from catalog.store.store import ReplicatedStore
from catalog.wan.pool import open_pool
from quorumkit.nursery import background_tasks

CLUSTER: Final = Feature("cluster", [AUTOPILOT_TABLE], [SetAutopilotConfig])
"""The kernel's own part of the replicated state."""


@asynccontextmanager
async def compose(
    config: AgentConfig,
    features: Sequence[Feature],
    network: Network,
    home: DataDirectory,
    *,
    wan: Network | None = None,
    trust: Trust | None = None,
    discover: rumor.Discovery | None = None,
    reload: Reloader | None = None,
    random: Random | None = None,
    machine: Callable[[Sequence[Feature]], ReplicatedStore] = ReplicatedStore,
    wall_clock: Callable[[], float] = trio.current_time,
) -> AsyncIterator[RunningNode]:
    """Run a node until the block ends.

    Args:
        config: its settings.
        features: what it offers.
        network: its transports in the gossip pool of its data centre.
        home: its disk.
        wan: its transports in the WAN gossip pool; `None`: it is not in it.
        trust: the certificates that `RunningNode.renew_certificates` reads again.
        discover: returns more addresses to join.
        reload: answers `Reload`.
        random: the source of all random decisions.
        machine: makes the replicated state machine.
        wall_clock: returns the time of day, in seconds since 1970.

    Raises:
        ConfigError: the features do not fit each other or the settings.
        StartError: the node cannot run with these settings, or no address in `join` answers.
        AgentFailed: the server had to stop; the block was cancelled.

    """
    random = random or Random()
    versions = FeatureSet((CLUSTER, *features)).supported
    requests = requests_of(kernel_requests(), features)
    server = ServerPlan(
        partial(machine, (CLUSTER, *features)),
        parts=[part for feature in features for part in feature.on_server],
        leader_work=[work for feature in features for work in feature.on_leader],
    )
    async with AsyncExitStack() as stack:
        pool = None
        if wan is not None:
            pool = await stack.enter_async_context(open_pool(config, wan, random))
        membership = await stack.enter_async_context(
            open_membership(config, network, home, features=versions, random=random)
        )
        exits = stack.enter_context(ExitStack())
        nursery = await stack.enter_async_context(background_tasks())
        node = RunningNode(
            membership,
            features,
            requests,
            parts=[part for feature in features for part in feature.on_agent],
            server=server,
            network=network,
            pool=pool,
            nursery=nursery,
            exits=exits,
            random=random,
            wall_clock=wall_clock,
            trust=trust,
            reload=reload,
        )
        await membership.join(discover)
        await node.start()
        yield node

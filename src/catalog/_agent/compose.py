"""Assembles a node from a network and a disk, using trio's clock.

`open_catalog` passes sockets and files. `catalog.testing` passes simulated ones, so tests run the
same code.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager
from dataclasses import is_dataclass
from random import Random

import rumor
from catalog._agent.control import AgentControl, Reloader
from catalog._agent.running import NodeOptions, RunningNode
from catalog._agent.wan.pool import open_pool
from catalog._cluster.config.agent import AgentConfig
from catalog._cluster.data_directory import DataDirectory
from catalog._cluster.membership import open_membership
from catalog._cluster.rpc.network import Network
from catalog._registry.base import BaseRegistry
from catalog._registry.calls import check_reactions
from catalog.errors import ConfigError
from quorumkit._tasks.nursery import background_tasks


@asynccontextmanager
async def compose(
    config: AgentConfig,
    registry: BaseRegistry,
    network: Network,
    data_dir: DataDirectory,
    options: NodeOptions = NodeOptions(),  # noqa: B008 - a frozen value
    *,
    wan: Network | None = None,
    discover: rumor.Discovery | None = None,
    reload: Reloader | None = None,
    random: Random | None = None,
) -> AsyncIterator[RunningNode]:
    """Run a node until the block ends. `open_catalog` describes the arguments and the errors.

    `network` connects the node to its own data centre, and `wan` to the other data centres.
    """
    _check_registry(registry)
    random = random or Random()
    async with AsyncExitStack() as stack:
        pool = None
        if wan is not None:
            pool = await stack.enter_async_context(open_pool(config, wan, random))
        membership = await stack.enter_async_context(
            open_membership(config, network, data_dir, random=random)
        )
        exits = stack.enter_context(ExitStack())
        nursery = await stack.enter_async_context(background_tasks())
        node = RunningNode(
            membership, registry, options, pool=pool, nursery=nursery, exits=exits, random=random
        )
        node.offers.add(AgentControl(node, reload))
        await membership.join(discover)
        await node.start()
        yield node


def _check_registry(registry: object) -> None:
    """Raise `ConfigError` for the common mistakes in an application's registry."""
    if not isinstance(registry, BaseRegistry):
        raise ConfigError(
            f"the registry must be a new instance of a subclass of BaseRegistry, such as "
            f"`Registry()`, not {registry!r:.100}"
        )
    has_base_fields = hasattr(registry, "tokens")  # any field of `BaseRegistry` would do
    if is_dataclass(registry) and not has_base_fields:
        raise ConfigError(
            f"{type(registry).__name__} is a dataclass, which does not initialise the fields of "
            f"its base class: replace `@dataclass` by `@attrs.define`, and "
            f"`field(default_factory=Table)` by `attrs.Factory(Table)`"
        )
    check_reactions(registry)

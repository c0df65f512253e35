"""The standard registry: the features that resemble Consul, and the short way to open them."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

import rumor
from catalog.agent import Agent
from catalog.config.agent import AgentConfig
from catalog.features.acl import ACL
from catalog.features.coordinates import COORDINATES
from catalog.features.gossip_services import GOSSIP_SERVICES
from catalog.features.kv import KV
from catalog.features.local import LOCAL
from catalog.features.services import SERVICES
from catalog.features.sessions import SESSIONS
from catalog.node.feature import Feature
from catalog.node.open import open_node
from catalog.node.running import Reloader

STANDARD: Final = (
    SERVICES,
    COORDINATES,
    SESSIONS,
    KV,
    GOSSIP_SERVICES,
    LOCAL,
    ACL,
)
"""The features of `open_catalog`. A feature comes after those whose tables or parts it uses."""


@asynccontextmanager
async def open_catalog(
    config: AgentConfig,
    *features: Feature,
    discover: rumor.Discovery | None = None,
    reload: Reloader | None = None,
) -> AsyncIterator[Agent]:
    """Run an agent with the `STANDARD` features, and any further ones, until the block ends.

    A server is ready before its cluster has formed: requests are held for `config.hold` seconds.
    Use `Agent.wait_leader` to wait for longer. `open_node` describes the arguments and the errors.
    """
    async with open_node(config, *STANDARD, *features, discover=discover, reload=reload) as node:
        yield Agent(node)

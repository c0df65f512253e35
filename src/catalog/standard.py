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


def standard_with(*features: Feature) -> tuple[Feature, ...]:
    """Return `STANDARD` and these features; one that only has other settings takes its place."""
    chosen = list(STANDARD)
    for feature in features:
        for place, usual in enumerate(STANDARD):
            if chosen[place] is usual and _declarations(usual) == _declarations(feature):
                chosen[place] = feature
                break
        else:
            chosen.append(feature)
    return tuple(chosen)


def _declarations(feature: Feature) -> tuple[object, ...]:
    return feature.name, *feature.tables, *feature.commands, *feature.queries, *feature.requests


@asynccontextmanager
async def open_catalog(
    config: AgentConfig,
    *features: Feature,
    discover: rumor.Discovery | None = None,
    reload: Reloader | None = None,
) -> AsyncIterator[Agent]:
    """Run an agent with the `STANDARD` features, and any further ones, until the block ends.

    A standard feature with other settings takes the place of the usual one, as in
    `open_catalog(config, local(enable_script_checks=True))` with `catalog.features.local.local`.

    A server is ready before its cluster has formed: requests are held for `config.hold` seconds.
    Use `Agent.wait_leader` to wait for longer. `open_node` describes the arguments and the errors.
    """
    features = standard_with(*features)
    async with open_node(config, *features, discover=discover, reload=reload) as node:
        yield Agent(node)

"""The standard registry: the features that resemble Consul, and the short ways to open them."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

import rumor
from catalog.agent import Agent
from catalog.api import Client
from catalog.config.agent import AgentConfig
from catalog.config.tls import Trust
from catalog.feature import Feature
from catalog.features.acl.control import AccessControl, ServerGuard
from catalog.features.acl.requests import SetAgentToken
from catalog.features.acl.server import MANAGED
from catalog.features.coordinates.batches import CoordinateBatches
from catalog.features.coordinates.updates import CoordinateUpdates
from catalog.features.events.user_events import UserEvents
from catalog.features.gossip_services.replication import GossipReplication
from catalog.features.gossip_services.requests import GossipServices
from catalog.features.history.overview import OverviewServer
from catalog.features.history.problems import ProblemReports
from catalog.features.history.server import HistoryServer
from catalog.features.local.anti_entropy import AntiEntropy
from catalog.features.local.registrar import Registrar
from catalog.features.queries.failover import QueryExecution
from catalog.features.services.lockout import LockoutCheck
from catalog.features.services.reconciler import Reconciler
from catalog.features.sessions.expiry import Expiry
from catalog.node import Reloader
from catalog.open import open_node
from catalog.remote import HOLD_SECONDS, connect_node
from catalog.rpc.request import answered_by

SERVICES: Final = Feature("services", on_agent=[LockoutCheck], on_server=[Reconciler.of])
COORDINATES: Final = Feature(
    "coordinates",
    requests=[*answered_by(CoordinateBatches)],
    on_agent=[CoordinateUpdates],
    on_server=[CoordinateBatches],
)
SESSIONS: Final = Feature(
    "sessions", requests=[*answered_by(Expiry)], on_server=[lambda server: Expiry(server.replica)]
)
KV: Final = Feature("kv")
GOSSIP_SERVICES: Final = Feature(
    "gossip-services", requests=[GossipServices], on_agent=[GossipReplication]
)
LOCAL: Final = Feature("local", requests=[*answered_by(AntiEntropy)], on_agent=[Registrar])
EVENTS: Final = Feature("events", requests=[*answered_by(UserEvents)], on_agent=[UserEvents.of])
QUERIES: Final = Feature("queries", on_agent=[QueryExecution])
HISTORY: Final = Feature(
    "history",
    requests=[*answered_by(HistoryServer), *answered_by(OverviewServer)],
    on_agent=[ProblemReports.of],
    on_server=[HistoryServer.of, OverviewServer.of],
)
ACL: Final = Feature(
    "acl", requests=[*MANAGED, SetAgentToken], on_agent=[AccessControl], on_server=[ServerGuard]
)

STANDARD: Final = (
    SERVICES,
    COORDINATES,
    SESSIONS,
    KV,
    GOSSIP_SERVICES,
    LOCAL,
    EVENTS,
    QUERIES,
    HISTORY,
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


@asynccontextmanager
async def connect(
    address: str,
    *,
    cluster: str | None = None,
    hold: float = HOLD_SECONDS,
    trust: Trust | None = None,
    token: str = "",
    wait: bool = False,
) -> AsyncIterator[Client]:
    """Talk to the agent at `address` (`host:port`) for as long as the block lasts.

    This is `connect_node`, which describes the arguments and the errors, with the methods of
    `Catalog`.
    """
    async with connect_node(
        address, cluster=cluster, hold=hold, trust=trust, token=token, wait=wait
    ) as registry:
        yield Client(registry)

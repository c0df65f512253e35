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
from catalog.features.acl import ACL
from catalog.features.coordinates.batches import CoordinateBatches
from catalog.features.coordinates.table import COORDINATE_TABLE, Coordinates, SetCoordinates
from catalog.features.coordinates.updates import CoordinateUpdates
from catalog.features.events.user_events import UserEvents
from catalog.features.gossip_services.replication import GossipReplication
from catalog.features.history import HISTORY
from catalog.features.kv.commands import (
    Acquire,
    DeleteKey,
    ExpectAbsent,
    ExpectHolder,
    ExpectIndex,
    PutKey,
    ReadKey,
    ReadTree,
    Release,
)
from catalog.features.kv.delays import LOCK_DELAYS
from catalog.features.kv.queries import Get, Items, Keys
from catalog.features.kv.table import KEY_TABLE
from catalog.features.local.anti_entropy import AntiEntropy
from catalog.features.local.registrar import Registrar
from catalog.features.queries import QUERIES
from catalog.features.services.commands import (
    DeregisterCheck,
    DeregisterNode,
    DeregisterService,
    ReadCheck,
    ReadNode,
    ReadService,
    RegisterCheck,
    RegisterNode,
    RegisterService,
    SetCheck,
    SetNodeHealth,
)
from catalog.features.services.lockout import LockoutCheck
from catalog.features.services.queries import (
    Checks,
    GetNode,
    GossipServices,
    Lookup,
    Nodes,
    Services,
)
from catalog.features.services.reconciler import Reconciler
from catalog.features.services.table import SERVICE_TABLE
from catalog.features.sessions.expiry import Expiry
from catalog.features.sessions.table import (
    SESSION_TABLE,
    CreateSession,
    DestroySession,
    ExpireSession,
    GetSession,
    Sessions,
)
from catalog.node import Reloader
from catalog.open import open_node
from catalog.remote import HOLD_SECONDS, connect_node
from catalog.rpc.request import answered_by

SERVICES: Final = Feature(
    "services",
    tables=[SERVICE_TABLE],
    commands=[
        RegisterNode,
        DeregisterNode,
        RegisterService,
        DeregisterService,
        RegisterCheck,
        DeregisterCheck,
        SetCheck,
        SetNodeHealth,
        ReadNode,
        ReadService,
        ReadCheck,
    ],
    queries=[Lookup, Services, Nodes, GetNode, Checks],
    on_agent=[LockoutCheck],
    on_server=[Reconciler],
)
COORDINATES: Final = Feature(
    "coordinates",
    tables=[COORDINATE_TABLE],
    commands=[SetCoordinates],
    queries=[Coordinates],
    requests=[*answered_by(CoordinateBatches)],
    on_agent=[CoordinateUpdates],
    on_server=[CoordinateBatches],
)
SESSIONS: Final = Feature(
    "sessions",
    tables=[SESSION_TABLE],
    commands=[CreateSession, DestroySession, ExpireSession],
    queries=[Sessions, GetSession],
    requests=[*answered_by(Expiry)],
    on_server=[Expiry],
)
KV: Final = Feature(
    "kv",
    tables=[KEY_TABLE, LOCK_DELAYS],
    commands=[
        PutKey,
        DeleteKey,
        Acquire,
        Release,
        ReadKey,
        ReadTree,
        ExpectIndex,
        ExpectHolder,
        ExpectAbsent,
    ],
    queries=[Get, Keys, Items],
)
GOSSIP_SERVICES: Final = Feature(
    "gossip-services", requests=[GossipServices], on_agent=[GossipReplication]
)
LOCAL: Final = Feature("local", requests=[*answered_by(AntiEntropy)], on_agent=[Registrar])
EVENTS: Final = Feature("events", requests=[*answered_by(UserEvents)], on_agent=[UserEvents.of])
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

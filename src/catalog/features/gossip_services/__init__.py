"""Services with `replication="gossip"`, which need no server.

local registrations → publisher → `rumor` records → view of each agent → reads ← servers

It needs the feature for services, and comes before the one for local registrations, whose
publisher it provides.
"""

from typing import Final

from catalog.features.gossip_services.replication import GossipReplication
from catalog.features.services.queries import GossipServices
from catalog.node.feature import Feature

GOSSIP_SERVICES: Final[Feature] = Feature(
    "gossip-services", requests=[GossipServices], on_agent=[GossipReplication]
)

__all__ = ["GOSSIP_SERVICES"]

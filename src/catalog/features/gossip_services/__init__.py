"""Services with `replication="gossip"`, which need no server.

local registrations → publisher → `rumor` records → view of each agent → reads ← servers

It needs the feature for services, and comes before the one for local registrations, whose
publisher it provides.
"""

from functools import partial
from typing import Final

from catalog.errors import ConfigError
from catalog.features.gossip_services.replication import GossipReplication
from catalog.features.services.queries import GossipServices
from catalog.node.feature import Feature

BYTES_DEFAULT: Final = 256 * 1024
BYTES_CEILING: Final = 1024 * 1024
"""Half of what gossip carries for one member; the rest is for the results of checks."""


def gossip_services(*, bytes_max: int = BYTES_DEFAULT) -> Feature:
    """Return the feature with another limit than `GOSSIP_SERVICES` has; pass it to `open_catalog`.

    Args:
        bytes_max: the size of this agent's services with gossip replication, up to 1 MiB; every
            agent has a copy. It counts their definitions, so the result of a check never displaces
            a service.

    Raises:
        ConfigError: the limit is invalid.

    """
    if type(bytes_max) is not int or not 0 <= bytes_max <= BYTES_CEILING:
        raise ConfigError(
            f"the limit for gossip services must be 0 to {BYTES_CEILING} bytes, not {bytes_max!r}"
        )
    replication = partial(GossipReplication, bytes_max=bytes_max)
    return Feature("gossip-services", requests=[GossipServices], on_agent=[replication])


GOSSIP_SERVICES: Final = gossip_services()
"""The feature that `gossip_services` returns with its default settings."""

__all__ = ["GOSSIP_SERVICES", "gossip_services"]

"""The table of all requests, which is filled by importing their modules."""

import catalog.cluster.operator
import catalog.cluster.requests
import catalog.features.acl.requests
import catalog.features.coordinates.requests
import catalog.features.events.requests
import catalog.features.gossip_services.requests
import catalog.features.history.requests
import catalog.features.kv.queries
import catalog.features.local.requests
import catalog.features.queries.requests
import catalog.features.services.queries
import catalog.features.sessions.requests
import catalog.requests.writes
import catalog.rpc.request
import catalog.wan.requests  # noqa: F401
from catalog.rpc.request import REQUESTS

__all__ = ["REQUESTS"]

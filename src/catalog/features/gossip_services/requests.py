"""The request for the names of the services with gossip replication."""

from __future__ import annotations

from attrs import frozen

from catalog.features.services.queries import ServiceQuery
from catalog.rpc.needs import FILTERED
from catalog.rpc.request import Answerer, request


@request(Answerer.AGENT, any_datacenter=True, needs=FILTERED)
@frozen
class GossipServices(ServiceQuery[tuple[str, ...] | None]):
    """Return the services that have or had gossip instances; `None`: all, there are no servers."""

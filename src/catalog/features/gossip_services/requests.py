"""The request for the names of the services with gossip replication."""

from __future__ import annotations

from attrs import frozen

from catalog.rpc.needs import FILTERED
from catalog.rpc.request import Answerer, request
from catalog.store.query import Read


@request(Answerer.AGENT, any_datacenter=True, needs=FILTERED)
@frozen
class GossipServices(Read[tuple[str, ...] | None]):
    """Return the services that have or had gossip instances; `None`: all, there are no servers."""

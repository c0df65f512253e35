"""The request for the names of the services with gossip replication."""

from __future__ import annotations

from attrs import frozen

from catalog.rpc.needs import filtered
from catalog.rpc.request import Answerer, request
from catalog.store.query import Read


@request(Answerer.AGENT, any_datacenter=True, needs=filtered("service"))
@frozen
class GossipServices(Read[tuple[str, ...] | None]):
    """Return the services that have or had gossip instances; `None`: all, there are no servers."""

"""Resolves a name to records from the catalog.

DNS uses stale reads, which any server can answer: resolving names without a leader matters more
than the last tenth of a second of freshness. Critical and draining instances are omitted.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from contextlib import suppress
from functools import cached_property
from hashlib import blake2b
from math import inf
from random import Random
from typing import Final

import trio
from attrs import evolve, frozen
from dns.rdatatype import RdataType

from catalog import (
    Catalog,
    Consistency,
    Denied,
    Instance,
    MemberHealth,
    ReadOptions,
    Role,
    Status,
    Unavailable,
)
from catalog.lowlevel import Lookups
from catalog.operator import Wan
from catalog.parts import NodeView
from catalog_agent.dns.names import (
    AddressName,
    Apex,
    EmptyNonTerminal,
    ForeignName,
    Meaning,
    NodeName,
    QueryName,
    ReverseName,
    ServiceName,
    UnknownName,
)
from catalog_agent.dns.records import Record
from catalog_agent.dns.settings import DnsSettings
from catalog_agent.dns.zone import Endpoint, Zone
from catalog_agent.features.queries import QueryExecution, result_of

STALE: Final = ReadOptions(Consistency.STALE)
CACHED_SECONDS_MAX: Final = 3 * 86400.0
"""Greatest age of the agent's copy of a service, with `use_cache`."""
PREPARED_MAX: Final = 256
"""Services whose records are kept for the next query."""
REVERSE_ENTRIES_PER_SECOND: Final = 500
"""`ReverseIndex` is cached for a time that grows with the catalog: one second per this many nodes
and instances."""


@frozen
class Found:
    """The records of a name."""

    records: Sequence[Record] = ()
    """The preferred ones first: a datagram may not hold all of them."""
    ranks: Sequence[int] = ()
    """A stable pseudo-random number for each record, if none is preferred. Then they are shuffled,
    which spreads clients that use the first one."""

    @cached_property
    def digest(self) -> bytes:
        """A hash of the content, by which a response that was made of it is found again."""
        content = [
            (part.owner, int(part.kind), part.ttl, part.data)
            for record in self.records
            for part in (record, *record.addresses)
        ]
        return blake2b(repr((content, bool(self.ranks))).encode(), digest_size=16).digest()

    def selection(self, client: str) -> Sequence[Record]:
        """Return the records in an order that only depends on the client.

        A datagram holds the first few records of a large service. Clients such as HAProxy poll, and
        treat a server that is missing from one response as failed. So each client gets the same
        selection every time, and different clients different ones.
        """
        if not self.ranks:
            return self.records
        own = _stable_hash(client.encode())
        ordered = sorted(zip(self.ranks, self.records, strict=True), key=lambda pair: pair[0] ^ own)
        return [record for _, record in ordered]


@frozen
class Prepared:
    """The records of a service, and the instances that they were made from."""

    instances: tuple[Instance, ...]
    fit: bool
    """True if any instance is usable."""
    found: Found


class ReverseIndex:
    """The names of each address. Making it takes a read of the whole catalog, so it is reused."""

    def __init__(self, catalog: Catalog) -> None:
        self._catalog = catalog
        self._names: dict[str, set[tuple[str, str]]] = {}
        self._expires = -inf
        self._read_lock = trio.Lock()

    async def find(self, address: str) -> list[tuple[str, str]]:
        """Return the nodes with an address, or else the services; see `Zone.pointers`."""
        async with self._read_lock:
            if trio.current_time() >= self._expires:
                await self._read()
        return sorted(self._names.get(address, ()))

    async def _read(self) -> None:
        views = await self._catalog.nodes(consistency=Consistency.STALE)
        nodes: dict[str, set[tuple[str, str]]] = {}
        services: dict[str, set[tuple[str, str]]] = {}
        for view in views:
            nodes.setdefault(view.node.address, set()).add((view.node.name, "node"))
            for instance in view.instances:
                services.setdefault(instance.service.address, set()).add(
                    (instance.service.name, "service")
                )
        self._names = services | nodes
        size = sum(1 + len(view.instances) for view in views)
        self._expires = trio.current_time() + size // REVERSE_ENTRIES_PER_SECOND


class Resolver:
    """Finds the records of names in one data centre."""

    def __init__(
        self,
        catalog: Catalog,
        zone: Zone,
        settings: DnsSettings,
        *,
        random: Random,
        is_remote: bool = False,
    ) -> None:
        self._is_remote = is_remote
        self._catalog = catalog
        self._zone = zone
        self._settings = settings
        self._random = random
        self._max_age = CACHED_SECONDS_MAX if settings.use_cache else None
        self._record_cache: dict[Hashable, Prepared] = {}
        self._reverse = ReverseIndex(catalog)
        self._remote_resolvers: dict[str, Resolver] = {}
        """The resolvers of other data centres, by name."""

    async def at(self, datacenter: str) -> Resolver | None:
        """Return the resolver of a data centre; `None`: there is no such data centre."""
        if datacenter.lower() in ("", self._zone.datacenter.lower()):
            return self
        for known in await self._catalog.call(Wan.datacenters):
            if known.name.lower() == datacenter.lower():
                return self._remote_resolvers.setdefault(known.name, self._resolver_for(known.name))
        return None

    def _resolver_for(self, datacenter: str) -> Resolver:
        return Resolver(
            self._catalog.at(datacenter),
            evolve(self._zone, datacenter=datacenter),
            self._settings,
            random=self._random,
            is_remote=True,
        )

    async def find(self, asked: Meaning, kind: RdataType, *, client: str = "") -> Found | None:
        """Return the records of a name; `None`: the name does not exist.

        Args:
            asked: the meaning of the name.
            kind: the type of the records.
            client: the address of the client.

        Raises:
            QuorumError: no server could answer.

        """
        zone = self._zone
        match asked:
            case Apex():
                return Found(await self._apex(kind))
            case EmptyNonTerminal():
                return Found()
            case AddressName(address):
                end = Endpoint("", str(address))
                return Found(zone.addresses(kind, (end,), ttl=self._settings.node_ttl))
            case NodeName(name):
                view = await self._resolve_node(name)
                return None if view is None else Found(zone.node(kind, _node_endpoint(view)))
            case ServiceName(name, tag):
                return await self._resolve_service(name, tag, kind)
            case QueryName(name):
                return await self._resolve_query(name, kind, client)
            case ReverseName(address):
                names = await self._reverse.find(str(address))
                return Found(zone.pointers(names)) if names else None
            case UnknownName() | ForeignName():
                return None

    async def _apex(self, kind: RdataType) -> list[Record]:
        if kind not in (RdataType.NS, RdataType.ANY):
            return []
        members = await self._catalog.members()
        servers = [
            Endpoint(member.name, member.address.rpartition(":")[0].strip("[]"))
            for member in members
            if member.role is Role.SERVER and member.health is MemberHealth.ALIVE
        ]
        self._random.shuffle(servers)
        return self._zone.servers(servers)

    async def _resolve_node(self, name: str) -> NodeView | None:
        """Find a node; one with gossip instances needs no server, since SRV records point to it."""
        if not self._is_remote:
            with suppress(Unavailable):
                reply = await self._catalog.call(Lookups.node, name, replication="gossip")
                if reply.value is not None:
                    return reply.value
        return (await self._catalog.call(Lookups.node, name, STALE)).value

    async def _resolve_service(self, name: str, tag: str | None, kind: RdataType) -> Found | None:
        answer = await self._catalog.lookup(
            name, healthy=False, consistency=Consistency.STALE, max_age=self._max_age
        )
        instances = answer.instances
        if not instances and answer.partial:
            raise Denied(f"Permission denied: the nodes of {name!r} are hidden")
        if not instances:
            return None
        prepared = self._prepare(
            ServiceName(name.lower(), tag and tag.lower()),
            instances,
            (self._zone, kind, self._settings.service_ttl),
            lambda instance: (
                self._passes_health_filter(instance) and (tag is None or _has_tag(instance, tag))
            ),
        )
        if answer.partial and not prepared.fit:
            raise Unavailable("none of the known instances is usable, and there may be others")
        return prepared.found if prepared.fit else None

    def _prepare(
        self,
        asked: ServiceName | QueryName,
        instances: tuple[Instance, ...],
        form: tuple[Zone, RdataType, int],
        fit: Callable[[Instance], bool] | None = None,
    ) -> Prepared:
        """Return the records of instances with a zone, type and TTL; reuse them until a change."""
        zone, kind, ttl = form
        prepared = self._record_cache.pop((asked, form), None)
        if prepared is None or prepared.instances != instances:
            ends = [_instance_endpoint(instance) for instance in filter(fit, instances)]
            # Without priority and weight: an instance that starts to warn keeps its place.
            start = 4 if kind is RdataType.SRV else 0
            records = zone.service(kind, ends, ttl=ttl)
            ranks = [_stable_hash(record.data[start:]) for record in records]
            prepared = Prepared(instances, bool(ends), Found(records, ranks))
        if len(self._record_cache) >= PREPARED_MAX:
            del self._record_cache[next(iter(self._record_cache))]
        self._record_cache[asked, form] = prepared
        return prepared

    async def _resolve_query(self, name: str, kind: RdataType, client: str) -> Found | None:
        reply = await self._catalog.call(QueryExecution.execute, name, STALE, address=client)
        result = result_of(reply)
        if result is None or not result.instances:
            return None
        instances = result.instances
        if not result.near:  # the server has shuffled them
            instances = tuple(
                sorted(instances, key=lambda instance: (instance.node.name, instance.service.id))
            )
        own_ttl = result.query.dns_ttl
        ttl = self._settings.service_ttl if own_ttl is None else int(own_ttl)
        zone = evolve(self._zone, datacenter=result.datacenter or self._zone.datacenter)
        prepared = self._prepare(QueryName(name.lower()), instances, (zone, kind, ttl))
        return Found(prepared.found.records) if result.near else prepared.found

    def _passes_health_filter(self, instance: Instance) -> bool:
        if self._settings.only_passing:
            return instance.healthy
        return instance.status is not Status.CRITICAL and not instance.service.terminating


def _stable_hash(data: bytes) -> int:
    """Return a number that looks random, and is the same on every agent."""
    return int.from_bytes(blake2b(data, digest_size=8).digest())


def _has_tag(instance: Instance, tag: str) -> bool:
    return any(own_tag.lower() == tag.lower() for own_tag in instance.service.tags)


def _node_endpoint(view: NodeView) -> Endpoint:
    return Endpoint(view.node.name, view.node.address, meta=view.node.meta)


def _instance_endpoint(instance: Instance) -> Endpoint:
    own = bool(instance.service.address) and instance.service.address != instance.node.address
    weights = instance.service.weights
    status = instance.status
    weight = weights.warning if status is Status.WARNING else weights.passing
    if status is Status.CRITICAL:  # a prepared query ignores the check; Consul does the same
        weight = 0
    return Endpoint(
        instance.node.name, instance.address, instance.service.port, weight, own_address=own
    )

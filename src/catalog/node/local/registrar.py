"""The part that keeps an agent's registrations, runs their checks, and caches its lookups."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Iterator
from functools import partial
from logging import INFO, WARNING
from typing import TYPE_CHECKING, Any

import trio
from attrs import evolve

from catalog.members import AgentDetails, AgentInfo, Info, InspectAgent, InspectCluster
from catalog.errors import CatalogError, PermissionDenied
from catalog.node.local.anti_entropy import AntiEntropy, Publisher
from catalog.features.local.cached import LookupCache
from catalog.node.local.checks import CheckRunner
from catalog.node.local.persistence import open_registration_files
from catalog.node.local.registrations import LocalState
from catalog.features.local.requests import Deregister, Registrations
from catalog.registry.services.checks import Status
from catalog.features.services.queries import Lookup
from catalog.node.reconcile import RESTORED, node_of
from catalog.log import log_event
from catalog.node.part import Part
from catalog.rpc.request import Handler, Handlers, Request, handlers_of
from catalog.statistics import Gauge

if TYPE_CHECKING:
    from catalog.node.running import RunningNode


class Publishing(Part, ABC):
    """A part of an earlier feature that publishes some registrations without the servers."""

    @abstractmethod
    def publisher_for(self, local: LocalState) -> Publisher:
        """Return the publisher of these registrations."""


class Registrar(Registrations):
    """The services and checks that are registered with this agent."""

    local: LocalState

    def __init__(
        self, node: RunningNode, *, interval: float, scripts: bool, maintenance: str | None
    ) -> None:
        config = node.config
        publishing = node.find_part(Publishing)  # type: ignore[type-abstract]
        self._node = node
        self._scripts = scripts
        self.anti_entropy = AntiEntropy(
            node_of(node.agents.me),
            node.ask_as_agent,
            interval=interval,
            random=node.random,
            files=open_registration_files(config),
            agents=lambda: sum(one.alive for one in node.agents.present.values()),
            publisher=None if publishing is None else publishing.publisher_for,
            maintenance=maintenance,
        )
        self.local = self.anti_entropy.local
        self._cache = LookupCache(
            node.relay, node.nursery, node.random, authorized=config.acl.enabled
        )

    def handlers(self) -> Handlers:
        """See `Part.handlers`."""
        return handlers_of(self.anti_entropy)

    def middleware(self, kind: type[Request[Any]], route: Handler) -> Handler:
        """Answer lookups from the cache, let owners leave, and count the services for summaries."""
        if kind is Deregister:
            return partial(self._deregister, route)
        if kind is Lookup:
            return lambda one: route(one) if one.max_age is None else self._cache.lookup(one)
        if kind in (Info, InspectCluster, InspectAgent):
            return partial(self._count_services, route)
        return route

    async def run(self) -> None:
        """Run the checks, and keep the catalog in agreement with the registrations."""
        node = self._node
        checks = CheckRunner(self.anti_entropy, random=node.random, scripts=self._scripts)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.anti_entropy.run)
            nursery.start_soon(self.anti_entropy.follow, node.agents)
            nursery.start_soon(checks.run)
            async with node.gossip.subscribe() as events:
                async for event in events:
                    if getattr(event, "key", "") == RESTORED:
                        self.anti_entropy.compare_soon()

    async def leave(self) -> None:
        """Remove this node's services from the catalog."""
        try:
            await self.anti_entropy.clear()
        except CatalogError as error:
            text = "%(node)s leaves with services registered: %(error)s"
            log_event(WARNING, "services_left", text, node=self._node.name, error=str(error))

    def gauges(self) -> Iterator[Gauge]:
        """Count the services, and the checks by status."""
        yield Gauge("services", "Services registered on this node.", len(self.local.services))
        checks = Counter(state.status for state in self.local.states.values())
        for status in Status:
            labels = {"status": status.value}
            yield Gauge("checks", "Checks of this node by status.", checks[status], labels)

    async def _deregister(self, route: Handler, request: Deregister) -> Any:
        """Let an owner withdraw with the token that registered it, even if that is denied now."""
        try:
            return await route(request)
        except PermissionDenied:
            known = self.local.registrations.get(request.service_id)
            if known is None or not known.is_from(request.owner, request.acl_token):
                raise
        text = "the owner of service %(service)r withdraws it with a denied token"
        log_event(INFO, "service_withdrawn", text, service=request.service_id)
        return await self.anti_entropy.deregister(evolve(request, acl_token=""))

    async def _count_services(self, route: Handler, request: Request[Any]) -> Any:
        result, count = await route(request), len(self.local.services)
        match result:  # the answers of other agents are still encoded
            case AgentInfo():
                return evolve(result, services=count)
            case AgentDetails(info):
                return evolve(result, info=evolve(info, services=count))
        return result

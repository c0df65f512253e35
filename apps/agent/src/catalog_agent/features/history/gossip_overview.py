"""Adds the services with gossip replication to the overview, which also works without servers."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import trio
from attrs import define, evolve

from catalog import RunningNode
from catalog.extend import Guard, Handler, KnownAgents, Part, Request
from catalog.node.gossip_services.replication import GossipReplication
from catalog.node.gossip_services.view import EVERYTHING, GossipView
from catalog.registry.services.checks import worst
from catalog.rpc.codec import unpacked
from catalog_agent.features.history.overview import failing_first, member_problems, summarize
from catalog_agent.features.history.problems import certificate_problems
from catalog_agent.features.history.requests import (
    NodeSummary,
    Overview,
    OverviewReport,
    ServiceSummary,
)
from quorumkit.certificates import CertificateExpiry


class GossipOverview(Part):
    """Passes the requests for the overview of this data centre through `MergedOverview`."""

    def __init__(self, node: RunningNode) -> None:
        self._node = node
        self._view = node.part(GossipReplication).view

    def middleware(self, kind: type[Request[Any]], route: Handler) -> Handler:
        """See `Part.middleware`."""
        if kind is not Overview:
            return route
        node = self._node
        servers = None if node.config.serverless else route
        merged = MergedOverview(
            self._view, node.agents, servers, node.guard, node.wall_clock, node.certificates
        ).overview
        return lambda one: route(one) if one.datacenter and node.is_elsewhere(one) else merged(one)


@define(eq=False)
class MergedOverview:
    """Answers `Overview`; its version is the servers' version, a dot, and the gossip index."""

    _view: GossipView
    _agents: KnownAgents
    _servers: Handler | None
    """`None` in a cluster without servers."""
    _guard: Guard
    _wall_clock: Callable[[], float]
    _certificates: CertificateExpiry

    async def overview(self, request: Overview) -> Any:
        """Return the overview, after waiting for a change of either part."""
        if request.raft_only:
            return await self._base(request)
        version, _, index = request.last_version.partition(".")
        report = None
        if index == self._index:
            with self._view.until_change(EVERYTHING):
                report = await self._base(evolve(request, last_version=version))
        report = report or await self._base(evolve(request, last_version=""))
        return await self._merged(unpacked(report), request) if self._index else report

    @property
    def _index(self) -> str:
        return str(self._view.indexes.get(EVERYTHING, ""))

    async def _merged(self, report: OverviewReport, request: Overview) -> OverviewReport:
        may_read = (await self._guard.caller(request)).may_read
        services = {one.name.lower(): one for one in report.services}
        for name, instances in self._view.by_name.items():
            shown = [one for one in instances.values() if may_read("node", one.node.name)]
            if shown and may_read("service", name):
                summary = summarize(min(one.service.name for one in shown), shown)
                services[name] = _sum(services[name], summary) if name in services else summary
        version = f"{report.version}.{self._index}"
        return failing_first(evolve(report, version=version, services=tuple(services.values())))

    async def _base(self, request: Overview) -> Any:
        """Return the servers' overview, or else one that has only the agents."""
        if self._servers is not None:
            return await self._servers(evolve(request, raft_only=True))
        await trio.sleep(request.wait_seconds)
        may_read, nodes, problems = (await self._guard.caller(request)).may_read, [], []
        for name, one in self._agents.known.items():
            if may_read("node", name):
                own = member_problems(name, one.health)
                if name == self._agents.me.name:
                    own += certificate_problems(self._certificates, name)
                status = worst(problem.status for problem in own)
                (host, port), health = one.address, one.health.value
                nodes.append(NodeSummary(name, host, "client", health, status, None, (), port))
                problems += own
        return OverviewReport(
            version="0",
            datacenter=self._agents.me.metadata.datacenter,
            time_ms=round(self._wall_clock() * 1000),
            leader=None,
            term=0,
            nodes=tuple(nodes),
            services=(),
            problems=tuple(problems),
            events=(),
            raft_event=None,
            operator=False,
            serverless=True,
        )


def _sum(one: ServiceSummary, other: ServiceSummary) -> ServiceSummary:
    cause = one.cause or other.cause
    if one.cause and other.cause:
        cause += f"; {other.warning + other.critical} more with gossip replication"
    return ServiceSummary(
        one.name,
        one.passing + other.passing,
        one.warning + other.warning,
        one.critical + other.critical,
        tuple(sorted({*one.tags, *other.tags})),
        cause,
    )

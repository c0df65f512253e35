"""An agent's overview: a server's overview plus the gossip-replicated services.

Its version is the server's version, a dot, and the gossip index. It also works without servers.
"""

from __future__ import annotations

import trio
from attrs import evolve

from catalog import Caller, needs, offered
from catalog.limits import WAIT_SECONDS_MAX
from catalog.lowlevel import EVERYTHING, GossipView, RunningNode, worst
from catalog_agent.features.history.problems import certificate_problems
from catalog_agent.features.history.server_overview import ServerOverview
from catalog_agent.features.history.summaries import (
    failing_first,
    member_problems,
    summarize,
    with_gossip,
)
from catalog_agent.features.history.values import NodeSummary, OverviewReport
from catalog_agent.features.server_calls import ServerCalls


class Overviews:
    """Describes the data centre: nodes, services, and the problems that need attention."""

    def __init__(self, node: RunningNode, view: GossipView) -> None:
        self._node = node
        self._view = view
        self._calls = ServerCalls(node)
        self._own: ServerOverview | None = None

    @offered(any_datacenter=True)
    @needs()
    async def overview(
        self, caller: Caller, last_version: str = "", wait: float = 5.0
    ) -> OverviewReport:
        """Return the overview, blocking up to `wait` seconds while it is at `last_version`."""
        version, _, index = last_version.partition(".")
        report = None
        wait = min(wait, WAIT_SECONDS_MAX)
        if index == self._index:
            with self._view.until_change(EVERYTHING):
                report = await self.without_gossip(caller, version, wait)
        report = report or await self.without_gossip(caller, "", wait)
        return self._merge_gossip_services(report, caller) if self._index else report

    @offered()
    @needs()
    async def without_gossip(
        self, caller: Caller, last_version: str, wait: float, *, forward: bool = True
    ) -> OverviewReport:
        """Return a server's overview. In a serverless cluster, it lists only the agents."""
        node = self._node
        if node.config.serverless:
            await trio.sleep(wait if last_version else 0)
            return self._report_from_gossip(caller)
        if node.server is None:
            report: OverviewReport = await self._calls.ask(
                caller, Overviews.without_gossip, last_version, wait, forward=forward
            )
            return report
        self._own = self._own or ServerOverview(node, node.server)
        return await self._own.overview(caller, last_version, wait)

    @property
    def _index(self) -> str:
        return str(self._view.indexes.get(EVERYTHING, ""))

    def _merge_gossip_services(self, report: OverviewReport, caller: Caller) -> OverviewReport:
        services = {summary.name.lower(): summary for summary in report.services}
        for name, instances in self._view.by_name.items():
            shown = [
                instance
                for instance in instances.values()
                if caller.may_read("node", instance.node.name)
            ]
            if shown and caller.may_read("service", name):
                new = summarize(min(instance.service.name for instance in shown), shown)
                services[name] = with_gossip(services[name], new) if name in services else new
        version = f"{report.version}.{self._index}"
        return failing_first(evolve(report, version=version, services=tuple(services.values())))

    def _report_from_gossip(self, caller: Caller) -> OverviewReport:
        node = self._node
        nodes = []
        problems = []
        for name, member in node.agents.known.items():
            if caller.may_read("node", name):
                own = member_problems(name, member.health)
                if name == node.name:
                    own += certificate_problems(node.certificates, name)
                status = worst(problem.status for problem in own)
                (host, port) = member.address
                health = member.health.value
                nodes.append(NodeSummary(name, host, "client", health, status, None, (), port))
                problems += own
        return OverviewReport(
            version="0",
            datacenter=node.config.datacenter,
            time_ms=round(node.wall_clock() * 1000),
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

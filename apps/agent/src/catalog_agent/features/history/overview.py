"""The overview of a data centre: nodes, services, and the problems that need attention."""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from itertools import islice
from typing import TYPE_CHECKING, Final
from zlib import crc32

import trio
from attrs import evolve

from catalog.extend import READ, MemberHealth, Need, Part, answers
from catalog.features.coordinates.table import COORDINATE_TABLE
from catalog.registry.services.checks import SEVERITY, Status, worst
from catalog.features.services.table import BY_SERVICE, SERVICE_TABLE
from catalog.registry.services.values import Instance, NodeView
from catalog_agent.features.history.causes import NO_ANSWER, explain, has_failed, why_failing
from catalog_agent.features.history.requests import (
    NodeSummary,
    Overview,
    OverviewReport,
    ServiceSummary,
)
from catalog_agent.features.history.timeline import TIMELINE
from catalog_agent.features.history.values import (
    HistoryEvent,
    HistoryKind,
    MayRead,
    Problem,
    is_visible,
)
from quorumkit.nursery import background_tasks

if TYPE_CHECKING:
    from catalog import RunningServer


EVENTS_SHOWN: Final = 8
TAGS_SHOWN: Final = 8
FAILING_SHOWN: Final = 3
PROBLEMS_MAX: Final = 100
FLAPPING_FAILURES: Final = 3
FLAPPING_MINUTES: Final = 5
"""A check flaps if it makes a passing instance fail that often within this time."""


class OverviewServer(Part):
    """Answers `Overview` from this server's replica and from gossip."""

    def __init__(self, server: RunningServer) -> None:
        self._server = server
        self._agents = server.node.agents
        self._summaries: dict[str, tuple[int, ServiceSummary]] = {}
        """The last summary of each service, with the service's index."""
        self._failures: tuple[int, list[HistoryEvent]] = 0, []
        """The history's index, and its events in which a passing instance began to fail."""

    @answers(Overview)
    async def overview(self, request: Overview) -> OverviewReport:
        """Return the overview, after waiting for a change if the request asks for that."""
        await self._server.replica.prepare_subscriber(new=False)
        with trio.move_on_after(request.wait):
            await self._wait_other_version(request.last_version)
        may_read, now = request.caller.may_read, round(self._server.node.wall_clock() * 1000)
        server, db = self._server.raft, self._server.db
        problems, nodes, hidden = [], [], set()
        if server.leader is None:
            problems.append(
                Problem("leader", Status.CRITICAL, "there is no leader", self._server.outage())
            )
        flapping = list(self._flapping(now, may_read))
        unsteady = {one.node: [one] for one in flapping}
        for view in db[SERVICE_TABLE].nodes(instances=False):
            if may_read("node", name := view.node.name):
                own = [
                    one for one in self._node_problems(view) if may_read("node", one.peer or name)
                ]
                status = worst(one.status for one in own + unsteady.get(name, []))
                nodes.append(self._node(view, status))
                problems += own
            else:
                hidden.add(name)
        services = [one for one in self._services(hidden) if may_read("service", one.name)]
        problems += flapping
        events = (one for one in db[TIMELINE].latest() if is_visible(one, may_read))
        report = OverviewReport(
            self._version(),
            self._agents.me.metadata.datacenter,
            now,
            server.leader,
            server.term,
            tuple(nodes),
            tuple(services),
            tuple(problems),
            tuple(islice(events, EVENTS_SHOWN)),
            next(reversed(db[TIMELINE].events[HistoryKind.RAFT]), None),
            operator=request.caller.may(Need("operator", READ)),
            failure_tolerance=None if server.leader is None else self._failure_tolerance(),
        )
        return failing_first(report)

    def _failure_tolerance(self) -> int:
        """Return how many voters are alive beyond a majority, as far as gossip knows."""
        voters, known = self._server.raft.statistics().members.voters, self._agents.known
        alive = sum(name in known and known[name].health is MemberHealth.ALIVE for name in voters)
        return max(0, alive - (len(voters) // 2 + 1))

    def _version(self) -> str:
        server, index = self._server.raft, self._server.db[TIMELINE].index
        members = self._agents.known.values()
        ill = [(one.name, one.health) for one in members if one.health is not MemberHealth.ALIVE]
        return f"{index}-{crc32(repr((server.term, server.leader, ill)).encode()):x}"

    async def _wait_other_version(self, version: str) -> None:
        async def watch(wait_change: Callable[[], Awaitable[None]]) -> None:
            while self._version() == version:
                await wait_change()
            nursery.cancel_scope.cancel()

        async with background_tasks() as nursery:
            nursery.start_soon(watch, self._agents.wait_change)
            nursery.start_soon(watch, lambda: self._server.db.wait_change(TIMELINE.topic()))
            seen = None
            while self._version() == version:
                seen = await self._server.raft.wait_role_change(seen)

    def _health(self, view: NodeView) -> MemberHealth | None:
        """Return a node's health by gossip, which is current even without a leader."""
        if (agent := self._agents.known.get(view.node.name)) is not None:
            return agent.health
        return MemberHealth.FAILED if has_failed(view) else None

    def _node(self, view: NodeView, status: Status) -> NodeSummary:
        db, node, health = self._server.db, view.node, self._health(view)
        agent, member = db[TIMELINE].agents.get(node.name), self._agents.known.get(node.name)
        return NodeSummary(
            node.name,
            node.address,
            "external" if view.health is None else node.role.value,
            "" if health is None else health.value,
            status,
            None if agent is None else agent.started_ms,
            next((one.vector for one in db[COORDINATE_TABLE].where("key", node.name)), ()),
            None if member is None else member.address[1],
        )

    def _node_problems(self, view: NodeView) -> Iterator[Problem]:
        name, health = view.node.name, self._health(view)
        if (agent := self._server.db[TIMELINE].agents.get(name)) is not None:
            yield from agent.problems
        yield from member_problems(name, health)
        for state in view.checks:
            if state.status is not Status.PASSING:
                text = f"node {name} is {state.status.value}"
                yield Problem("node", state.status, text, explain(state, name), name)

    def _services(self, hidden_nodes: set[str]) -> Iterator[ServiceSummary]:
        table = self._server.db[SERVICE_TABLE]
        if hidden_nodes:
            for view in map(table.view, table.names()):
                if shown := [one for one in view.instances if one.node.name not in hidden_nodes]:
                    yield summarize(view.name, shown)
            return
        known, self._summaries = self._summaries, {}
        for name in table.names():
            index, cached = table.index_of(BY_SERVICE, name), known.get(name)
            if cached is None or cached[0] != index:
                cached = index, summarize(name, table.view(name).instances)
            self._summaries[name] = cached
            yield cached[1]

    def _flapping(self, now_ms: int, may_read: MayRead) -> Iterator[Problem]:
        db = self._server.db
        if self._failures[0] != db[TIMELINE].index:
            failures = [
                one
                for one in db[TIMELINE].events[HistoryKind.SERVICE]
                if one.check and one.before and one.before.status is Status.PASSING
            ]
            self._failures = db[TIMELINE].index, failures
        by_check: dict[tuple[str, str, str], list[HistoryEvent]] = {}
        for one in self._failures[1]:
            if one.time_ms >= now_ms - FLAPPING_MINUTES * 60_000:
                by_check.setdefault((one.node, one.service_id, one.check), []).append(one)
        for (node, name, _), events in by_check.items():
            last, count = events[-1], len(events)
            exists = db[SERVICE_TABLE].instance(node, name) is not None
            if count >= FLAPPING_FAILURES and exists and is_visible(last, may_read):
                text = f"{name} on {node} is flapping ({count} outages in {FLAPPING_MINUTES} min)"
                yield Problem(
                    "flapping", Status.WARNING, text, last.cause, node, service=last.service
                )


def failing_first(report: OverviewReport) -> OverviewReport:
    """Return an overview with sorted lists, and with a problem for each failing service."""
    services = sorted(report.services, key=lambda s: (not s.critical, not s.warning, s.name))
    problems = [one for one in report.problems if one.kind != "service"]
    problems += [_service_problem(one) for one in services[:PROBLEMS_MAX] if one.cause]
    return evolve(
        report,
        nodes=tuple(sorted(report.nodes, key=lambda one: -SEVERITY[one.status])),
        services=tuple(services),
        problems=tuple(sorted(problems, key=lambda one: -SEVERITY[one.status])[:PROBLEMS_MAX]),
    )


def member_problems(name: str, health: MemberHealth | None) -> list[Problem]:
    """Return the problem of an agent that gossip suspects, or has declared failed."""
    if health is MemberHealth.FAILED:
        cause = f"{NO_ANSWER}; start it again, or give it up with `catalog force-leave`"
        return [Problem("node", Status.CRITICAL, f"{name} has failed", cause, name)]
    if health is MemberHealth.SUSPECT:
        return [Problem("node", Status.WARNING, f"{name} may have failed", NO_ANSWER, name)]
    return []


def summarize(name: str, instances: Sequence[Instance]) -> ServiceSummary:
    """Return the summary of a service that has at least one instance."""
    counts = Counter(one.status for one in instances)
    return ServiceSummary(
        name,
        counts[Status.PASSING],
        counts[Status.WARNING],
        counts[Status.CRITICAL],
        tuple(sorted({tag for one in instances for tag in one.service.tags}))[:TAGS_SHOWN],
        _describe_failing([one for one in instances if one.status is not Status.PASSING]),
    )


def _describe_failing(failing: Sequence[Instance]) -> str:
    """Return why the worst of these instances fails, name the next ones, and count the rest."""
    if not failing:
        return ""
    shown = sorted(failing, key=lambda one: -SEVERITY[one.status])[:FAILING_SHOWN]
    first, *others = (f"{one.service.id} on {one.node.name}" for one in shown)
    text = f"{first}: {why_failing(shown[0])}"
    if others:
        text += f"; also failing: {', '.join(others)}"
    if rest := len(failing) - len(shown):
        text += f" and {rest} more"
    return text


def _service_problem(one: ServiceSummary) -> Problem:
    """Return the problem of a service with failing instances."""
    failing = one.warning + one.critical
    text = f"service {one.name}: {failing} of {failing + one.passing} instances failing"
    status = Status.CRITICAL if one.critical else Status.WARNING
    return Problem("service", status, text, one.cause, service=one.name)

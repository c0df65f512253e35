"""The overview that a server builds from its replica and gossip, even without a leader."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from itertools import islice, takewhile
from typing import Any, Final
from zlib import crc32

import trio

from catalog import READ, Caller, MemberHealth, Need, Status
from catalog.lowlevel import RunningNode, RunningServer, service_topic, worst
from catalog.parts import NodeView, Services, index_of
from catalog_agent.features.history.causes import explain, has_failed
from catalog_agent.features.history.part import History, latest
from catalog_agent.features.history.summaries import failing_first, member_problems, summarize
from catalog_agent.features.history.values import (
    HistoryEvent,
    HistoryKind,
    MayRead,
    NodeSummary,
    OverviewReport,
    Problem,
    ServiceSummary,
    is_visible,
)
from quorumkit import background_tasks

EVENTS_SHOWN: Final = 8
FLAPPING_FAILURES: Final = 3
FLAPPING_MINUTES: Final = 5
"""A check flaps if it makes a passing instance fail that often within this time."""


class ServerOverview:
    """Makes overviews. In its methods, `whole` is the replicated object."""

    def __init__(self, node: RunningNode, server: RunningServer) -> None:
        self._server = server
        self._agents = node.agents
        self._wall_clock = node.wall_clock
        self._summaries: dict[str, tuple[int, ServiceSummary]] = {}
        """The last summary of each service, with the service's index."""

    async def overview(self, caller: Caller, last_version: str, wait: float) -> OverviewReport:
        """Return the overview, after waiting up to `wait` seconds for another version."""
        with trio.move_on_after(wait if last_version else 0):
            await self._wait_other_version(last_version)
        return await self._server.replica.read_stale(lambda whole: self._report(whole, caller))

    def _report(self, whole: Any, caller: Caller) -> OverviewReport:
        may_read = caller.may_read
        now = round(self._wall_clock() * 1000)
        raft = self._server.raft
        problems = []
        nodes = []
        hidden = set()
        if raft.leader is None:
            cause = self._server.autopilot.outage()
            problems.append(Problem("leader", Status.CRITICAL, "there is no leader", cause))
        flapping = list(_flapping(whole, now, may_read))
        unsteady = {problem.node: [problem] for problem in flapping}
        for name, row in whole.services.node_rows.scan().items():
            if may_read("node", name):
                found = self._node_problems(whole.history, view := row.view())
                own = [problem for problem in found if may_read("node", problem.peer or name)]
                status = worst(problem.status for problem in own + unsteady.get(name, []))
                nodes.append(self._node(whole, view, status))
                problems += own
            else:
                hidden.add(name)
        services = self._services(whole.services, hidden)
        events = (event for event in latest(whole.history) if is_visible(event, may_read))
        report = OverviewReport(
            self._version(whole),
            self._agents.me.metadata.datacenter,
            now,
            raft.leader,
            raft.term,
            tuple(nodes),
            tuple(summary for summary in services if may_read("service", summary.name)),
            (*problems, *flapping),
            tuple(islice(events, EVENTS_SHOWN)),
            next(latest(whole.history, HistoryKind.RAFT), None),
            operator=caller.may(Need("operator", READ)),
            failure_tolerance=None if raft.leader is None else self._failure_tolerance(),
        )
        return failing_first(report)

    def _failure_tolerance(self) -> int:
        """Return how many voters are alive beyond a majority, as far as gossip knows."""
        voters = self._server.raft.statistics().members.voters
        known = self._agents.known
        alive = sum(name in known and known[name].health is MemberHealth.ALIVE for name in voters)
        return max(0, alive - (len(voters) // 2 + 1))

    def _version(self, whole: Any) -> str:
        raft = self._server.raft
        members = self._agents.known.values()
        unhealthy = [
            (member.name, member.health)
            for member in members
            if member.health is not MemberHealth.ALIVE
        ]
        return (
            f"{whole.history.index()}-{crc32(repr((raft.term, raft.leader, unhealthy)).encode()):x}"
        )

    async def _wait_other_version(self, version: str) -> None:
        async def is_same() -> bool:
            return await self._server.replica.read_stale(self._version) == version

        async def watch(wait_change: Callable[[], Awaitable[object]]) -> None:
            while await is_same():
                await wait_change()
            nursery.cancel_scope.cancel()

        async with background_tasks() as nursery:
            nursery.start_soon(watch, self._agents.wait_change)
            nursery.start_soon(watch, partial(anext, self._server.servers.watch(History.index)))
            seen = None
            while await is_same():
                seen = await self._server.raft.wait_role_change(seen)

    def _health(self, view: NodeView) -> MemberHealth | None:
        """Return a node's health by gossip, which is current even without a leader."""
        if (agent := self._agents.known.get(view.node.name)) is not None:
            return agent.health
        return MemberHealth.FAILED if has_failed(view) else None

    def _node(self, whole: Any, view: NodeView, status: Status) -> NodeSummary:
        node = view.node
        health = self._health(view)
        agent = whole.history.agents.get(node.name)
        member = self._agents.known.get(node.name)
        coordinate = whole.coordinates.rows.get(node.name)
        return NodeSummary(
            node.name,
            node.address,
            "external" if view.health is None else node.role.value,
            "" if health is None else health.value,
            status,
            None if agent is None else agent.started_ms,
            () if coordinate is None else coordinate.vector,
            None if member is None else member.address[1],
        )

    def _node_problems(self, history: History, view: NodeView) -> Iterator[Problem]:
        name = view.node.name
        health = self._health(view)
        if (agent := history.agents.get(name)) is not None:
            yield from agent.problems
        yield from member_problems(name, health)
        for state in view.checks:
            if state.status is not Status.PASSING:
                text = f"node {name} is {state.status.value}"
                yield Problem("node", state.status, text, explain(state, name), name)

    def _services(self, services: Services, hidden_nodes: set[str]) -> Iterator[ServiceSummary]:
        known = {} if hidden_nodes else self._summaries
        summaries = {}
        for name in services.instance_rows.distinct("lower_name"):
            index = index_of(service_topic(name))
            cached = known.get(name)
            if cached is None or cached[0] != index:
                instances = services.lookup(name).value.instances
                if not (
                    shown := [
                        instance for instance in instances if instance.node.name not in hidden_nodes
                    ]
                ):
                    continue
                cached = index, summarize(min(instance.service.name for instance in shown), shown)
            summaries[name] = cached
            yield cached[1]
        if not hidden_nodes:
            self._summaries = summaries


def _flapping(whole: Any, now_ms: int, may_read: MayRead) -> Iterator[Problem]:
    since = now_ms - FLAPPING_MINUTES * 60_000
    by_check: dict[tuple[str, str, str], list[HistoryEvent]] = {}
    for event in takewhile(
        lambda it: it.time_ms >= since, latest(whole.history, HistoryKind.SERVICE)
    ):
        if event.check and event.before and event.before.status is Status.PASSING:
            by_check.setdefault((event.node, event.service_id, event.check), []).append(event)
    for (node, name, _), events in by_check.items():
        last = events[0]
        count = len(events)
        exists = (node, name) in whole.services.instance_rows
        if count >= FLAPPING_FAILURES and exists and is_visible(last, may_read):
            text = f"{name} on {node} is flapping ({count} outages in {FLAPPING_MINUTES} min)"
            yield Problem("flapping", Status.WARNING, text, last.cause, node, service=last.service)

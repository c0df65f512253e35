"""An overview for agents that offer none, such as agents started by `catalog.open_catalog`."""

from __future__ import annotations

from contextlib import suppress
from time import time
from typing import Final

import trio

from catalog import Catalog, Consistency, Instance, MemberHealth, ProtocolError, Status
from catalog.lowlevel import worst
from catalog.operator import Operator
from catalog_agent.features.history.summaries import failing_first, member_problems, summarize
from catalog_agent.features.history.values import (
    NodeSummary,
    OverviewReport,
    Problem,
    ServiceSummary,
)
from quorumkit import parse_address

POLL_SECONDS: Final = 2.0


async def poll_overview(
    catalog: Catalog, last_version: str = "", wait: float = 5.0
) -> OverviewReport:
    """Build an overview, without events, from ordinary calls made with the caller's token."""
    await trio.sleep(min(wait, POLL_SECONDS) if last_version else 0)
    members = await catalog.members()
    peers = (await catalog.call(Operator.peers, stale=True)).peers
    leader = next((peer.name for peer in peers if peer.leader), None)
    problems = [] if leader else [Problem("leader", Status.CRITICAL, "there is no leader", "")]
    nodes = []
    for member in members:
        own = member_problems(member.name, member.health)
        (host, port) = parse_address(member.address)
        status = worst(problem.status for problem in own)
        nodes.append(
            NodeSummary(
                member.name, host, member.role.value, member.health.value, status, None, (), port
            )
        )
        problems += own
    voters = {peer.name for peer in peers if peer.voter}
    alive = sum(member.name in voters and member.health is MemberHealth.ALIVE for member in members)
    now = round(time() * 1000)
    report = OverviewReport(
        version=str(now),
        datacenter=members[0].datacenter if members else "",
        time_ms=now,
        leader=leader,
        term=0,
        nodes=tuple(nodes),
        services=await _services(catalog),
        problems=tuple(problems),
        events=(),
        raft_event=None,
        operator=True,  # the leader decides when it is asked for the servers' health
        failure_tolerance=max(0, alive - (len(voters) // 2 + 1)) if leader else None,
    )
    return failing_first(report)


async def _services(catalog: Catalog) -> tuple[ServiceSummary, ...]:
    by_name: dict[str, list[Instance]] = {}
    with suppress(ProtocolError):  # the servers of a custom registry may have no services
        for node in await catalog.nodes(consistency=Consistency.STALE):
            for instance in node.instances:
                by_name.setdefault(instance.service.name, []).append(instance)
    return tuple(summarize(name, instances) for name, instances in by_name.items())

"""The figures at the top of the web page and of `catalog top`."""

from __future__ import annotations

import pytest
import trio

from catalog import Service, Status, TtlCheck
from catalog._cluster.agent_info import MemberHealth
from catalog.testing import open_cluster
from catalog_agent.cli.monitoring import screen
from catalog_agent.features.history import Overviews, poll_overview
from catalog_agent.features.history.summaries import member_problems
from catalog_agent.monitoring import describe_overview
from catalog_agent.registry import AgentRegistry, add_features


@pytest.mark.long
async def test_the_overview_has_the_failure_tolerance_and_the_ports(autojump_clock):
    """One of three servers may fail, and then none."""
    async with open_cluster(
        AgentRegistry, application=add_features, servers=3, clients=0
    ) as cluster:
        node = cluster.nodes["s1"]
        await trio.sleep(12)
        before = screen(await describe_overview(node, await node.call(Overviews.overview)))
        await cluster.crash("s3")
        await trio.sleep(6)
        after = await node.call(Overviews.overview)

    assert before[0].endswith("failure tolerance: 1")
    assert any(node.address in line for line in before)
    assert 0 == after.failure_tolerance


async def test_a_problem_names_three_failing_instances_and_counts_the_rest(autojump_clock):
    """The worst one comes first, with its cause."""
    statuses = [Status.PASSING, Status.WARNING, *[Status.CRITICAL] * 4]
    async with open_cluster(
        AgentRegistry, application=add_features, servers=1, clients=0
    ) as cluster:
        agent = cluster.nodes["s1"]
        for name, status in zip("abcdef", statuses, strict=True):
            await agent.register(Service("web", id=name, checks=[TtlCheck(60, status=status)]))
        await trio.sleep(1)
        (problem,) = (await agent.call(Overviews.overview)).problems

    assert "service web: 5 of 6 instances failing" == problem.text
    assert problem.cause.startswith("c on s1: ")
    assert problem.cause.endswith("; also failing: d on s1, e on s1 and 2 more")


def test_the_problem_of_a_failed_node_says_what_to_do():
    """It stays on the page until the node returns or is given up."""
    (problem,) = member_problems("s3", MemberHealth.FAILED)

    assert "catalog force-leave" in problem.cause


async def test_a_client_agent_shows_a_flapping_check(autojump_clock):
    """The overview that is polled has the same services, but needs no history."""
    async with open_cluster(AgentRegistry, application=add_features, servers=1) as cluster:
        agent = cluster.nodes["c1"]
        await agent.register(Service("web", checks=[TtlCheck(60, status=Status.PASSING)]))
        for status in [Status.CRITICAL, Status.PASSING] * 3:
            await agent.heartbeat("web", status)
            await trio.sleep(2)
        report, polled = await agent.call(Overviews.overview), await poll_overview(agent)

    assert ["web on c1 is flapping (3 outages in 5 min)"] == [
        problem.text for problem in report.problems
    ]
    assert (report.services, "s1") == (polled.services, polled.leader)

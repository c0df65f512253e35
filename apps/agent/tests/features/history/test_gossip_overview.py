"""The overview includes the services with gossip replication."""

from __future__ import annotations

import pytest
import trio

from catalog import Service, TtlCheck
from catalog_agent.features.history import Overviews


@pytest.mark.parametrize("serverless", [False, True])
async def test_a_gossip_instance_wakes_the_overview_and_counts_once(agents, nursery, serverless):
    """Both the local agent and its server know the instance."""
    settings = {"serverless": True} if serverless else {"server": True, "bootstrap_expect": 1}
    first = await agents.start("a", **settings)
    second = await agents.start("b", join=[first.address], serverless=serverless)
    if not serverless:
        await second.register(Service("web"))
    report = await second.call(Overviews.overview)

    nursery.start_soon(first.register, Service("web", checks=[TtlCheck(9)], replication="gossip"))
    with trio.fail_after(60):
        while not any(problem.service for problem in report.problems):
            report = await second.call(Overviews.overview, report.version, 600)

    web = report.services[0]
    assert ("web", 0 if serverless else 1, 1) == (web.name, web.passing, web.critical)
    assert serverless == report.serverless

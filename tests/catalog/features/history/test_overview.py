"""The figures at the top of the web page and of `catalog top`."""

from __future__ import annotations

import trio

from catalog import STANDARD, MemberHealth
from catalog.api import ScopedCatalog
from catalog.features.history.overview import member_problems
from catalog.features.history.requests import Overview
from catalog.interfaces.cli.monitoring import screen
from catalog.interfaces.monitoring import load_overview
from catalog.testing import open_cluster


async def test_the_overview_has_the_failure_tolerance_and_the_ports(autojump_clock):
    """One of three servers may fail, and then none."""
    async with open_cluster(*STANDARD, servers=3, clients=0) as cluster:
        node = cluster.nodes["s1"]
        await trio.sleep(12)
        before = screen(await load_overview(ScopedCatalog(node), Overview()))
        await cluster.crash("s3")
        await trio.sleep(6)
        after = await node.ask(Overview())

    assert before[0].endswith("servers that may still fail: 1")
    assert any(node.address in line for line in before)
    assert 0 == after.failure_tolerance


def test_the_problem_of_a_failed_node_says_what_to_do():
    """It stays on the page until the node returns or is given up."""
    (problem,) = member_problems("s3", MemberHealth.FAILED)

    assert "catalog force-leave" in problem.cause

"""The library's simulator of the registry, with the agent's features and their users."""

from __future__ import annotations

import pytest

from apps.agent.tests.simulation.users import AgentWorkload, DnsUsers
from tests.simulation.registry import outages
from tests.simulation.registry.wan import federation

pytestmark = pytest.mark.long


@pytest.mark.parametrize(("datacenters", "seed"), [(2, 2), (3, 0)])
def test_events_and_queries_keep_to_their_data_centres(datacenters: int, seed: int) -> None:
    """All other invariants hold as well, among them the equality of the servers' histories."""
    missing = ["events heard", "found elsewhere", "found here"]
    for next_seed in range(seed, seed + 5):  # one is usually enough
        report = federation.run(
            next_seed, datacenters=datacenters, seconds=15.0, users=AgentWorkload
        )
        assert [] == report.violations
        missing = [name for name in missing if not report.counts[name]]
        if not missing:
            break

    assert [] == missing


def test_fresh_seeds_find_no_violation(fresh_seeds) -> None:
    """Each commit explores runs that no earlier one has."""
    for seed in fresh_seeds(1):
        report = federation.run(seed, datacenters=2, seconds=15.0, users=AgentWorkload)
        assert [] == report.violations, f"seed {seed}"


@pytest.mark.parametrize(("seed", "datacenters"), [(1, 1), (2, 2)])
def test_dns_is_right_during_outages(seed: int, datacenters: int) -> None:
    """Some queries fail meanwhile, which shows that the outages are felt."""
    report = outages.run(seed, datacenters=datacenters, kind=DnsUsers)
    assert [] == list(report.violations)
    assert report.counts["DNS: failed"]

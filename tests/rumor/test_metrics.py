"""Tests of rumor.metrics: the Prometheus metrics of a process's agents."""

from __future__ import annotations

from prometheus_client import CollectorRegistry

from rumor import blocking, open_agent
from rumor.metrics import exported


async def test_agents_export_member_and_traffic_metrics() -> None:
    """Members, gauges and counters have the agent's label, and disappear after the block."""
    registry = CollectorRegistry()
    async with open_agent("ada") as ada, open_agent("bob", join=[ada.address]):
        with exported(ada, registry):
            alive = {"agent": "ada", "health": "alive"}
            assert 2.0 == registry.get_sample_value("rumor_members", alive)
            assert 0.0 == registry.get_sample_value("rumor_gossip_unreachable", {"agent": "ada"})
            sent = registry.get_sample_value("rumor_gossip_datagrams_sent_total", {"agent": "ada"})
            assert ada.statistics().datagrams_sent == sent
        assert registry.get_sample_value("rumor_members", alive) is None


def test_agents_of_threads_and_asyncio_are_exposed_as_well() -> None:
    """The wrappers of `rumor.aio` and `rumor.blocking` can be exported directly."""
    registry = CollectorRegistry()
    with blocking.open_agent("ada") as ada, exported(ada, registry):
        alive = {"agent": "ada", "health": "alive"}
        assert 1.0 == registry.get_sample_value("rumor_members", alive)

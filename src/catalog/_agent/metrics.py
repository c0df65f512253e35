"""Prometheus metrics for an agent. Requires the `quorumkit[metrics]` extra.

    with exported(agent, REGISTRY): ...     # into a registry of your own
    text = await catalog.call(AgentControl.metrics)     # or as text, from any agent

This package's metrics have the prefix `catalog_`, and Raft's have `quorum_` (see `quorum.metrics`).
Values are read at scrape time.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

import trio

from catalog._agent.statistics import Gauge, Monitored, NodeStatistics
from quorumkit._bridge.callers import Facade
from quorumkit._extras import from_extra

with from_extra("metrics"):
    from prometheus_client import CollectorRegistry, generate_latest
    from prometheus_client.metrics_core import GaugeMetricFamily, Metric
    from prometheus_client.registry import Collector

    from quorum.metrics import ServerCollector
    from quorumkit._metrics import collected
    from rumor.metrics import families

LABELS: Final = ("agent",)


class AgentCollector(Collector):
    """Collects the metrics of one agent, labelled with its name."""

    def __init__(self, agent: Monitored | Facade[Any, Any]) -> None:
        self._agent: Monitored = agent.inner if isinstance(agent, Facade) else agent

    def collect(self) -> Iterator[Metric]:
        """See `prometheus_client.registry.Collector.collect`."""
        try:
            statistics = self._agent.statistics()
        except trio.RunFinishedError:
            return  # the agent has stopped, and raising would fail the whole scrape
        name = self._agent.name
        yield from _gauge_families(name, _gauges_of(statistics))
        yield from families(name, statistics.gossip, prefix="catalog_")
        if statistics.gossip_wan is not None:
            yield from families(name, statistics.gossip_wan, prefix="catalog_wan_")
        if self._agent.raft is not None:
            yield from ServerCollector(self._agent.raft).collect()


@contextmanager
def exported(agent: Monitored | Facade[Any, Any], registry: CollectorRegistry) -> Iterator[None]:
    """Register an agent for the `with` block, including `aio` and `blocking` agents."""
    with collected(AgentCollector(agent), registry):
        yield


def exposition(agent: Monitored) -> str:
    """Return an agent's metrics in Prometheus' text format."""
    registry = CollectorRegistry()
    with exported(agent, registry):
        return generate_latest(registry).decode()


def _gauges_of(statistics: NodeStatistics) -> list[Gauge]:
    """Return the gauges of an agent's components, followed by those of the agent itself."""
    gauges = [
        *statistics.gauges,
        Gauge("connections", "Connections from agents and clients.", statistics.connections),
        Gauge("waiting_requests", "Requests that are waiting for a change.", statistics.waiting),
    ]
    if statistics.replica_age is not None:
        help_text = "Seconds since this replica was last known to be current."
        gauges.append(Gauge("replica_age_seconds", help_text, statistics.replica_age))
    return gauges


def _gauge_families(agent_name: str, gauges: list[Gauge]) -> Iterator[Metric]:
    """Group gauges by name into Prometheus metric families, labelled with the agent's name."""
    by_name: dict[str, GaugeMetricFamily] = {}
    for gauge in gauges:
        if gauge.name not in by_name:
            by_name[gauge.name] = GaugeMetricFamily(
                f"catalog_{gauge.name}", gauge.description, labels=(*LABELS, *gauge.labels)
            )
        label_values = (agent_name, *gauge.labels.values())
        by_name[gauge.name].add_metric(label_values, gauge.value)
    yield from by_name.values()

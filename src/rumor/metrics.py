"""Prometheus metrics for an agent. Requires the `quorumkit[metrics]` extra.

Register a collector for each agent of the process, and expose the registry as usual::

    from prometheus_client import REGISTRY, start_http_server

    async with open_agent(...) as agent:
        with exported(agent, REGISTRY):
            start_http_server(9100)
            ...

The agents of `rumor.aio` and `rumor.blocking` can be exported too. Every metric has the prefix
`rumor_` and an `agent` label. Values are read at scrape time.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

import attrs

from quorumkit._extras import from_extra
from rumor._core.messages import Name
from rumor._properties import AgentProperties
from rumor._trio.agent import Agent
from rumor._trio.statistics import AgentStatistics

with from_extra("metrics"):
    from prometheus_client import CollectorRegistry
    from prometheus_client.metrics_core import CounterMetricFamily, GaugeMetricFamily, Metric
    from prometheus_client.registry import Collector

    from quorumkit._metrics import collected

__all__ = ["AgentCollector", "exported", "families"]

GAUGES: Final = {
    "health_score": "Local health: 0 is well.",
    "backlog": "Updates still to be passed on.",
    "events_waiting": "User events still to be passed on.",
    "unreachable": "Members that answer only indirect probes, and this one if half reachable.",
}
"""Fields of the statistics that go up and down, with their help."""
HEALTHS: Final = ("alive", "suspect", "dead", "left")


class AgentCollector(Collector):
    """A Prometheus collector for one agent's metrics, labelled with the agent's name."""

    def __init__(self, agent: Agent | AgentProperties[Any]) -> None:
        self._agent = agent.inner if isinstance(agent, AgentProperties) else agent

    def describe(self) -> Iterator[Metric]:
        """Describe no metrics, because all agents of a process use the same names."""
        yield from ()

    def collect(self) -> Iterator[Metric]:
        """See `prometheus_client.registry.Collector.collect`."""
        yield from families(self._agent.name, self._agent.statistics())


@contextmanager
def exported(agent: Agent | AgentProperties[Any], registry: CollectorRegistry) -> Iterator[None]:
    """Export an agent's metrics to `registry` for the duration of a `with` block."""
    with collected(AgentCollector(agent), registry):
        yield


def families(
    agent: Name, statistics: AgentStatistics, *, prefix: str = "rumor_"
) -> Iterator[Metric]:
    """Convert an agent's statistics to metrics whose names begin with `prefix`."""
    swim = attrs.asdict(statistics.swim)
    members = GaugeMetricFamily(
        f"{prefix}members", "Agents that gossip knows.", labels=("agent", "health")
    )
    for health in HEALTHS:
        members.add_metric((agent, health), swim.pop(health))
    yield members
    for name, what in GAUGES.items():
        gauge = GaugeMetricFamily(f"{prefix}gossip_{name}", what, labels=("agent",))
        gauge.add_metric((agent,), swim.pop(name))
        yield gauge
    traffic = attrs.asdict(statistics, filter=lambda field, _: field.name != "swim")
    for name, value in {**swim, **traffic}.items():
        counter = CounterMetricFamily(
            f"{prefix}gossip_{name}", "See rumor's statistics.", labels=("agent",)
        )
        counter.add_metric((agent,), value)
        yield counter

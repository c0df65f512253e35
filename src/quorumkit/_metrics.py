"""Several servers or agents in one Prometheus registry; needs the extra `quorumkit[metrics]`."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from threading import Lock
from typing import Final

from prometheus_client import CollectorRegistry
from prometheus_client.metrics_core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from quorumkit._library_status import shown_release
from quorumkit._system import PerProcess


class MergedCollector(Collector):
    """Merges metrics of the same name: the text format allows one HELP line for each name."""

    def __init__(self) -> None:
        self.parts: list[Collector] = []

    def collect(self) -> Iterator[Metric]:
        """See `prometheus_client.registry.Collector.collect`."""
        merged: dict[str, Metric] = {}
        for part in tuple(self.parts):
            for metric in part.collect():
                first = merged.setdefault(metric.name, metric)
                if first is not metric:
                    first.samples += metric.samples
        yield from merged.values()
        yield _build_info()


def _build_info() -> Metric:
    """Return the one metric that describes the process, and not one of its servers or agents."""
    text = "Always 1. The label has the version of quorumkit that this process runs."
    metric = GaugeMetricFamily("quorumkit_build_info", text, labels=("version",))
    metric.add_metric((shown_release(),), 1)
    return metric


_merged: Final[dict[CollectorRegistry, MergedCollector]] = {}
_lock: Final = PerProcess(Lock)


@contextmanager
def collected(collector: Collector, registry: CollectorRegistry) -> Iterator[None]:
    """Add a collector's metrics to a registry during the block."""
    others = _merged.get(registry)  # without the lock, as a collector may wait for trio's thread
    if others is not None and (repeated := _series(others) & _series(collector)):
        name, labels = min(repeated)
        raise ValueError(
            f"the registry already has {name} with the labels {dict(labels)}: give each server or "
            f"agent a name of its own, or use another registry"
        )
    with _lock.get():
        merged = _merged.setdefault(registry, MergedCollector())
        if not merged.parts:
            registry.register(merged)
        merged.parts.append(collector)
    try:
        yield
    finally:
        with _lock.get():
            merged.parts.remove(collector)
            if not merged.parts:
                registry.unregister(_merged.pop(registry))


def _series(collector: Collector) -> set[tuple[str, tuple[tuple[str, str], ...]]]:
    """Return the name and the labels of each sample."""
    samples = (sample for metric in collector.collect() for sample in metric.samples)
    return {(sample.name, tuple(sample.labels.items())) for sample in samples}

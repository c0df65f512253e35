"""Parses the consumer's output: its provider lists and its call counters."""

from __future__ import annotations

import json
from typing import Any

import trio
from attrs import define, field

from catalog_agent.demo.processes import Child, Supervisor
from catalog_agent.demo.scene import ConsumerReport, Scene

RATE_SECONDS = 0.5
"""The time over which the rate of calls is measured."""


@define(eq=False)
class ConsumerMonitor:
    """The consumer's reported state, kept up to date after `start`."""

    report: ConsumerReport
    dropped: set[str] = field(factory=set)
    """The providers that have ever left its list, even if they have returned."""
    _updated: trio.Event = field(factory=trio.Event)
    _last: tuple[float, int] | None = None

    @property
    def sees(self) -> frozenset[str]:
        """The healthy providers on its list."""
        return frozenset(self.report.providers)

    def start(self, supervisor: Supervisor, nursery: trio.Nursery, *arguments: str) -> None:
        """Start the consumer and read its output until it exits."""
        module = "catalog_agent.demo.consumer"
        nursery.start_soon(
            self._listen, supervisor.start("consumer", module, *arguments, piped=True)
        )

    async def _listen(self, consumer: Child) -> None:
        async for line in consumer.lines():
            self.take(json.loads(line), now=trio.current_time())
            self._updated.set()
            self._updated = trio.Event()

    def take(self, said: dict[str, Any], *, now: float) -> None:
        """Note one line."""
        report = self.report
        self.dropped |= self.sees.difference(said["providers"])
        report.providers = tuple(said["providers"])
        report.ejected = tuple(said["ejected"])
        report.calls = said["calls"]
        report.wrong = said["wrong"]
        report.failed = said["failed"]
        report.reserve = tuple(said["reserve"])
        report.why = said["why"]
        report.errors |= said["errors"]
        if self._last is None:
            self._last = (now, report.calls)
        elif now >= self._last[0] + RATE_SECONDS:
            report.rate = (report.calls - self._last[1]) / (now - self._last[0])
            self._last = (now, report.calls)

    async def wait_unused(self, names: frozenset[str]) -> None:
        """Wait until these providers get no calls, except probes."""
        while (names & self.sees).difference(self.report.ejected):
            await self._updated.wait()

    async def wait_list(self, *, has: frozenset[str], lacks: frozenset[str] = frozenset()) -> None:
        """Wait until the list has some providers and lacks others."""
        while not (has <= self.sees and lacks.isdisjoint(self.sees)):
            await self._updated.wait()

    async def wait_reserve(self, names: frozenset[str]) -> None:
        """Wait until it knows these providers of other data centres, so that it can fail over."""
        while not names.issubset(self.report.reserve):
            await self._updated.wait()

    async def wait_calls(self, count: int) -> None:
        """Wait until this many more calls have completed."""
        goal = self.report.calls + count
        while self.report.calls < goal:
            await self._updated.wait()

    def check(self, scene: Scene, *, sees: frozenset[str], blameless: frozenset[str]) -> None:
        """Check the consumer's provider list and errors.

        Args:
            scene: records the failed checks.
            sees: exactly the providers that must be on its list now.
            blameless: providers that were never killed, so no call to them may have failed.

        """
        report = self.report
        summary = scene.summary
        summary.consumer_calls = report.calls
        summary.consumer_errors = sum(report.errors.values())
        summary.failed_calls = report.failed
        blamed = sorted(set(report.errors) & blameless)
        scene.check(report.wrong == 0, f"{report.wrong} answers of providers were wrong")
        scene.check(
            report.failed == 0, f"{report.failed} calls were answered by no provider: {report.why}"
        )
        scene.check(not blamed, f"calls to {', '.join(blamed)}, which were running, failed")
        scene.check(
            self.sees == sees, f"the consumer's list is {sorted(self.sees)}, not {sorted(sees)}"
        )

"""Parses the consumer's output: its provider lists and its call counters."""

from __future__ import annotations

import json
from typing import Any

import trio
from attrs import define, field

from catalog.interfaces.demo.processes import Child
from catalog.interfaces.demo.scene import ConsumerReport, Scene

__all__ = ["ConsumerMonitor"]


@define(eq=False)
class ConsumerMonitor:
    """The consumer's reported state, kept up to date by `listen`."""

    report: ConsumerReport
    lists: list[tuple[int, frozenset[str]]] = field(factory=list)
    """Every list it saw, with the index it was from."""
    _news: trio.Event = field(factory=trio.Event)
    _last: tuple[float, int] | None = None

    @property
    def sees(self) -> frozenset[str]:
        """The healthy providers on its list."""
        return self.lists[-1][1] if self.lists else frozenset()

    async def listen(self, consumer: Child) -> None:
        """Read what the consumer prints, until it ends."""
        async for line in consumer.lines():
            self.take(json.loads(line), now=trio.current_time())
            self._news.set()
            self._news = trio.Event()

    def take(self, said: dict[str, Any], *, now: float) -> None:
        """Note one line."""
        if "list" in said:
            self.lists.append((said["index"], frozenset(said["list"])))
            self.report.providers = tuple(said["list"])
            return
        if self._last is not None and now > self._last[0]:
            self.report.rate = (said["calls"] - self._last[1]) / (now - self._last[0])
        self._last = (now, said["calls"])
        self.report.calls, self.report.wrong = said["calls"], said["wrong"]
        self.report.errors = said["errors"]

    async def wait_list(self, *, has: frozenset[str], lacks: frozenset[str] = frozenset()) -> None:
        """Wait until the list has some providers and lacks others."""
        while not (has <= self.sees and lacks.isdisjoint(self.sees)):
            await self._news.wait()

    async def wait_calls(self, count: int) -> None:
        """Wait until this many more calls were answered."""
        goal = self.report.calls + count
        while self.report.calls < goal:
            await self._news.wait()

    def check(self, scene: Scene, *, sees: frozenset[str], blameless: frozenset[str]) -> None:
        """Check the consumer's provider list and errors.

        Args:
            scene: records the failed checks.
            sees: exactly the providers that must be on its list now.
            blameless: providers that were never killed, so no call to them may have failed.

        """
        report, summary = self.report, scene.summary
        summary.consumer_calls, summary.consumer_errors = report.calls, sum(report.errors.values())
        blamed = sorted(set(report.errors) & blameless)
        scene.check(report.wrong == 0, f"{report.wrong} answers of providers were wrong")
        scene.check(not blamed, f"calls to {', '.join(blamed)}, which were running, failed")
        scene.check(
            self.sees == sees, f"the consumer's list is {sorted(self.sees)}, not {sorted(sees)}"
        )
        scene.check(not self.went_back(), "the consumer saw an older list after a newer one")

    def went_back(self) -> bool:
        """True if the consumer saw an older list after a newer one."""
        indexes = [index for index, _ in self.lists]
        return indexes != sorted(indexes)

"""The event ledger: which user events a member has delivered, and which ones it has missed.

Each process numbers its user events 1, 2, 3 and so on. They form a *series*, which is identified by
the process's name and a random number. For each series the ledger has a *count*: all events up to
this number were delivered or reported as lost. Together the counts are a version vector (Parker et
al.: "Detection of Mutual Inconsistency in Distributed Systems", IEEE TSE 1983). Duplicates and gaps
are thus detected exactly, regardless of clocks and of how few events are retained.

A series outlives its process, because a member that was cut off may still lack its last events.
All members keep the same :data:`SERIES_MAX` series: those with the latest Lamport clocks.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TypeAlias

from attrs import define, field

from rumor._core.messages import EventCount, Name

SERIES_MAX = 4_096
"""The maximum number of series in a ledger. Events of any older series are ignored."""

OUT_OF_ORDER_MAX = 4_096
"""How many events of a series may overtake a missing event before it counts as lost."""

EventOrigin: TypeAlias = tuple[Name, int]


@define
class OriginProgress:
    """The progress of this member in the events of one process."""

    clock: int
    """The Lamport clock of the latest event that is known."""
    count: int = 0
    """All events up to this number were delivered or reported as lost."""
    highest: int = 0
    """The highest number that is known to exist."""
    out_of_order: set[int] = field(factory=set)
    """Numbers above `count` that were delivered; the order of the set is never used."""

    def add(self, number: int) -> None:
        """Note that the event with this number was delivered."""
        self.highest = max(self.highest, number)
        self.out_of_order.add(number)
        self._advance()

    def skip_to(self, count: int) -> int:
        """Stop waiting for events up to this number; return how many are missing."""
        if count <= self.count:
            return 0
        out_of_order = {number for number in self.out_of_order if number > count}
        lost = count - self.count - (len(self.out_of_order) - len(out_of_order))
        self.count = count
        self.highest = max(self.highest, count)
        self.out_of_order = out_of_order
        self._advance()
        return lost

    def _advance(self) -> None:
        while self.count + 1 in self.out_of_order:
            self.count += 1
            self.out_of_order.remove(self.count)


class EventLedger:
    """The series of all processes that have sent user events; it begins with these counts."""

    def __init__(self, counts: Iterable[EventCount] = ()) -> None:
        self._series: dict[EventOrigin, OriginProgress] = {}
        self._last_evicted: tuple[int, EventOrigin] | None = (
            None  # the latest series that was dropped
        )
        self._counts: tuple[EventCount, ...] | None = None
        for counted in counts:
            if (series := self.open((counted.name, counted.series), counted.clock)) is not None:
                series.skip_to(counted.count)

    def __len__(self) -> int:
        return len(self._series)

    @property
    def counts(self) -> tuple[EventCount, ...]:
        """The counts of all series, in an order that is the same at all members."""
        if self._counts is None:
            ordered = sorted(self._series.items())
            self._counts = tuple(
                [EventCount(*key, progress.count, progress.clock) for key, progress in ordered]
            )
        return self._counts

    def get(self, key: EventOrigin) -> OriginProgress | None:
        """Return a series for reading, or ``None`` if it is unknown."""
        return self._series.get(key)

    def is_new(self, clock: int, name: Name, series: int, number: int) -> bool:
        """Return true if the event with this key was neither delivered nor given up."""
        current = self._series.get((name, series))
        if current is None:
            return not self._is_evicted((name, series), clock)
        return number > current.count and number not in current.out_of_order

    def open(self, key: EventOrigin, clock: int = 0) -> OriginProgress | None:
        """Return a series for a change, and add it if it is new; ``None`` if it is too old."""
        series = self._series.get(key)
        if series is None:
            if self._is_evicted(key, clock):
                return None
            series = self._series[key] = OriginProgress(clock)
            if len(self._series) > SERIES_MAX:
                self._last_evicted = min(
                    (progress.clock, other) for other, progress in self._series.items()
                )
                del self._series[self._last_evicted[1]]
        series.clock = max(series.clock, clock)
        self._counts = None
        return self._series.get(key)

    def _is_evicted(self, key: EventOrigin, clock: int) -> bool:
        return self._last_evicted is not None and (clock, key) <= self._last_evicted

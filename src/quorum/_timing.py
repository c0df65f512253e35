"""Latency histograms, the time that a disk may take, and warnings about slow work."""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from math import inf
from threading import get_ident
from time import monotonic, perf_counter
from typing import Final, NamedTuple

from attrs import define, field

LATENCY_BOUNDS: Final = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10)
"""The upper bounds of the buckets of a `Histogram`, in seconds. One more bucket has the rest."""

WARNING_SECONDS: Final = 0.5
"""A query, a disk write or a run of commands that takes longer is logged."""

WARNING_INTERVAL_SECONDS: Final = 60.0
WARNINGS_MAX: Final = 10
"""In each interval, a `WarningLimit` allows one warning per subject, for this many subjects."""

DISK_BYTES_PER_SECOND: Final = 1 << 20
"""The slowest disk that counts as working. Each timeout for a snapshot grows at this rate."""

INDEX_ADVICE: Final = (
    "most of that time went into building an index of a table, which a server does once after each "
    "start. To do it before the server gets traffic, run such a query then"
)
"""Replaces the usual advice in a warning about slow work; see `was_building_index`."""


@define
class Histogram:
    """The number of durations in each bucket of `LATENCY_BOUNDS`, and their sum."""

    buckets: list[int] = field(factory=lambda: [0] * (len(LATENCY_BOUNDS) + 1))
    seconds: float = 0.0

    def observe(self, seconds: float) -> None:
        """Count a duration."""
        self.buckets[bisect_left(LATENCY_BOUNDS, seconds)] += 1
        self.seconds += seconds


class WarningLimit:
    """Rate-limits warnings by subject, so that a frequent slow call does not hide a rare one.

    It uses the system's clock, because worker threads call it.
    """

    def __init__(self) -> None:
        self._subjects: set[str] = set()
        self._interval_ends_at = -inf

    def allows(self, subject: str = "") -> bool:
        """Return whether to log a warning about this subject now, and count it if so."""
        if (now := monotonic()) >= self._interval_ends_at:
            self._subjects = set()
            self._interval_ends_at = now + WARNING_INTERVAL_SECONDS
        if subject in self._subjects or len(self._subjects) >= WARNINGS_MAX:
            return False
        self._subjects.add(subject)
        return True


class _IndexBuild(NamedTuple):
    thread: int
    started_at: float
    seconds: float


_last_index_builds: Final[deque[_IndexBuild]] = deque(maxlen=32)


@contextmanager
def building_index() -> Iterator[None]:
    """Record the duration of the block for `was_building_index`."""
    started_at = perf_counter()
    yield
    _last_index_builds.append(_IndexBuild(get_ident(), started_at, perf_counter() - started_at))


def was_building_index(started_at: float) -> bool:
    """Return whether this thread has mostly built indexes since this reading of `perf_counter`."""
    seconds = sum(
        build.seconds
        for build in _last_index_builds.copy()
        if build.thread == get_ident() and build.started_at >= started_at
    )
    return seconds > (perf_counter() - started_at) / 2

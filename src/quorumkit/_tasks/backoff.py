"""Exponential backoff with jitter."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from random import Random


def pauses(first: float, longest: float, random: Random) -> Iterator[float]:
    """Yield the seconds to wait before each further attempt, without end.

    They double from `first` up to `longest`. Up to half of each is left out at random, so that
    several clients do not try at the same moments.
    """
    while True:
        yield first * random.uniform(0.5, 1.0)
        first = min(2 * first, longest)

"""Exponential backoff with jitter."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from random import Random


def pauses(first: float, longest: float, random: Random) -> Iterator[float]:
    """Yield an endless sequence of retry delays, in seconds.

    The delay doubles from `first` up to `longest`. Random jitter shortens each by up to half, so
    that clients do not retry in lockstep.
    """
    while True:
        yield first * random.uniform(0.5, 1.0)
        first = min(2 * first, longest)

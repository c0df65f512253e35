"""Read options: consistency, caching and blocking."""

from __future__ import annotations

import enum
from collections.abc import Callable
from typing import Any, Final

from attrs import field, frozen
from attrs.validators import instance_of

from catalog.limits import WAIT_SECONDS_MAX, check_index, check_interval, seconds


class Consistency(enum.Enum):
    """The consistency mode of a read."""

    DEFAULT = "default"
    """Linearizable: the result contains every write that was acknowledged before the read began.
    This is also what Consul calls `consistent`. A blocking query that is woken by a change returns
    the result of that change, or of a later one."""
    STALE = "stale"
    """A stale read: any server answers immediately. Its replica may lag, and the result says by how
    much."""


@frozen
class ReadOptions:
    """The options of `Catalog.query`."""

    consistency: Consistency = field(
        default=Consistency.DEFAULT, validator=instance_of(Consistency)
    )
    max_stale: float | None = field(default=None, kw_only=True, converter=seconds)
    """The maximum staleness in seconds. Beyond it, a stale read falls back to a linearizable
    one."""
    after: int | None = field(default=None, kw_only=True, validator=check_index)
    """Block until the result's index exceeds this value. With `None`, return immediately."""
    wait: float = field(
        default=WAIT_SECONDS_MAX, kw_only=True, converter=seconds, validator=check_interval
    )
    """The maximum time to block, in seconds. On timeout, the read returns the current state."""
    max_age: float | None = field(default=None, kw_only=True, converter=seconds)
    """Accept a cached result up to this many seconds old, or of any age while no server responds.
    `None` bypasses the cache."""

    @property
    def wait_seconds(self) -> float:
        """How long the read may block, in seconds."""
        return 0.0 if self.after is None else self.wait


FAILURE_DETECTION_SECONDS: Final = 4.0
"""A watch notices within this time that its server is silent, or has lost its leader."""


@frozen
class Following(ReadOptions):
    """The options of a subscriber, which takes the silence of its read as proof of no change.

    The read returns as soon as the result changes or its watch loses contact. If there is no such
    watch, it raises `Unavailable` well within `FAILURE_DETECTION_SECONDS`. These options never
    leave their process.
    """

    consistency: Consistency = Consistency.STALE
    is_known: Callable[[Any], bool] = field(default=lambda _reply: True, kw_only=True)
    """Tells whether the subscriber already has a reply whose index is `after`. It may not, because
    permissions can change a result without changing its index."""


CURRENT: Final = ReadOptions()
STALE: Final = ReadOptions(Consistency.STALE)

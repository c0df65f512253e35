"""The options of a read: how current its result must be, and whether it waits for a change."""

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
    This is also what Consul calls `consistent`. A blocking query that ends with a change has the
    result of that change, or of a later one."""
    STALE = "stale"
    """Any server answers at once; its replica may be behind, and the result says by how much."""


@frozen
class ReadOptions:
    """The options of `Catalog.query`."""

    consistency: Consistency = field(
        default=Consistency.DEFAULT, validator=instance_of(Consistency)
    )
    max_stale: float | None = field(default=None, kw_only=True, converter=seconds)
    """The highest age in seconds that a stale read accepts. Above it, the read is a default one."""
    after: int | None = field(default=None, kw_only=True, validator=check_index)
    """Wait until the index of the result is above this one; `None`: do not wait."""
    wait: float = field(
        default=WAIT_SECONDS_MAX, kw_only=True, converter=seconds, validator=check_interval
    )
    """Wait no longer than this (seconds); then the result is the state as it is."""
    max_age: float | None = field(default=None, kw_only=True, converter=seconds)
    """Accept a copy that was current at most so many seconds ago, and any copy while no server
    answers. `None`: use no copy."""

    @property
    def wait_seconds(self) -> float:
        """Seconds for which the read may wait for a change."""
        return 0.0 if self.after is None else self.wait


NOTICE_SECONDS: Final = 4.0
"""A watch notices within this time that its server is silent, or has lost its leader."""


@frozen
class Following(ReadOptions):
    """The options of a subscriber, which takes the silence of its read as proof of no change.

    The read ends as soon as the result changes or its watch loses contact. If there is no such
    watch, it ends well within `NOTICE_SECONDS`. These options never leave their process.
    """

    consistency: Consistency = Consistency.STALE
    is_known: Callable[[Any], bool] = field(default=lambda _reply: True, kw_only=True)
    """Tells whether the subscriber has a reply with its index, which permissions may change."""


CURRENT: Final = ReadOptions()
STALE: Final = ReadOptions(Consistency.STALE)

"""The options of a read: how current its result must be, and whether it waits for a change."""

from __future__ import annotations

import enum
from typing import Final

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


CURRENT: Final = ReadOptions()
STALE: Final = ReadOptions(Consistency.STALE)

"""Collections that forget their oldest entry when they are full."""

from __future__ import annotations

from collections.abc import Hashable
from typing import TypeVar

K = TypeVar("K", bound=Hashable)
V = TypeVar("V")


class BoundedDict(dict[K, V]):
    """A dict that holds at most `size_max` entries, provided that they are added with `put`."""

    def __init__(self, size_max: int) -> None:
        super().__init__()
        self._size_max = size_max

    def put(self, key: K, value: V) -> tuple[K, V] | None:
        """Store a value as the newest entry. Return the entry that was evicted for it, if any."""
        self.pop(key, None)
        self[key] = value
        if len(self) <= self._size_max:
            return None
        oldest = next(iter(self))
        return oldest, self.pop(oldest)


class LogOnce:
    """Tells whether to log a warning that does not end, unlike an `Outage`.

    It remembers the `size_max` most recent warnings.
    """

    def __init__(self, size_max: int = 100) -> None:
        self._logged = BoundedDict[Hashable, None](size_max)

    def is_new(self, warning: Hashable) -> bool:
        """Return true the first time for each warning."""
        if warning in self._logged:
            return False
        self._logged.put(warning, None)
        return True

"""A single replicated value, such as a setting, that can be watched for changes.

async for limit in replica.watch(Value.get): ...
"""

from __future__ import annotations

from typing import Generic, TypeVar

from attrs import define

from quorum import Moment, command

V = TypeVar("V")


@define(slots=False)
class Value(Generic[V]):
    """A single replicated value, initially None."""

    value: V | None = None
    version: int = 0
    """Incremented by each change; jumps ahead when the cluster is recovered."""

    @command
    def put(self, value: V) -> int:
        """Store the value and return the new version."""
        self.value = value
        self.version += 1
        return self.version

    @command
    def replace(self, version: int, value: V) -> bool:
        """Compare and set: store the value if the version still matches; return True if stored."""
        if version != self.version:
            return False
        self.put(value)
        return True

    def get(self) -> V | None:
        """Return the value."""
        return self.value

    def versioned(self) -> tuple[int, V | None]:
        """Return the version and the value, for `replace`."""
        return self.version, self.value

    def _after_recovery(self, at: Moment) -> None:
        self.version = max(self.version, at.index)

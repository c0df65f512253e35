"""Collects the changes that affect the watches of one function; see `quorum._objects.topics`.

Tables report what a query reads from them, but reads of ordinary fields cannot be tracked. A watch
therefore depends on the topics that it has read, plus all ordinary fields of the object it is
called on. A field with an immutable value has changed if it refers to a different object. A list or
dict is assumed to change with every command.
"""

from __future__ import annotations

from collections.abc import Callable
from operator import is_
from typing import Any, Final

from quorum._objects.commands import Path
from quorum._objects.table import outside_tables
from quorum._objects.topics import APPLICATION, EVERYTHING, TRACKED, Topic
from quorum._values.mutability import is_immutable
from quorum._values.object_graph import field_names, has_more_values

TOPICS_MAX: Final = 50_000
"""If a listener has collected more topics, everything counts as changed."""

VALUES_MAX: Final = 200
"""A value with more parts is not examined, and counts as mutable."""


class Listener:
    """The topics that have changed, for the watches of a function of the part at `path`."""

    def __init__(self, path: Path, function: Callable[..., Any], state: object) -> None:
        self.changed: set[Topic] = set()
        """The owner clears this when it has dealt with the changes."""
        self._path = path
        self._is_tracked = function in TRACKED
        self._values = self._immutable_values(state)

    def notify(self, topics: set[Topic], state: object) -> None:
        """Note the topics of some commands, which have led to this state."""
        self.changed |= topics
        is_incomplete = APPLICATION in topics if self._is_tracked else self._fields_differ(state)
        if is_incomplete or len(self.changed) > TOPICS_MAX:
            self.changed = {EVERYTHING}

    def _fields_differ(self, state: object) -> bool:
        """Return whether anything outside the tables may have changed since the last call."""
        old = self._values
        new = self._immutable_values(state)
        self._values = new
        return old is None or new is None or not all(map(is_, old, new))

    def _immutable_values(self, state: object) -> list[Any] | None:
        """Return the part's values outside tables, or None if any of them is mutable."""
        part = state
        for name in self._path:
            part = getattr(part, name, None)
        values = []
        for value in outside_tables(part):
            values.append(value)
            is_record = field_names(value.__class__) is not None  # its fields will follow
            if len(values) > VALUES_MAX or not (is_record or never_changes(value)):
                return None
        return values


def never_changes(value: Any) -> bool:
    """Return True if a value and all its parts are known to be immutable."""
    if isinstance(value, list | dict):  # the usual case, which needs no counting
        return False
    return not has_more_values(value, VALUES_MAX) and is_immutable(value)

"""Records the deliveries of user events, and checks for duplicates.

``Once``: no member delivers an event twice between restarts, or one that was never sent.
"""

from __future__ import annotations

from collections.abc import Iterable

from attrs import define, field

from rumor.core.messages import EventKey, Name, Query, UserEvent
from tests.simulation.gossip.invariants import Violation


@define
class Deliveries:
    """All that the members of one world delivered to their users."""

    times: dict[EventKey, list[float]] = field(factory=dict)
    """By event: when each delivery was; the first is the sender's own."""
    _heard: dict[Name, set[EventKey]] = field(factory=dict)  # asked for membership, never iterated

    def started(self, name: Name) -> None:
        """Reset the deliveries of a member that starts."""
        self._heard[name] = set()

    def delivered(self, now: float, name: Name, told: UserEvent | Query) -> None:
        """Record that a member delivered an event."""
        key = told.key
        if key in self._heard[name]:
            raise Violation("Once", f"{name} delivers {key} again")
        if key not in self.times and told.origin != name:
            raise Violation("Once", f"{name} delivers {key}, which no member sent")
        self._heard[name].add(key)
        self.times.setdefault(key, []).append(now)

    def lacking(self, names: Iterable[Name], key: EventKey) -> Name | None:
        """Return the first of these members that has not delivered the event."""
        return next((name for name in names if key not in self._heard[name]), None)

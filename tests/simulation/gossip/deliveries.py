"""Records the deliveries and the reported losses of user events, and checks them.

``Once``  no member delivers an event twice between restarts, or one that was never sent.
``Loss``  no member reports more events as lost than it has missed. After the faults, each member
          has reported all that it has missed, and not before they were sent. An event counts if a
          running member has delivered it or a later one of its series; others died with their
          origin.
"""

from __future__ import annotations

from collections.abc import Iterable
from math import inf

from attrs import define, field

from rumor._core.messages import EventKey, Name, Query, UserEvent
from tests.simulation.gossip.invariants import Violation


@define
class Account:
    """The events and the reports of losses that one process gave to its user."""

    delivered_keys: dict[EventKey, None] = field(factory=dict)
    lost: int = 0
    reported: float = -inf
    """The time of the latest report."""


@define
class Deliveries:
    """All that the members of one world delivered to their users."""

    times: dict[EventKey, list[float]] = field(factory=dict)
    """By event: when each delivery was; the first is the sender's own."""
    accounts: dict[Name, Account] = field(factory=dict)

    def started(self, name: Name) -> None:
        """Reset the deliveries of a member that starts."""
        self.accounts[name] = Account()

    def delivered(self, now: float, name: Name, notification: UserEvent | Query) -> None:
        """Record that a member delivered an event."""
        key, account = notification.key, self.accounts[name]
        if key in account.delivered_keys:
            raise Violation("Once", f"{name} delivers {key} again")
        if key not in self.times and notification.origin != name:
            raise Violation("Once", f"{name} delivers {key}, which no member sent")
        account.delivered_keys[key] = None
        self.times.setdefault(key, []).append(now)
        self._check_count(name)

    def lost(self, now: float, name: Name, count: int) -> None:
        """Record that a member reported events as lost."""
        account = self.accounts[name]
        account.lost += count
        account.reported = now
        self._check_count(name)

    def lacking(self, names: Iterable[Name], key: EventKey) -> Name | None:
        """Return the first of these members that has not delivered the event."""
        return next((name for name in names if key not in self.accounts[name].delivered_keys), None)

    def unreported(self, names: list[Name]) -> str:
        """Describe a loss that one of the running members has not reported; else return ""."""
        highest: dict[tuple[Name, int], int] = {}
        for name in names:
            for _, origin, series, number in self.accounts[name].delivered_keys:
                highest[origin, series] = max(number, highest.get((origin, series), 0))
        known = [key for key in self.times if key[3] <= highest.get(key[1:3], 0)]
        for name in names:
            account = self.accounts[name]
            missed = [key for key in known if key not in account.delivered_keys]
            if len(missed) > account.lost:
                return f"{name} has missed {len(missed)} events, and reported {account.lost}"
            if missed and self.times[missed[-1]][0] > account.reported:
                return f"{name} has reported nothing since {missed[-1]} was sent"
        return ""

    def _check_count(self, name: Name) -> None:
        account = self.accounts[name]
        if (missed := len(self.times) - len(account.delivered_keys)) < account.lost:
            raise Violation(
                "Loss", f"{name} has missed {missed} events, and reports {account.lost}"
            )

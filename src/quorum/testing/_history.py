"""Records the puts and gets of a simulated run, and checks that they are linearizable.

A store is linearizable if each `put` and `get` appears to take effect at one instant between its
call and its return. `quorum.testing._linearizability` searches for such an order. This module
models each key as a register, and explains any history that has no such order.

Calls and returns are ordered by sequence numbers, not by their times: virtual time stands still
while a client computes, so its write and its next read may have the same time.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Awaitable, Hashable, Iterable, Iterator
from itertools import count
from math import inf
from typing import Any, TypeVar

import trio
from attrs import define, evolve, field, frozen

from quorum.testing._linearizability import SearchLimitExceeded, Values, is_linearizable

T = TypeVar("T", bound=Hashable)

SHOWN_MAX = 6
"""Accesses that the description of a violation shows, besides those with the same value."""


@frozen
class Access:
    """A put or a get of one key, which holds None at first."""

    client: str
    key: Hashable
    value: Hashable
    """The value that was put, or that was returned."""
    put: bool
    invoked: float
    """Sequence number of the call."""
    invoked_at: float
    """Virtual time of the call, in seconds."""
    returned: float = inf
    """Sequence number of the return; infinite if the outcome is unknown."""
    returned_at: float = inf
    """Virtual time of the return, in seconds."""

    def after(self, state: Values) -> Values | None:
        """See `quorum.testing._linearizability.TimedOperation`."""
        return (self.value,) if self.put or state == (self.value,) else None

    def __str__(self) -> str:
        verb = "put" if self.put else "got"
        end = "no answer" if self.returned == inf else f"{self.returned_at:.4f}"
        return f"{self.invoked_at:9.4f} to {end:<9}  {self.client} {verb} {self.value!r}"


@define
class History:
    """All values that the clients of one run put, got and noted."""

    notes: dict[str, Any] = field(factory=lambda: defaultdict(int))
    """See `Client.notes`."""
    numbers: Iterator[int] = field(factory=lambda: count(1))
    """See `Client.unique`."""
    accesses: dict[Hashable, list[Access]] = field(factory=dict)
    """The accesses to each key."""
    _sequence: Iterator[int] = field(factory=count, init=False)
    """Sequence numbers of calls and returns."""

    async def put(self, client: str, key: Hashable, value: Hashable, call: Awaitable[T]) -> T:
        """Await the call, which puts this value.

        Until it returns, and forever if it raises, its outcome is unknown: an error that says that
        nothing was written may refer only to the last attempt.
        """
        access = Access(client, key, value, True, next(self._sequence), trio.current_time())
        accesses = self.accesses.setdefault(key, [])
        accesses.append(access)
        result = await call
        accesses[accesses.index(access)] = self._with_return_time(access)
        return result

    async def get(self, client: str, key: Hashable, call: Awaitable[T]) -> T:
        """Await the call, which gets the current value."""
        invoked = next(self._sequence)
        invoked_at = trio.current_time()
        value = await call
        access = Access(client, key, value, False, invoked, invoked_at)
        self.accesses.setdefault(key, []).append(self._with_return_time(access))
        return value

    def _with_return_time(self, access: Access) -> Access:
        return evolve(access, returned=next(self._sequence), returned_at=trio.current_time())

    def violation(self) -> str | None:
        """Describe the first key whose history is not linearizable, or is too hard to check."""
        for key, accesses in self.accesses.items():
            try:
                if violates_linearizability(accesses):
                    return _describe(key, accesses)
            except SearchLimitExceeded as error:
                return (
                    f"the calls about {key!r} could not be checked ({error}): use fewer `clients`, "
                    f"more keys or fewer `seconds`"
                )
        return None


def violates_linearizability(history: Iterable[Access]) -> bool:
    """Return True if no order explains the accesses to one key; may raise at the search limit."""
    everything = list(history)
    # A put of unknown outcome whose value was never returned need not have happened.
    read_values = {access.value for access in everything if not access.put}
    seen = [access for access in everything if access.returned < inf or access.value in read_values]
    return not is_linearizable(seen, (None,))


def _describe(key: Hashable, accesses: list[Access]) -> str:
    """Return the first access that no order explains, and some accesses before it."""

    def until(moment: float) -> list[Access]:
        """Return the accesses as they were known at a moment: later returns are still open."""
        invoked_accesses = [access for access in accesses if access.invoked <= moment]
        return [
            access if access.returned <= moment else evolve(access, returned=inf)
            for access in invoked_accesses
            if access.put or access.returned <= moment
        ]

    moments = sorted({access.returned for access in accesses if access.returned < inf})
    first = moments[
        bisect_left(moments, 1, key=lambda moment: violates_linearizability(until(moment)))
    ]
    *before, last = sorted(
        until(first), key=lambda access: (access.returned == first, access.invoked)
    )
    recent = before[-SHOWN_MAX:]
    shown = [access for access in before if access.value == last.value or access in recent]
    lines = "\n".join(f"    {access}" for access in [*shown, last])
    return f"no order of the calls explains the last of these, about {key!r}:\n{lines}"

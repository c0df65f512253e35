"""What the callers of one cluster were told, and the guarantees about it."""

from __future__ import annotations

from collections import Counter
from itertools import count
from logging import getLogger
from typing import Any

from attrs import Factory, define

from catalog import Indeterminate, ProtocolError, Unavailable
from quorum.errors import NotUpgraded
from tests.simulation.api.checks import require
from tests.simulation.platform.application import PORT, Release

ERRORS = (Indeterminate, ProtocolError, Unavailable)
"""The only errors that a command may end with; `ProtocolError` only if it is too new."""
RECOVERY_INDEXES = 1 << 32
"""The log of the n-th recovery begins at n times this, so an index tells who has answered."""


@define
class Ledger:
    """The orders of one cluster."""

    cluster: str
    counts: Counter[str]
    known: list[set[str]] = Factory(lambda: [set()])
    """The orders that were acknowledged or read: before any recovery, and after each."""
    refused: set[str] = Factory(set)
    """The orders whose callers were told that nothing was written."""
    numbers: count[int] = Factory(lambda: count(1))


@define
class Caller:
    """A program that uses one cluster, and checks each answer."""

    name: str
    ledger: Ledger
    recoveries: int = 0
    """The number of recoveries of the newest cluster that has answered it."""

    async def write(self, registry: Any, release: Release) -> str:
        """Add an order; return "written", or the name of the error."""
        ledger, seen = self.ledger, self.recoveries
        order = release.order(next(ledger.numbers), ledger.cluster)
        try:
            index = await registry.do(release.shop.add, order)
        except ERRORS as error:
            if isinstance(error, ProtocolError) and not isinstance(error, NotUpgraded):
                raise
            outcome = next(kind.__name__ for kind in ERRORS if isinstance(error, kind))
            if not isinstance(error, Indeterminate):
                ledger.refused.add(order.id)
            getLogger("simulation").info("* %s gets %r", self.name, error)
        else:
            ledger.known[self._answered(index, seen)].add(order.id)
            outcome = "written"
        ledger.counts[f"order: {outcome}"] += 1
        return outcome

    async def read(self, registry: Any, release: Release) -> bool:
        """Check all orders; return false if there was no answer."""
        ledger, seen = self.ledger, self.recoveries
        known = [set(ids) for ids in ledger.known]
        try:
            index, orders = await registry.read(release.shop.orders)
        except Unavailable:
            return False
        ledger.counts["reads"] += 1
        for order in orders:
            found = f"{self.name} of {ledger.cluster} reads {order}"
            require(order.cluster in ("", ledger.cluster), "One cluster", found)
            promise = "Exactly once" if order.cluster else "The leader's work sees all writes"
            require(order.times == 1, promise, found)
            require(order.id not in ledger.refused, "Nothing was written", found)
            require(order.port == PORT, "Stored data stays", found)
        ids, recoveries = {order.id for order in orders}, self._answered(index, seen)
        lost = known[recoveries] - ids if recoveries < len(known) else set()
        require(not lost, "No write is lost", f"{self.name} misses the orders {sorted(lost)}")
        ledger.known[recoveries] |= ids
        return True

    def _answered(self, index: int, seen: int) -> int:
        recoveries = index // RECOVERY_INDEXES
        detail = f"{self.name} is back in the cluster from before the recovery"
        require(recoveries >= seen, "One cluster", detail)
        self.recoveries = max(self.recoveries, recoveries)
        return recoveries

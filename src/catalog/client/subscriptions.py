"""The subscription to the instances of a service."""

from __future__ import annotations

from collections.abc import Iterable
from random import Random
from typing import Final

from catalog.features.services.table import BY_SERVICE, SERVICE_TABLE
from catalog.registry.services.values import Change, Instance, View
from catalog.store.changes import RowChange
from catalog.watch.feed import Delta
from catalog.watch.multiplexer import Transport
from catalog.watch.subscriptions import BaseSubscription

VIEWS_MAX: Final = 64
"""Results of `lookup` that are kept until the next change."""


class Subscription(BaseSubscription[Instance, View, Change]):
    """An asynchronous iterator over one service: a `View`, then each `Change` in order.

    A later `View` replaces everything before it: the reader was too slow, or the server no longer
    had the changes. Views and changes include unhealthy instances; `view.select(healthy=True)`
    leaves them out.
    """

    def __init__(self, name: str, transport: Transport, *, random: Random) -> None:
        super().__init__(SERVICE_TABLE, BY_SERVICE, name, transport, random=random)
        self.name = name

    @property
    def view(self) -> View:
        """The last known instances; empty before the first answer. It never goes back in time."""
        return self.lookup(healthy=False)

    def lookup(self, *, healthy: bool = True, tag: str | None = None) -> View:
        """Return the instances of `view` that are healthy, or have a tag; the result is cached."""
        copy = self._copy
        view: View | None = copy.derived.get((healthy, tag))
        if view is None:
            view = View(copy.index, self.name, copy.rows).select(healthy=healthy, tag=tag)
            if len(copy.derived) < VIEWS_MAX:
                copy.derived[healthy, tag] = view
        return view

    def _absorb(self, delta: Delta) -> Iterable[RowChange[Instance]] | None:
        before = self._copy.index
        changes = self._copy.apply(delta)
        if delta.since is not None:
            return changes
        # An instance may have come and gone meanwhile, and the reader must know that.
        return None if delta.index > before or any(changes) else ()

    def _present(self, changes: Iterable[RowChange[Instance]]) -> list[Change]:
        return [Change(one.index, one.kind, one.row) for one in changes]

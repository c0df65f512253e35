"""Limits the lookups that wait for an upstream: another data centre, or the recursors.

A silent upstream holds each lookup for seconds. Such lookups therefore have a limit of their own,
which the upstreams share fairly, so that a silent one starves neither local names nor the others.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterator
from contextlib import contextmanager
from typing import Final

import trio

UPSTREAM_LOOKUPS_MAX: Final = 256
"""The maximum number of concurrent lookups at all upstreams together."""


class Dropped(Exception):
    """The query gets no response, because too many others are waiting for its upstream."""


class Upstreams:
    """The lookups that are waiting for each upstream."""

    def __init__(self) -> None:
        self.lookup_count = 0
        self._lookups: dict[Hashable, list[trio.CancelScope]] = {}
        """The lookups of each upstream that has any, oldest first."""

    @contextmanager
    def waiting_for(self, upstream: Hashable) -> Iterator[None]:
        """Count the block as a lookup. Raise `Dropped` if it finds no room, or is evicted."""
        if self.lookup_count >= UPSTREAM_LOOKUPS_MAX:
            self._make_room_for(upstream)
        with trio.CancelScope() as scope:
            self._lookups.setdefault(upstream, []).append(scope)
            self.lookup_count += 1
            try:
                yield
            finally:
                if not scope.cancel_called:
                    self._remove(upstream, scope)
        if scope.cancelled_caught:
            raise Dropped

    def _make_room_for(self, upstream: Hashable) -> None:
        """Evict the oldest lookup of the busiest upstream.

        An upstream never evicts its own lookups, or none of them would outlast the timeout of a
        dead first recursor and reach the second one.
        """
        busiest = max(self._lookups, key=lambda other: len(self._lookups[other]))
        if len(self._lookups.get(upstream, ())) == len(self._lookups[busiest]):
            raise Dropped
        oldest = self._lookups[busiest][0]
        oldest.cancel()
        self._remove(busiest, oldest)

    def _remove(self, upstream: Hashable, scope: trio.CancelScope) -> None:
        self._lookups[upstream].remove(scope)
        self.lookup_count -= 1
        if not self._lookups[upstream]:
            del self._lookups[upstream]

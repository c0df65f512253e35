"""Equal blocking queries on one node share one wait, and get the same `Reply` object.

Queries are equal only if their tokens are. The first one waits by itself. Each further one begins
with a read of its own that does not wait, so that its read mode, its permissions and the audit log
apply as always. It joins the others only if that read finds the index that they wait after. The
shared reply is then at least as new as what this reader has seen, and so it is linearizable too.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, Final

import trio
from attrs import define, field

from catalog.errors import Overloaded
from catalog.limits import INTERVAL_SECONDS_MIN
from catalog.rpc.turns import current_turns, take_turn
from catalog.rpc.unchecked import evolve_unchecked
from catalog.store.query import WAIT_SECONDS_MAX, QueryRequest, Reply

FIRST_READS_MAX: Final = 64
"""The first reads of one group that are under way. A server refuses thousands at once."""


@define
class Group:
    """The readers of one query."""

    readers: int = 0
    scope: trio.CancelScope | None = None
    """Cancels the shared wait; `None`: it has not started."""
    waiting: trio.lowlevel.ParkingLot = field(factory=trio.lowlevel.ParkingLot)
    is_closed: bool = False
    reply: Reply[Any] | None = None
    first_reads: trio.Semaphore = field(factory=lambda: trio.Semaphore(FIRST_READS_MAX))


class SharedReads:
    """Answers blocking queries through `answer`; the shared waits run in `nursery`."""

    def __init__(
        self, answer: Callable[[QueryRequest[Any]], Awaitable[Reply[Any]]], nursery: trio.Nursery
    ) -> None:
        self._answer = answer
        self._nursery = nursery
        self._groups: dict[QueryRequest[Any], Group] = {}

    async def read(self, query: QueryRequest[Any]) -> Reply[Any]:
        """Return the reply to a query that has `after`."""
        shared = evolve_unchecked(query, wait=WAIT_SECONDS_MAX)
        try:
            group = self._groups.setdefault(shared, Group())
        except TypeError:  # a query with a list or a dict has no hash
            group = Group()
        group.readers += 1
        try:
            if group.readers == 1:
                return await self._answer(query)
            return await self._join(group, query, shared)
        finally:
            group.readers -= 1
            if not group.readers:
                self._close(group, shared)

    async def _join(
        self, group: Group, query: QueryRequest[Any], shared: QueryRequest[Any]
    ) -> Reply[Any]:
        deadline = trio.current_time() + query.wait
        if await self._is_current(group, query, deadline) and not group.is_closed:
            if group.scope is None:
                group.scope = trio.CancelScope()
                self._nursery.start_soon(self._wait, group, group.scope, shared)
            with trio.move_on_at(deadline) as timeout:
                await group.waiting.park()
            if timeout.cancelled_caught:
                await take_turn()
            if group.reply is not None:
                return group.reply
        rest = max(deadline - trio.current_time(), INTERVAL_SECONDS_MIN)
        return await self._answer(evolve_unchecked(query, wait=rest))

    async def _is_current(self, group: Group, query: QueryRequest[Any], deadline: float) -> bool:
        """Read without waiting for a change; return whether that finds the index in `after`."""
        with trio.move_on_at(deadline), suppress(Overloaded):  # a server has more room for waits
            async with group.first_reads:
                present = await self._answer(evolve_unchecked(query, after=None))
                return present.index == query.after
        return False

    async def _wait(self, group: Group, scope: trio.CancelScope, shared: QueryRequest[Any]) -> None:
        """Wait for the group. After an error each reader asks by itself, and gets its own error."""
        try:
            with scope, suppress(Exception):
                group.reply = await self._answer(shared)
        finally:
            self._close(group, shared)

    def _close(self, group: Group, shared: QueryRequest[Any]) -> None:
        if group.is_closed:
            return
        group.is_closed = True
        current_turns().let_in(group.waiting)
        if group.scope is not None:
            group.scope.cancel()
        with suppress(TypeError):  # see `read`
            del self._groups[shared]

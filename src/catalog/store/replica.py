"""The replica of a server: writes to the log, and reads.

A linearizable read first waits until the replica has every write that was acknowledged before the
read (ReadIndex, see `quorum`). A stale read returns the present state. Its age is known without
relying on the clocks of others: the replica was current at the *start* of the last successful
barrier, and there is one every second for this purpose.

A replica that has just started is still reading its log. It answers no reads, not even stale ones,
until it has caught up once.
"""

from __future__ import annotations

from math import inf
from typing import Any, Final

import trio

from catalog.requests.writes import Write
from catalog.rpc.request import answers
from catalog.state.reads import FINDERS, Found, Topic
from catalog.state.watch import WatchedRegistry
from catalog.store.query import Consistency, Read, Reply
from catalog.unchecked import replaced
from catalog.values.commands import Transaction
from catalog.values.results import Applied
from catalog.watch.requests import Follow, FollowKeys, KeyNews, News
from quorum import ProposalError, QuorumError, Server

CONFIRM_SECONDS: Final = 1.0
"""Interval of the barriers that keep `age` low."""
GROUP_SECONDS_MAX: Final = 0.01
"""A write waits up to this time for the previous ones to commit, so that it can share a round."""


class Replica:
    """One server's copy of the catalog."""

    def __init__(self, server: Server, registry: WatchedRegistry, epoch: str) -> None:
        self.server = server
        self.registry = registry
        self.epoch = epoch
        self._confirmed = -inf
        """The last time at which the replica was known to be current."""
        self._proposing = 0
        self._next_group = trio.lowlevel.ParkingLot()

    @property
    def age(self) -> float:
        """Seconds since the replica was last known to be current."""
        return max(0.0, trio.current_time() - self._confirmed)

    async def barrier(self) -> None:
        """Wait until the replica has all writes that were acknowledged before this call."""
        begun = trio.current_time()
        await self.server.read_barrier()
        self._confirmed = max(self._confirmed, begun)

    async def run(self) -> None:
        """Keep `age` low until the server ends."""
        while True:
            try:
                await self.barrier()
            except ProposalError:
                pass  # there is no leader: the age grows
            except QuorumError:
                return  # the server has ended, and its context manager raises the reason
            await trio.sleep(CONFIRM_SECONDS)

    # Requests. These methods raise the errors of `quorum`.

    @answers(Write)
    async def write(self, request: Write) -> Applied:
        """Append a command to the log, unless it only reads; return once it is applied."""
        command = request.command
        if isinstance(command, Transaction) and command.reads_only:
            await self.barrier()
            return self.registry.transact(command)
        # Without this wait, each write from another connection would start its own Raft round.
        if self._proposing:
            with trio.move_on_after(GROUP_SECONDS_MAX):
                await self._next_group.park()
        self._proposing += 1
        try:
            applied: Applied = await self.server.propose(request.entry.data)
        finally:
            self._proposing -= 1
            if not self._proposing:
                self._next_group.unpark_all()
        return applied

    async def _prepare(self, consistency: Consistency, max_stale: float | None = None) -> float:
        """Wait until the replica is current enough for a read; return its maximum age."""
        enough = self._confirmed > -inf and (max_stale is None or self.age <= max_stale)
        if consistency is Consistency.STALE and enough:
            return self.age
        await self.barrier()
        return 0.0

    async def prepare_subscriber(self, *, new: bool) -> None:
        """Wait until the replica can serve subscribers; new ones see their writes if possible."""
        if not new:
            await self._prepare(Consistency.STALE)
            return
        try:
            await self.barrier()
        except ProposalError:
            if self._confirmed == -inf:
                raise

    @answers(*FINDERS)
    async def read(self, read: Read[Any]) -> Reply[Any]:
        """Read the replica, and wait for a change if the request asks for that."""
        age = await self._prepare(read.consistency, read.max_stale)
        found = self.registry.find(read)
        if read.after is not None and found[1] <= read.after:
            with trio.move_on_after(read.wait):
                found = await self._wait_above(read, read.after, found)
            age = self.age
        value, index, _ = found
        return Reply(value, index, age, known_leader=self.server.leader is not None)

    async def _wait_above(self, read: Read[Any], after: int, found: Found) -> Found:
        """Return what a read finds once its index is above `after`, or may have gone back."""
        if await self._is_unknown(after):
            return self.registry.find(read)
        restored = self.registry.restored
        while found[1] <= after and self.registry.restored == restored:
            await self.registry.wait_change(*found[2])
            found = self.registry.find(read)
        return found

    async def _is_unknown(self, index: int) -> bool:
        """Return whether the log has not reached an index: it is from before a loss of all data."""
        if index <= self.registry.applied:
            return False
        try:
            await self.barrier()
        except ProposalError:
            return False  # without a leader this replica may just be behind
        return index > self.registry.applied

    def news(self, request: Follow | FollowKeys, after: int | None) -> News | KeyNews:
        """Return the changes of a subscription after an index, which may be none."""
        registry = self.registry
        if isinstance(request, FollowKeys):
            return KeyNews(registry.key_update(request.prefix, after), self.age, self.epoch)
        if after is None:
            return News(registry.lookup(request.name, healthy=False), self.age, self.epoch)
        return News(registry.update(request.name, after), self.age, self.epoch)

    @answers(Follow, FollowKeys)
    async def follow(self, request: Follow | FollowKeys) -> News | KeyNews:
        """Return the changes that a subscriber does not have, after waiting for some."""
        begun = trio.current_time()
        await self.prepare_subscriber(new=request.after is None)
        news = self.news(request, request.after)
        if not news.size:
            with trio.move_on_after(request.wait):
                while not news.size:
                    await self.registry.wait_change(topic_of(request))
                    news = self.news(request, request.after)
            news = self.news(request, request.after)
        return replaced(news, held=trio.current_time() - begun)


def topic_of(request: Follow | FollowKeys) -> Topic:
    """Return the topic whose changes a subscriber waits for."""
    if isinstance(request, Follow):
        return "service", request.name
    return "prefix", request.prefix

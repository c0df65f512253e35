"""Cached query results, each kept current by one `quorum` watch.

A copy serves any number of identical blocking queries, subscriptions and cached reads. It remains
available even if every server is down.

New copies are queued, and each starts when an earlier one receives its first result. If thousands
began at once, their work would stall the event loop of the server, and their timeouts would run
while they wait for each other. Turns do not prevent that, because they do not wait for responses.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Hashable, Iterator
from contextlib import contextmanager
from copy import copy as copy_of
from math import inf
from typing import Any, Final, Protocol

import trio

from catalog._registry.calls import Reply
from catalog._servers.options import NOTICE_SECONDS
from catalog._turns import current_turns

UNUSED_MAX: Final = 512
"""The number of copies without a reader. Above it, the one that was used least recently ends."""
STARTING_MAX: Final = 32
"""The number of copies that wait for their first result at the same time."""

STARTING_SECONDS: Final = 2.0
"""A copy without a result makes room for the next one after this time, as in an outage."""

CONTACT_SECONDS: Final = 0.5
"""The pause between two looks at the contact of all copies with their servers."""


class Source(Protocol):
    """The results of a query; see `catalog._servers.servers.Results`."""

    @property
    def connected(self) -> bool:
        """False during an outage."""

    def __aiter__(self) -> AsyncIterator[Reply[Any]]: ...


class Copy:
    """The last result of one query."""

    def __init__(self, source: Source) -> None:
        self.source = source
        self.reply: Reply[Any] | None = None
        self.connected = False
        """True while a server with a leader reports the changes."""
        self.current_at = -inf
        """The last time at which it was known to be current."""
        self._replied_at = -inf
        self.lost_at = trio.current_time()
        """When it began, or else when it last lost its server."""
        self.begun = trio.Event()
        """Set when it has left the line. Its readers send their own first reads only then."""
        self.answered = trio.Event()
        """Set by its first result, or by its end."""
        self.rewinds = 0
        """How often the index has decreased, as it may after a recovery of the cluster."""
        self.readers, self.ends_at, self.scope = 0, 0.0, trio.CancelScope()
        self._error: Exception | None = None
        self._waiting = trio.lowlevel.ParkingLot()

    @property
    def age(self) -> float:
        """Seconds since the reply was last known to be current."""
        return trio.current_time() - self.current_at

    async def until(self, is_done: Callable[[], bool]) -> None:
        """Wait until a condition about this copy holds. Raise the error that stopped it."""
        while self._error is None and not is_done():
            await self._waiting.park()
        if self._error is not None:
            raise copy_of(self._error)

    async def follow(self) -> None:
        """Take each new result, until the copy is dropped or its query fails."""
        try:
            with self.scope:
                async for reply in self.source:
                    self.rewinds += self.reply is not None and reply.index < self.reply.index
                    self.reply, self.connected = reply, True
                    self.current_at = self._replied_at = trio.current_time()
                    self.answered.set()
                    current_turns().let_in(self._waiting)
        except Exception as error:  # noqa: BLE001 - its readers get it
            self._error = error
            current_turns().let_in(self._waiting)
        self.answered.set()

    def check_contact(self) -> None:
        """Wake the readers if the watch has lost or found its server."""
        was_connected = self.connected
        self.connected = self.reply is not None and self.source.connected
        if self.connected:
            self.current_at = trio.current_time()
        elif was_connected:  # the outage began before it was noticed
            self.current_at = max(self._replied_at, trio.current_time() - NOTICE_SECONDS)
        if self.connected != was_connected:
            self.lost_at = trio.current_time()
            current_turns().let_in(self._waiting)


class Copies:
    """All copies of one agent, or of one client."""

    def __init__(self, start: Callable[[Callable[[], Awaitable[None]]], None]) -> None:
        self._start = start
        self._copies: dict[Hashable, Copy] = {}
        self._unused: dict[Hashable, Copy] = {}
        """The copies without a reader, the least recently used one first."""
        self._starting = trio.Semaphore(STARTING_MAX)
        self._is_checked = False

    @property
    def readers(self) -> int:
        """The number of calls that wait for a change."""
        return sum(one.readers for one in self._copies.values())

    @contextmanager
    def reading(self, key: Hashable, source: Callable[[], Source], linger: float) -> Iterator[Copy]:
        """Keep a copy current during the block, and for `linger` seconds after it."""
        self._unused.pop(key, None)
        copy = self._copies.get(key) or self._add(key, source())
        copy.readers += 1
        try:
            yield copy
        finally:
            copy.readers -= 1
            copy.ends_at = max(copy.ends_at, trio.current_time() + linger)
            if not copy.readers and self._copies.get(key) is copy:
                self._unused[key] = copy
                if len(self._unused) > UNUSED_MAX:
                    self._drop(next(iter(self._unused)))

    def _add(self, key: Hashable, source: Source) -> Copy:
        copy = self._copies[key] = Copy(source)

        async def follow() -> None:
            await copy.follow()
            if self._copies.get(key) is copy:
                self._drop(key)

        async def begin() -> None:
            try:
                async with self._starting:
                    copy.lost_at = trio.current_time()
                    copy.begun.set()
                    self._start(follow)
                    with trio.move_on_after(STARTING_SECONDS):
                        await copy.answered.wait()
            finally:
                copy.begun.set()  # its readers learn that the agent or the client is closed

        self._start(begin)
        if not self._is_checked:
            self._is_checked = True
            self._start(self._check)
        return copy

    def _drop(self, key: Hashable) -> None:
        self._unused.pop(key, None)
        self._copies.pop(key).scope.cancel()

    async def _check(self) -> None:
        """Note outages, and drop unused copies. In an outage they stay, as nothing else answers."""
        while self._copies:
            await trio.sleep(CONTACT_SECONDS)
            for copy in self._copies.values():
                copy.check_contact()
            for key, copy in list(self._unused.items()):
                if copy.ends_at <= trio.current_time() and (copy.connected or copy.reply is None):
                    self._drop(key)
        self._is_checked = False

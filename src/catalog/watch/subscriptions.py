"""Subscriptions: the current state first, then each change, without gaps across reconnections.

A subscription asks for the changes after the index of its copy (`LocalCopy`), and puts each answer
into that copy. After an error it asks again. Any server can continue, because the request contains
the index.

If the reader is slow, changes wait up to a limit. Beyond that they are dropped, and the reader gets
the whole state again. If its permissions change, it asks for all rows again, and the reader gets
the difference.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Iterable, Sequence
from contextlib import AbstractAsyncContextManager
from logging import INFO, WARNING
from math import inf
from random import Random
from types import TracebackType
from typing import Any, Generic, Self, TypeVar

import trio

from catalog.errors import (
    CatalogError,
    Indeterminate,
    NoPath,
    OutOfStep,
    ProtocolError,
    Unavailable,
)
from catalog.limits import INTERVAL_SECONDS_MIN
from catalog.log import log_event
from catalog.store.changes import RowChange
from catalog.store.content import BaseTable
from catalog.watch.feed import Delta
from catalog.watch.local_copy import LocalCopy
from catalog.watch.multiplexer import SIGN_OF_LIFE_SECONDS, Transport
from catalog.watch.requests import Watch, WatchUpdate
from quorumkit.backoff import pauses
from quorumkit.errors import reason_of
from quorumkit.nursery import background_task

Row = TypeVar("Row")
V = TypeVar("V")
"""The type of the whole state."""
C = TypeVar("C")
"""The type of a change."""


CHANGES_WAITING_MAX = 1024
"""Changes that wait for a slow reader. If there are more, it gets the whole state instead."""
RETRY_SECONDS = (0.1, 2.0)
"""The first and the longest pause after an error."""


class BaseSubscription(ABC, Generic[Row, V, C]):
    """An asynchronous iterator over the whole state, and then each change in order.

    A subclass decides in which form its readers get the rows (`view`) and their changes.
    """

    def __init__(
        self,
        table: BaseTable[Row, Any],
        index: str,
        value: str,
        transport: Transport,
        *,
        random: Random,
    ) -> None:
        self.connected = False
        """True if the last request was answered."""
        self.known = False
        """True once the first state has been received."""
        self._watch = Watch(table.name, index, value)
        self._transport = transport
        self._copy = LocalCopy(table)
        self._contact = -inf
        """The time at which the last answer was current."""
        self._epoch = ""
        """See `WatchUpdate.epoch`."""
        self._permissions = 0
        """Those by which the copy was filtered; see `WatchUpdate.permissions`."""
        self._needs_all_rows = True
        """True if the next request asks for all rows, and not for changes."""
        self._changes: deque[C] = deque()
        self._needs_snapshot = False
        """True if the reader gets the whole state next."""
        self._wakeup = trio.Event()
        self._closed = False
        self._refusal: Exception | None = None
        """Why the last request was refused. The reader gets this error instead of waiting."""
        self._has_task = True
        """False if there is no background task, so that `anext` sends the requests."""
        self._requesting = trio.Lock()
        """Held by the reader that sends a request; a transport takes only one at a time."""
        self._last_answer = -inf
        self._has_warned = False
        self._random = random
        self._pauses = pauses(*RETRY_SECONDS, random)

    def __str__(self) -> str:
        return f"subscription to {' '.join(filter(None, self._watch.topic))}"

    @property
    @abstractmethod
    def view(self) -> V:
        """The last known state; empty before the first answer. It never goes back in time."""

    @abstractmethod
    def _present(self, changes: Iterable[RowChange[Row]]) -> Sequence[C]:
        """Return changes of the copy in the form for the reader."""

    @property
    def index(self) -> int:
        """The log index up to which `view` has all changes; 0 before the first answer."""
        return self._copy.index

    @property
    def age(self) -> float:
        """Seconds since `view` was last known to be current; `inf` before the first answer."""
        return trio.current_time() - self._last_contact()

    def _last_contact(self) -> float:
        """Return the last time at which the copy was known to be current."""
        return max(self._contact, self._transport.current(self._take) if self.known else -inf)

    def __aiter__(self) -> Self:
        return self

    def without_task(self) -> Self:
        """Return this subscription, set up for a reader without a background task."""
        self._has_task = False
        return self

    async def __anext__(self) -> V | C:
        """Wait for the next item; raise `StopAsyncIteration` once the subscription has ended."""
        if self._needs_snapshot or self._changes or self._closed:
            await trio.lowlevel.checkpoint()  # otherwise the wait is the checkpoint
        while True:
            if self._needs_snapshot:
                self._needs_snapshot = False
                return self.view
            if self._changes:
                return self._changes.popleft()
            if self._closed:
                raise StopAsyncIteration
            if (refusal := self._refusal) is not None:
                self._refusal = None
                raise refusal
            if not self._has_task:
                async with self._requesting:
                    if not (self._needs_snapshot or self._changes):
                        await self._step()
                continue
            self._wakeup = trio.Event()
            await self._wakeup.wait()

    async def run(self) -> None:
        """Send requests until cancelled."""
        try:
            while True:
                await self._step()
        finally:
            self.connected, self._closed = False, True
            self._wakeup.set()

    async def _step(self) -> None:
        """Send one request; after an error, pause."""
        # After an error or a reader's pause, ask for an answer even if nothing has changed. It
        # proves that there is contact, and that the cluster is still the same.
        paused = trio.current_time() - self._last_answer > SIGN_OF_LIFE_SECONDS
        wait = self._transport.wait if self.connected and not paused else INTERVAL_SECONDS_MIN
        try:
            await self._request(None if self._needs_all_rows else self._copy.index, wait)
        except (CatalogError, ValueError) as error:
            self._contact = self._last_contact()  # the transport forgets it when it reconnects
            if self.connected:
                text = "%(subscription)s: contact lost: %(error)s"
                log_event(
                    INFO, "subscription_waits", text, subscription=str(self), error=reason_of(error)
                )
            elif isinstance(error, NoPath) and not self.known and not self._has_warned:
                self._has_warned = True  # the name of the data centre may be misspelt
                text = "the %(subscription)s waits for its data centre: %(error)s"
                log_event(WARNING, "no_datacenter", text, subscription=str(self), error=str(error))
            if not isinstance(error, Unavailable | Indeterminate | OutOfStep):  # these pass
                self._refusal = error
                self._wakeup.set()
            self.connected = False
            await trio.sleep(next(self._pauses))

    async def _request(self, after: int | None, wait: float) -> None:
        """Ask for the changes after an index, and take one or more answers."""
        await self._transport.follow(Watch(*self._watch.topic, after, wait), self._take)

    def _take(self, update: WatchUpdate, *, asked: float) -> bool:
        """See `catalog.watch.multiplexer.Receiver`."""
        if self.known and update.epoch != self._epoch:
            self._copy.replace((), 0)
            self.known, self._needs_all_rows, self._contact = False, True, -inf
            raise OutOfStep("the cluster was bootstrapped again; requesting the full state")
        if update.delta.since is not None and update.permissions != self._permissions:
            self._needs_all_rows = True
            return False
        self._epoch = update.epoch
        self._report(self._absorb(update.delta), asked + update.held, update.age)
        self._permissions = update.permissions
        return self._has_task

    def _absorb(self, delta: Delta) -> Iterable[RowChange[Row]] | None:
        """Update the copy; return the changes, or `None` if the reader needs the whole state."""
        return self._copy.apply(delta)

    def _report(self, changes: Iterable[RowChange[Row]] | None, sent: float, age: float) -> None:
        """Pass on the changes of an answer, which was sent no earlier than `sent` with this age.

        The answer has aged in transit, or while this process was paused. Only the time that the
        server held the request is known, so all the rest counts as the return trip.
        """
        self._last_answer = trio.current_time()
        self._contact = max(self._contact, min(sent, self._last_answer) - age)
        if changes is None or not self.known:
            self._start_over()
        elif not self._needs_snapshot:  # otherwise the whole state, which comes next, includes them
            self._enqueue(self._present(changes))
        if not self.connected:
            self._pauses = pauses(*RETRY_SECONDS, self._random)
        self.known, self.connected, self._refusal = True, True, None
        self._needs_all_rows = False

    def _enqueue(self, changes: Sequence[C]) -> None:
        if len(self._changes) + len(changes) > CHANGES_WAITING_MAX:
            self._start_over()
        elif changes:
            self._changes.extend(changes)
            self._wakeup.set()

    def _start_over(self) -> None:
        self._changes.clear()
        self._needs_snapshot = True
        self._wakeup.set()


class TableSubscription(BaseSubscription[Row, tuple[Row, ...], RowChange[Row]]):
    """An asynchronous iterator over some rows: a tuple of all, then each `RowChange` in order.

    A later tuple replaces everything before it: the reader was too slow, or the cluster is a new
    one. If the server no longer has all changes, the reader gets their total effect.
    """

    @property
    def view(self) -> tuple[Row, ...]:
        """The last known rows, sorted by key; none at first. It never goes back in time."""
        return self._copy.rows

    def _absorb(self, delta: Delta) -> Iterable[RowChange[Row]] | None:
        try:
            return super()._absorb(delta)
        except ProtocolError as error:  # asking again does not help, so the reader must know
            raise ValueError(f"the {self} cannot read the servers' rows: {error}") from error

    def _present(self, changes: Iterable[RowChange[Row]]) -> list[RowChange[Row]]:
        return list(changes)


F = TypeVar("F", bound=BaseSubscription[Any, Any, Any])


class Subscribing(AbstractAsyncContextManager[F]):
    """A subscription that has not started yet.

    In an `async with` block a background task keeps its view current. Without one, requests are
    only sent while the reader waits for the next item.
    """

    def __init__(self, one: F, nursery: trio.Nursery) -> None:
        self._one = one
        self._block = background_task(nursery, one.run)
        self._entered = False

    def __aiter__(self) -> F:
        return self._one if self._entered else self._one.without_task()

    async def __aenter__(self) -> F:
        await self._block.__aenter__()
        self._entered = True
        return self._one

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> bool | None:
        return await self._block.__aexit__(kind, error, traceback)

"""Subscriptions: the current state first, then each change, without gaps across reconnections.

A subscription asks for the changes after the index of its copy (`catalog.watch.cache`), and puts
each answer into that copy. After an error it asks again. Any server can continue, because the
request contains the index.

If the reader is slow, changes wait up to a limit. Beyond that they are dropped, and the reader gets
the whole state again.
"""

from __future__ import annotations

import logging
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Iterator
from contextlib import AbstractAsyncContextManager, contextmanager
from math import inf
from random import Random
from types import TracebackType
from typing import Any, Generic, Self, TypeVar

import trio

from catalog.errors import CatalogError, OutOfStep, PermissionDenied, ServersNeeded
from catalog.features.gossip_services.mixed import GOSSIP_ONLY, MERGED
from catalog.features.kv.values import KeyChange, KeyValue
from catalog.features.services.values import Change, Delta, View
from catalog.limits import INTERVAL_SECONDS_MIN
from catalog.watch.background import background_task
from catalog.watch.cache import Cache, KeyCache
from catalog.watch.multiplexer import SIGN_OF_LIFE_SECONDS, Transport
from catalog.watch.requests import Follow, FollowKeys, KeyNews, News
from quorumkit.backoff import pauses

V = TypeVar("V")
"""The type of the whole state."""
C = TypeVar("C")
"""The type of a change."""
N = TypeVar("N", News, KeyNews)
"""The type of an answer."""

log = logging.getLogger("catalog")

CHANGES_WAITING_MAX = 1024
"""Changes that wait for a slow reader. If there are more, it gets the whole state instead."""
RETRY_SECONDS = (0.1, 2.0)
"""The first and the longest pause after an error."""


class Following(ABC, Generic[V, C, N]):
    """An asynchronous iterator over the whole state, and then each change in order."""

    def __init__(
        self,
        cache: Cache | KeyCache,
        transport: Transport,
        *,
        random: Random,
        waiting_max: int,
    ) -> None:
        self.connected = False
        """True if the last request was answered."""
        self._transport = transport
        self._waiting_max = waiting_max
        self._copy = cache
        self._epoch: str | None = None
        """See `News.epoch`; `None` before the first answer."""
        self._changes: deque[C] = deque()
        self._anew = False
        """True if the reader gets the whole state next."""
        self._wakeup = trio.Event()
        self._closed = False
        self._denial: CatalogError | None = None
        """Why the last request was denied. The reader gets this error instead of waiting."""
        self._alone = False
        """True if there is no background task, so that `anext` sends the requests."""
        self._requesting = trio.Lock()
        """Held by the reader that sends a request; a transport takes only one at a time."""
        self._last_answer = -inf
        self._random = random
        self._pauses = pauses(*RETRY_SECONDS, random)

    @property
    @abstractmethod
    def view(self) -> V:
        """The last known state; empty before the first answer. It never goes back in time."""

    @abstractmethod
    def _next(self, after: int | None, wait: float) -> Follow | FollowKeys:
        """Return the request for changes after an index."""

    @abstractmethod
    def _absorb(self, news: N, *, now: float) -> list[C] | None:
        """Update the copy; return the changes, or `None` if the reader needs the whole state."""

    @property
    def known(self) -> bool:
        """True once the first state has been received."""
        return self._epoch is not None

    @property
    def age(self) -> float:
        """Seconds since `view` was last known to be current; `inf` before the first answer."""
        return trio.current_time() - self._contact()

    def _contact(self) -> float:
        """Return the last time at which the copy was known to be current."""
        return max(self._copy.contact, self._transport.current(self._take) if self.known else -inf)

    def __aiter__(self) -> Self:
        return self

    def alone(self) -> Self:
        """Return this subscription, set up for a reader without a background task."""
        self._alone = True
        return self

    async def __anext__(self) -> V | C:
        """Wait for the next item; raise `StopAsyncIteration` once the subscription has ended."""
        if self._anew or self._changes or self._closed:
            await trio.lowlevel.checkpoint()  # otherwise the wait is the checkpoint
        while True:
            if self._anew:
                self._anew = False
                return self.view
            if self._changes:
                return self._changes.popleft()
            if self._closed:
                raise StopAsyncIteration
            if (denial := self._denial) is not None:
                self._denial = None
                raise denial
            if self._alone:
                async with self._requesting:
                    if not (self._anew or self._changes):
                        await self._turn()
                continue
            self._wakeup = trio.Event()
            await self._wakeup.wait()

    async def run(self) -> None:
        """Send requests until cancelled."""
        with self._closing():
            while True:
                await self._turn()

    async def _turn(self) -> None:
        """Send one request; after an error, pause."""
        after = None if self._epoch is None else self._copy.index
        # After an error or a reader's pause, ask for an answer even if nothing has changed. It
        # proves that there is contact, and that the cluster is still the same.
        paused = trio.current_time() - self._last_answer > SIGN_OF_LIFE_SECONDS
        wait = self._transport.wait if self.connected and not paused else INTERVAL_SECONDS_MIN
        try:
            await self._transport.follow(self._next(after, wait), self._take)
        except CatalogError as error:
            self._copy.contact = self._contact()  # the transport forgets it when it reconnects
            if self.connected:
                log.info("%s: contact lost: %s", self, error)
            if isinstance(error, PermissionDenied | ServersNeeded):
                self._denial = error
                self._wakeup.set()
            self.connected = False
            await trio.sleep(next(self._pauses))

    def _take(self, news: N, *, asked: float) -> bool:
        """See `catalog.watch.multiplexer.Receiver`."""
        first = self._epoch is None
        if not first and news.epoch not in (self._epoch, MERGED, GOSSIP_ONLY):
            self._copy.reset()
            self._epoch = None
            raise OutOfStep("the cluster was bootstrapped again; requesting the full state")
        # The answer has aged in transit, or while this process was paused. Only the time that the
        # server held the request is known, so count all the rest as the return trip.
        self._last_answer = trio.current_time()
        answered = min(asked + news.held, self._last_answer)
        changes = self._absorb(news, now=max(answered - news.age, self._copy.contact))
        self._epoch = news.epoch
        if first or changes is None:
            self._start_anew()
        else:
            self._hand_out(changes)
        if not self.connected:
            self._pauses = pauses(*RETRY_SECONDS, self._random)
        self.connected, self._denial = True, None
        return not self._alone

    def _hand_out(self, changes: list[C]) -> None:
        if self._anew or not changes:
            return  # the whole state, which comes next, includes them
        if len(self._changes) + len(changes) > self._waiting_max:
            self._start_anew()
        else:
            self._changes.extend(changes)
            self._wakeup.set()

    def _start_anew(self) -> None:
        self._changes.clear()
        self._anew = True
        self._wakeup.set()

    @contextmanager
    def _closing(self) -> Iterator[None]:
        try:
            yield
        finally:
            self.connected = False
            self._closed = True
            self._wakeup.set()


class Subscription(Following[View, Change, News]):
    """An asynchronous iterator over one service: a `View`, then each `Change` in order.

    A later `View` replaces everything before it: the reader was too slow, or the server no longer
    had the changes. Views and changes include unhealthy instances; `view.select(healthy=True)`
    leaves them out.
    """

    def __init__(
        self,
        name: str,
        transport: Transport,
        *,
        random: Random,
        waiting_max: int = CHANGES_WAITING_MAX,
    ) -> None:
        self.name = name
        self._cache = cache = Cache(name)
        super().__init__(cache, transport, random=random, waiting_max=waiting_max)

    def __str__(self) -> str:
        return f"subscription to {self.name}"

    @property
    def view(self) -> View:
        """The last known instances; empty before the first answer. It never goes back in time."""
        return self._cache.lookup(healthy=False)

    def lookup(self, *, healthy: bool = True, tag: str | None = None) -> View:
        """Return the instances of `view` that are healthy, or have a tag; the result is cached."""
        return self._cache.lookup(healthy=healthy, tag=tag)

    def _next(self, after: int | None, wait: float) -> Follow:
        return Follow(self.name, after, wait, self._epoch in (MERGED, GOSSIP_ONLY))

    def _absorb(self, news: News, *, now: float) -> list[Change] | None:
        if news.epoch in (MERGED, GOSSIP_ONLY) and isinstance(news.update, View):
            return self._cache.compare(news.update, keep_raft=news.epoch == GOSSIP_ONLY, now=now)
        known = self._cache.index
        changed = self._cache.apply(news.update, now=now)
        match news.update:
            case View(index=index):
                # The reader must know that it may have missed changes.
                return None if changed or index > known else []
            case Delta(changes=changes):
                return [change for change in changes if change.index > known]


class KeySubscription(Following[tuple[KeyValue, ...], KeyChange, KeyNews]):
    """An asynchronous iterator over the keys under a prefix: all of them, then each change.

    Of several changes of a key since the last answer only the last one is reported. A later tuple
    of all keys replaces everything before it.
    """

    def __init__(
        self,
        prefix: str,
        transport: Transport,
        *,
        random: Random,
        waiting_max: int = CHANGES_WAITING_MAX,
    ) -> None:
        self.prefix = prefix
        self._cache = cache = KeyCache(prefix)
        super().__init__(cache, transport, random=random, waiting_max=waiting_max)

    def __str__(self) -> str:
        return f"subscription to keys under {self.prefix!r}"

    @property
    def view(self) -> tuple[KeyValue, ...]:
        """The last known keys, sorted; none before the first answer. It never goes back in time."""
        return self._cache.items()

    def _next(self, after: int | None, wait: float) -> FollowKeys:
        return FollowKeys(self.prefix, after, wait)

    def _absorb(self, news: KeyNews, *, now: float) -> list[KeyChange] | None:
        return self._cache.apply(news.update, now=now)


F = TypeVar("F", bound=Following[Any, Any, Any])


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
        return self._one if self._entered else self._one.alone()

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

"""Sends the `Follow` requests of all subscriptions of a client together, see `FollowMany`.

Idle subscriptions then cost almost nothing, however many there are: one request every few seconds
says for all of them that the client and the server are in contact.
"""

from __future__ import annotations

from itertools import count
from math import inf
from typing import Final, Protocol, TypeAlias
from uuid import uuid4

import trio
from attrs import define, field

from catalog.errors import CatalogError, PermissionDenied, ServersNeeded, Unavailable
from catalog.requests import Ask, Follow, FollowKeys, FollowMany, KeyNews, News
from catalog.values.limits import DURATION_SECONDS_MAX
from catalog.values.unchecked import replaced
from quorumkit.errors import first_error

SIGN_OF_LIFE_SECONDS: Final = 5.0
"""The server answers after this time even without changes, as a keepalive."""
IDLE_SECONDS: Final = 1.0
"""Time without any request after which a session ends."""
REQUESTS_MAX: Final = 1000
"""New requests that are sent together."""

Request: TypeAlias = Follow | FollowKeys


class Transport(Protocol):
    """A way to have `Follow` and `FollowKeys` requests answered."""

    wait: float
    """Seconds after which a request should return without news."""

    async def follow(self, request: Request) -> News | KeyNews:
        """Return the changes that a subscriber does not have, after waiting for some."""

    def current(self, request: Request) -> float:
        """Return when a pending request was last known to have no result; `-inf`: never."""


class Direct:
    """Sends each request by itself."""

    wait = SIGN_OF_LIFE_SECONDS

    def __init__(self, ask: Ask) -> None:
        self._ask = ask

    async def follow(self, request: Request) -> News | KeyNews:
        """See `Transport.follow`."""
        return await self._ask(request)

    def current(self, _request: Request) -> float:
        """See `Transport.current`."""
        return -inf


@define(eq=False)
class Pending:
    """A request without a result, and the tasks that wait for it."""

    number: int
    request: Request
    waiting: int = 0
    accepted: float = inf
    """When the server was known to have it."""
    result: News | KeyNews | None = None
    """`None` although `done` is set: the server was lost."""
    denial: PermissionDenied | None = None
    done: trio.Event = field(factory=trio.Event)


class Multiplexer:
    """Sends requests together; equal requests are sent once."""

    wait = DURATION_SECONDS_MAX  # it gives a sign of life for all requests at once

    def __init__(self, ask: Ask, nursery: trio.Nursery) -> None:
        self._ask = ask
        self._nursery = nursery
        self._session: Session | None = None

    async def follow(self, request: Request) -> News | KeyNews:
        """See `Transport.follow`."""
        session = self._session
        if session is None or session.ended:
            session = self._session = Session(self._ask)
            self._nursery.start_soon(session.run)
        return await session.follow(request)

    def current(self, request: Request) -> float:
        """See `Transport.current`."""
        return -inf if self._session is None else self._session.current(request)


class Session:
    """The requests that one server has; it ends with the last of them, or with an error."""

    def __init__(self, ask: Ask) -> None:
        self.ended = False
        self._error = "the client was closed"
        self._ask = ask
        self._denial: CatalogError | None = None
        self._id = uuid4().hex
        self._numbers = count(1)
        self._pending: dict[Request, Pending] = {}
        self._by_number: dict[int, Pending] = {}
        self._new: dict[int, Pending] = {}
        """Requests that the server does not have yet, by number."""
        self._cancelled: list[int] = []
        self._wakeup = trio.Event()
        """Set when there is something to send."""
        self._current = -inf
        """When the server was last known to have no result for the pending requests."""
        self._collecting = False
        """True in the moment before a poll, with which new requests will leave."""

    async def follow(self, request: Request) -> News | KeyNews:
        """Return the result of a request."""
        pending = self._pending.get(request)
        if pending is None:
            pending = self._pending[request] = Pending(next(self._numbers), request)
            self._by_number[pending.number] = self._new[pending.number] = pending
            if not self._collecting:
                self._wakeup.set()
        pending.waiting += 1
        try:
            await pending.done.wait()
        finally:
            pending.waiting -= 1
            if not pending.waiting and not pending.done.is_set():
                self._remove(pending)
                self._new.pop(pending.number, None)
                if pending.accepted < inf:  # else `_exchange` cancels it, if it was sent
                    self._cancelled.append(pending.number)
                    self._wakeup.set()
        if denial := pending.denial or (None if pending.result else self._denial):
            raise type(denial)(str(denial))
        if pending.result is None:
            raise Unavailable(f"the server that has the subscriptions was lost: {self._error}")
        return pending.result

    def current(self, request: Request) -> float:
        """See `Transport.current`."""
        pending = self._pending.get(request)
        return self._current if pending and pending.accepted <= self._current else -inf

    async def run(self) -> None:
        """Exchange requests and results until no request is left, or the server is lost."""
        try:
            await self._exchange(0.0, first=True)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._send_during_polls)
                while await self._has_requests():
                    current = await self._exchange(SIGN_OF_LIFE_SECONDS)
                    self._current = max(self._current, current)
                self.ended = True
                nursery.cancel_scope.cancel()
        except* CatalogError as group:
            error = first_error(group)
            self._error = str(error)
            self._denial = error if isinstance(error, PermissionDenied | ServersNeeded) else None
        finally:
            self.ended = True
            for pending in self._pending.values():
                pending.done.set()

    async def _has_requests(self) -> bool:
        """Return whether there are any, after a moment in which subscriptions can send the next.

        A subscription that got a result does that in its next step. All of these are done after two
        steps of this task, so their requests leave together, with the next poll. The third step
        lets their readers see the news first.
        """
        self._collecting = True
        for _ in range(3):
            await trio.lowlevel.checkpoint()
        self._collecting = False
        if not self._pending:
            with trio.move_on_after(IDLE_SECONDS):
                await self._wakeup.wait()
        return bool(self._pending)

    async def _send_during_polls(self) -> None:
        """Send what cannot wait for the next poll."""
        while True:
            await self._wakeup.wait()
            self._wakeup = trio.Event()
            if not self._collecting and (self._new or self._cancelled):
                await self._exchange(0.0)

    async def _exchange(self, wait: float, *, first: bool = False) -> float:
        """Send new requests, and hand out results after waiting for some.

        Returns:
            The time at which the requests without a result were known to have none.

        """
        new = [self._new.pop(number) for number in list(self._new)[:REQUESTS_MAX]]
        if self._new:
            self._wakeup.set()
        cancelled, self._cancelled = tuple(self._cancelled), []
        asked = trio.current_time()
        answer = await self._ask(
            FollowMany(
                self._id,
                first=first,
                services=tuple(
                    (one.number, one.request) for one in new if type(one.request) is Follow
                ),
                prefixes=tuple(
                    (one.number, one.request) for one in new if type(one.request) is FollowKeys
                ),
                cancelled=cancelled,
                wait=wait,
            )
        )
        if not answer.known:
            raise Unavailable("another server answers now, which does not have the subscriptions")
        # The answer has aged in transit, or while this process was paused. Only the time that the
        # server held the request is known, so count all the rest as the return trip.
        now = trio.current_time()
        for one in new:
            one.accepted = asked if wait else now
            if one.number not in self._by_number:
                self._cancelled.append(one.number)
        arrived = min(asked + answer.held, now)
        results: tuple[tuple[int, News | KeyNews], ...] = (*answer.services, *answer.prefixes)
        for number, news in results:
            if (pending := self._by_number.get(number)) is not None:
                self._remove(pending)
                pending.result = replaced(news, age=news.age + now - arrived, held=inf)
                pending.done.set()
        for number, reason in answer.denied:
            if (pending := self._by_number.get(number)) is not None:
                self._remove(pending)
                pending.denial = PermissionDenied(reason)
                pending.done.set()
        return arrived - answer.age

    def _remove(self, pending: Pending) -> None:
        del self._pending[pending.request], self._by_number[pending.number]

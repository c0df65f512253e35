"""Carries all subscriptions of a client in one stream of changes; see `FollowMany`.

The server pushes each change as a partial result of the client's poll. Idle subscriptions cost
almost nothing, however many there are: one poll every few seconds is the keepalive for all of them.
"""

from __future__ import annotations

from itertools import count, islice
from math import inf
from typing import Any, Final, Protocol, TypeAlias
from uuid import uuid4

import trio
from attrs import define, field

from catalog.errors import CatalogError, PermissionDenied, ServersNeeded, Unavailable
from catalog.limits import DURATION_SECONDS_MAX
from catalog.rpc.codec import unpacked
from catalog.rpc.request import Ask
from catalog.unchecked import evolve_unchecked
from catalog.watch.requests import Follow, FollowedNews, FollowKeys, FollowMany, KeyNews, News
from quorumkit.errors import first_error

SIGN_OF_LIFE_SECONDS: Final = 5.0
"""The server answers after this time even without changes, as a keepalive."""
REQUESTS_MAX: Final = 1000
"""New subscriptions that are sent together."""

Request: TypeAlias = Follow | FollowKeys
Position: TypeAlias = tuple[type[Request], str, int | None, float]
"""The kind of a request, its service or prefix, and its fields `after` and `wait`."""


class Receiver(Protocol):
    """The function of a subscription that takes its changes."""

    def __call__(self, news: Any, /, *, asked: float) -> bool:
        """Take the answer to a request that was sent at `asked`; return whether to continue."""


class Transport(Protocol):
    """A way to have `Follow` and `FollowKeys` requests answered."""

    wait: float
    """Seconds after which a request should return without news."""

    async def follow(self, request: Request, receiver: Receiver) -> None:
        """Give the receiver one or more consecutive answers; its errors are raised here."""

    def current(self, receiver: Receiver) -> float:
        """Return the last time at which a receiver was known to be up to date; `-inf`: never."""


class Direct:
    """Sends one request for each answer."""

    wait = SIGN_OF_LIFE_SECONDS

    def __init__(self, ask: Ask) -> None:
        self._ask = ask

    async def follow(self, request: Request, receiver: Receiver) -> None:
        """See `Transport.follow`."""
        asked = trio.current_time()
        receiver(await self._ask(request), asked=asked)

    def current(self, _receiver: Receiver) -> float:
        """See `Transport.current`."""
        return -inf


class Multiplexer:
    """Sends subscriptions together; those at the same position share their changes."""

    wait = DURATION_SECONDS_MAX  # subscriptions need no keepalive of their own

    def __init__(self, ask: Ask, nursery: trio.Nursery) -> None:
        self._ask = ask
        self._nursery = nursery
        self._session: Session | None = None

    async def follow(self, request: Request, receiver: Receiver) -> None:
        """See `Transport.follow`."""
        session = self._session
        if session is None or session.ended:
            session = self._session = Session(self._ask)
            self._nursery.start_soon(session.run)
        await session.follow(request, receiver)

    def current(self, receiver: Receiver) -> float:
        """See `Transport.current`."""
        return -inf if self._session is None else self._session.current(receiver)


@define(eq=False)
class Feed:
    """A subscription at the server, and the receivers that share it."""

    number: int
    position: Position
    receivers: dict[Receiver, None] = field(factory=dict)
    accepted: float = inf
    """The time at which the server's confirmation of this subscription arrived."""


@define(eq=False)
class Follower:
    """A task that waits in `Session.follow`."""

    feed: Feed
    done: trio.Event = field(factory=trio.Event)
    error: CatalogError | None = None


class Session:
    """The subscriptions that one server has; it ends after the last of them, or with an error."""

    def __init__(self, ask: Ask) -> None:
        self.ended = False
        self._ask = ask
        self._id = uuid4().hex
        self._numbers = count(1)
        self._feeds: dict[int, Feed] = {}
        self._by_position: dict[Position, Feed] = {}
        self._followers: dict[Receiver, Follower] = {}
        self._new: dict[int, Request] = {}
        """The subscriptions that the server does not have yet, by number."""
        self._cancelled: list[int] = []
        self._wakeup = trio.Event()
        """Set when there is something to send."""
        self._current = -inf
        """When the server was last known to have no further changes."""

    async def follow(self, request: Request, receiver: Receiver) -> None:
        """See `Transport.follow`."""
        subject = request.name if isinstance(request, Follow) else request.prefix
        position = type(request), subject, request.after, request.wait
        feed = self._by_position.get(position)
        # A new subscriber must see its own writes, so it cannot share a request that was sent.
        if feed is None or (request.after is None and feed.number not in self._new):
            feed = self._by_position[position] = Feed(next(self._numbers), position)
            self._feeds[feed.number], self._new[feed.number] = feed, request
            self._wakeup.set()
        feed.receivers[receiver] = None
        follower = self._followers[receiver] = Follower(feed)
        try:
            await follower.done.wait()
        finally:
            if not follower.done.is_set():
                self._release(receiver)
        if follower.error is not None:
            raise type(follower.error)(str(follower.error))

    def current(self, receiver: Receiver) -> float:
        """See `Transport.current`."""
        follower = self._followers.get(receiver)
        return self._current if follower and follower.feed.accepted <= self._current else -inf

    async def run(self) -> None:
        """Poll until no subscription is left, or the server is lost."""
        error: CatalogError = Unavailable("the client was closed")
        try:
            await self._subscribe(poll=1)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._keep_subscribing)
                for poll in count(2):
                    await self._exchange(FollowMany(self._id, poll, wait=SIGN_OF_LIFE_SECONDS))
                    if not self._feeds:
                        break
                self.ended = True
                nursery.cancel_scope.cancel()
        except* CatalogError as group:
            cause = first_error(group)
            if isinstance(cause, PermissionDenied | ServersNeeded):
                error = cause
            else:
                error = Unavailable(f"the server that has the subscriptions was lost: {cause}")
        finally:
            self.ended = True
            for follower in self._followers.values():  # they stay, so that `current` knows them
                follower.error = error
                follower.done.set()

    async def _keep_subscribing(self) -> None:
        while True:
            await self._wakeup.wait()
            self._wakeup = trio.Event()
            while self._new or self._cancelled:
                await self._subscribe(poll=0)

    async def _subscribe(self, *, poll: int) -> None:
        """Tell the server which subscriptions have started and which have ended."""
        new = {number: self._new.pop(number) for number in list(islice(self._new, REQUESTS_MAX))}
        services = tuple((key, one) for key, one in new.items() if isinstance(one, Follow))
        prefixes = tuple((key, one) for key, one in new.items() if isinstance(one, FollowKeys))
        cancelled, self._cancelled = tuple(self._cancelled), []
        await self._exchange(FollowMany(self._id, poll, services, prefixes, cancelled))
        for feed in filter(None, map(self._feeds.get, new)):
            feed.accepted = trio.current_time()

    async def _exchange(self, request: FollowMany) -> None:
        asked = trio.current_time()

        async def push(result: object) -> None:
            self._take(unpacked(result), asked)

        self._take(await self._ask(evolve_unchecked(request, push=push)), asked)

    def _take(self, answer: FollowedNews, asked: float) -> None:
        if not answer.known:
            raise Unavailable("another server answers now, or an answer was lost")
        self._id = answer.session or self._id
        # The answer has aged in transit, or while this process was paused. Only the time that the
        # server held the request is known, so count all the rest as the return trip.
        answered = min(asked + answer.held, trio.current_time())
        results: tuple[tuple[int, News | KeyNews], ...] = answer.services + answer.prefixes
        for number, news in results:
            if number in self._feeds:
                self._deliver(self._feeds[number], news, answered)
        for number, reason in answer.denied:
            if number in self._feeds:
                for receiver in list(self._feeds[number].receivers):
                    self._release(receiver, PermissionDenied(reason))
        self._current = max(self._current, answered - answer.age)

    def _deliver(self, feed: Feed, news: News | KeyNews, answered: float) -> None:
        """Give changes to the receivers of a feed, and advance its position.

        If another feed has the new position, the receivers are released, so that they join it.
        """
        self._forget_position(feed)
        feed.position = (*feed.position[:2], news.update.index, Multiplexer.wait)
        redundant = self._by_position.setdefault(feed.position, feed) is not feed
        for receiver in list(feed.receivers):
            try:
                if not receiver(news, asked=answered) or redundant:
                    self._release(receiver)
            except CatalogError as error:
                self._release(receiver, error)

    def _release(self, receiver: Receiver, error: CatalogError | None = None) -> None:
        """End a call of `follow`, and cancel its feed if no other receiver needs it."""
        follower = self._followers.pop(receiver)
        follower.error, feed = error, follower.feed
        follower.done.set()
        del feed.receivers[receiver]
        if not feed.receivers:
            self._forget_position(feed)
            del self._feeds[feed.number]
            if self._new.pop(feed.number, None) is None:
                self._cancelled.append(feed.number)
                self._wakeup.set()

    def _forget_position(self, feed: Feed) -> None:
        if self._by_position.get(feed.position) is feed:
            del self._by_position[feed.position]

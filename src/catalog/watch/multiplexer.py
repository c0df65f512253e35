"""Carries all subscriptions of a client in one stream of changes; see `WatchMany`.

The server pushes each change as a partial result of the client's poll. Idle subscriptions cost
almost nothing, however many there are: one poll every few seconds is the keepalive for all of them.
"""

from __future__ import annotations

from itertools import count, islice
from math import inf
from typing import Final, Protocol, TypeAlias
from uuid import uuid4

import trio
from attrs import define, field

from catalog.errors import (
    CatalogError,
    Indeterminate,
    ProtocolError,
    Unavailable,
)
from catalog.limits import DURATION_SECONDS_MAX, INTERVAL_SECONDS_MIN
from catalog.rpc.codec import unpacked
from catalog.rpc.errors import raised
from catalog.rpc.request import Ask
from catalog.rpc.unchecked import evolve_unchecked
from catalog.store.topics import Topic
from catalog.watch.requests import Watch, WatchBatch, WatchMany, WatchUpdate
from quorumkit.errors import first_error, reason_of

SIGN_OF_LIFE_SECONDS: Final = 5.0
"""The server answers after this time even without changes, as a keepalive."""
REQUESTS_MAX: Final = 1000
"""New subscriptions that are sent together."""

Position: TypeAlias = tuple[Topic, int | None, float]
"""The topic of a request, and its fields `after` and `wait`."""


class Receiver(Protocol):
    """The function of a subscription that takes its changes."""

    def __call__(self, update: WatchUpdate, /, *, asked: float) -> bool:
        """Take the answer to a request that was sent at `asked`; return whether to continue."""


class Transport(Protocol):
    """A way to have `Watch` requests answered."""

    wait: float
    """Seconds after which a request should return without changes."""

    async def follow(self, request: Watch, receiver: Receiver) -> None:
        """Give the receiver one or more consecutive answers; its errors are raised here."""

    def current(self, receiver: Receiver) -> float:
        """Return the last time at which a receiver was known to be up to date; `-inf`: never."""


class Direct:
    """Sends one request for each answer.

    It is for subscriptions that each have a token or a data centre of their own. A session has only
    one of both, and a server keeps few sessions; for these requests it keeps nothing.
    """

    wait = SIGN_OF_LIFE_SECONDS

    def __init__(self, ask: Ask) -> None:
        self._ask = ask

    async def follow(self, request: Watch, receiver: Receiver) -> None:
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
        self._session: WatchSession | None = None

    async def follow(self, request: Watch, receiver: Receiver) -> None:
        """See `Transport.follow`."""
        session = self._session
        if session is None or session.ended:
            session = self._session = WatchSession(self._ask)
            self._nursery.start_soon(session.run)
        try:
            await session.follow(request, receiver)
        except ProtocolError:  # it may be another subscription whose rows cannot be sent
            alone = evolve_unchecked(request, wait=INTERVAL_SECONDS_MIN)
            await Direct(self._ask).follow(alone, receiver)

    def current(self, receiver: Receiver) -> float:
        """See `Transport.current`."""
        return -inf if self._session is None else self._session.current(receiver)


@define(eq=False)
class SharedWatch:
    """A subscription at the server, and the receivers that share it."""

    number: int
    position: Position
    receivers: dict[Receiver, None] = field(factory=dict)
    accepted: float = inf
    """The time at which the server's confirmation of this subscription arrived."""


@define(eq=False)
class Follower:
    """A task that waits in `WatchSession.follow`."""

    shared: SharedWatch
    done: trio.Event = field(factory=trio.Event)
    error: Exception | None = None


class WatchSession:
    """The subscriptions that one server has; it ends after the last of them, or with an error."""

    def __init__(self, ask: Ask) -> None:
        self.ended = False
        self._ask = ask
        self._id = uuid4().hex
        self._numbers = count(1)
        self._shared: dict[int, SharedWatch] = {}
        self._by_position: dict[Position, SharedWatch] = {}
        self._followers: dict[Receiver, Follower] = {}
        self._new: dict[int, Watch] = {}
        """The subscriptions that the server does not have yet, by number."""
        self._cancelled: list[int] = []
        self._wakeup = trio.Event()
        """Set when there is something to send."""
        self._current = -inf
        """When the server was last known to have no further changes."""
        self._permissions: int | None = None
        """See `WatchBatch.permissions`."""

    async def follow(self, request: Watch, receiver: Receiver) -> None:
        """See `Transport.follow`."""
        position = request.topic, request.after, request.wait
        shared = self._by_position.get(position)
        # A new subscriber must see its own writes, so it cannot share a request that was sent.
        if shared is None or (request.after is None and shared.number not in self._new):
            shared = self._by_position[position] = SharedWatch(next(self._numbers), position)
            self._shared[shared.number], self._new[shared.number] = shared, request
            self._wakeup.set()
        shared.receivers[receiver] = None
        follower = self._followers[receiver] = Follower(shared)
        try:
            await follower.done.wait()
        finally:
            if not follower.done.is_set():
                self._release(receiver)
        if follower.error is not None:
            raise type(follower.error)(reason_of(follower.error))

    def current(self, receiver: Receiver) -> float:
        """See `Transport.current`."""
        follower = self._followers.get(receiver)
        return self._current if follower and follower.shared.accepted <= self._current else -inf

    async def run(self) -> None:
        """Poll until no subscription is left, or the server is lost."""
        error: Exception = Unavailable("the client was closed")
        try:
            await self._subscribe(poll=1)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._keep_subscribing)
                for poll in count(2):
                    await self._exchange(WatchMany(self._id, poll, wait=SIGN_OF_LIFE_SECONDS))
                    if not self._shared:
                        break
                self.ended = True
                nursery.cancel_scope.cancel()
        except* CatalogError as group:
            cause = first_error(group)
            error = cause
            if isinstance(cause, Unavailable | Indeterminate):
                error = Unavailable(
                    f"the server that has the subscriptions was lost: {cause.reason}"
                )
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
        numbers = list(islice(self._new, REQUESTS_MAX))
        added = tuple((number, self._new.pop(number)) for number in numbers)
        cancelled, self._cancelled = tuple(self._cancelled), []
        await self._exchange(WatchMany(self._id, poll, added, cancelled))
        for shared in filter(None, map(self._shared.get, numbers)):
            shared.accepted = trio.current_time()

    async def _exchange(self, request: WatchMany) -> None:
        asked = trio.current_time()

        async def push(result: object) -> None:
            self._take(unpacked(result), asked)

        self._take(await self._ask(evolve_unchecked(request, push=push)), asked)

    def _take(self, answer: WatchBatch, asked: float) -> None:
        if not answer.known:
            raise Unavailable("another server answers now, or an answer was lost")
        if self._permissions not in (None, answer.permissions):
            raise Unavailable("the permissions have changed, so each subscription asks again")
        self._permissions = answer.permissions
        self._id = answer.session or self._id
        # The answer has aged in transit, or while this process was paused. Only the time that the
        # server held the request is known, so count all the rest as the return trip.
        answered = min(asked + answer.held, trio.current_time())
        for number, update in answer.updates:
            if number in self._shared:
                self._deliver(self._shared[number], update, answered)
        for number, code, text in answer.failed:
            if number in self._shared:
                for receiver in list(self._shared[number].receivers):
                    self._release(receiver, raised(code, text))
        self._current = max(self._current, answered - answer.age)

    def _deliver(self, shared: SharedWatch, update: WatchUpdate, answered: float) -> None:
        """Give changes to the receivers of a subscription, and advance its position.

        If another one has the new position, the receivers are released, so that they join it.
        """
        self._forget_position(shared)
        shared.position = (shared.position[0], update.delta.index, Multiplexer.wait)
        redundant = self._by_position.setdefault(shared.position, shared) is not shared
        for receiver in list(shared.receivers):
            try:
                if not receiver(update, asked=answered) or redundant:
                    self._release(receiver)
            except (CatalogError, ValueError) as error:
                self._release(receiver, error)

    def _release(self, receiver: Receiver, error: Exception | None = None) -> None:
        """End a call of `follow`, and cancel its subscription if no other receiver needs it."""
        follower = self._followers.pop(receiver)
        follower.error, shared = error, follower.shared
        follower.done.set()
        del shared.receivers[receiver]
        if not shared.receivers:
            self._forget_position(shared)
            del self._shared[shared.number]
            if self._new.pop(shared.number, None) is None:
                self._cancelled.append(shared.number)
                self._wakeup.set()

    def _forget_position(self, shared: SharedWatch) -> None:
        if self._by_position.get(shared.position) is shared:
            del self._by_position[shared.position]

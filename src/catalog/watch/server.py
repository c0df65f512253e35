"""The server's end of `FollowMany`: it sends each change to the clients that subscribed to it."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from math import inf
from typing import Final

import trio
from attrs import define, field

from catalog.errors import Busy
from catalog.limits import INTERVAL_SECONDS_MIN
from catalog.rpc.request import PUSHES_MAX, answers
from catalog.store.replica import Replica, topic_of
from catalog.unchecked import evolve_unchecked
from catalog.watch.requests import Follow, FollowedNews, FollowKeys, FollowMany, News
from quorumkit.wakeup import Wakeup

KEPT_SECONDS: Final = 60.0
"""The time for which a client's subscriptions are kept after its last request."""
CLIENTS_MAX: Final = 10_000
SUBSCRIPTIONS_MAX: Final = 100_000
"""The limit for one client."""
ITEMS_MAX: Final = 5000
"""A poll ends after this many instances and keys. The next one brings the remaining changes."""


@define(eq=False)
class Cursor:
    """The position of one subscription."""

    request: Follow | FollowKeys
    after: int | None
    """The index up to which changes were sent."""
    urgent: bool
    """True if the next result is sent even without a change."""
    on_change: Callable[[], None]


@define(eq=False)
class Client:
    """The session of one client."""

    used: float
    poll: int = 0
    """The number of its latest poll."""
    cursors: dict[int, Cursor] = field(factory=dict)
    changed: dict[int, None] = field(factory=dict)
    """The numbers of the subscriptions that may have changes."""
    wakeup: Wakeup = field(factory=Wakeup)

    def mark(self, number: int) -> None:
        """Note that a subscription may have changes."""
        self.changed[number] = None
        self.wakeup.wake()

    def accepts(self, poll: int) -> bool:
        """Return whether a request continues this session; see `FollowMany.poll`."""
        return poll == self.poll + 1 if poll else self.poll > 0


class Subscriptions:
    """Answers `FollowMany` from this server's replica."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._clients: dict[str, Client] = {}
        """Clients by ID, least recently used first."""

    @answers(FollowMany)
    async def follow_many(self, request: FollowMany) -> FollowedNews:
        """Add and cancel subscriptions; if the request is a poll, send their changes."""
        begun = trio.current_time()
        added: dict[int, Follow | FollowKeys] = dict((*request.services, *request.prefixes))
        await self._replica.prepare_subscriber(new=any(one.after is None for one in added.values()))
        # A repeated first poll may reach two servers. Only the one that answered may continue.
        first = request.poll == 1
        session = f"{request.id}@{self._replica.server.id}" if first else request.id
        client = self._clients.get(session) or Client(begun)
        if not client.accepts(request.poll):
            return FollowedNews(known=False)
        self._clients.pop(session, None)
        self._remove_old(begun)
        self._clients[session], client.used = client, begun
        for number in request.cancelled:
            self._remove(client, number)
        for number, one in added.items():
            self._add(client, number, one)
        news = await self._poll(client, request, begun) if request.poll else FollowedNews()
        return evolve_unchecked(news, session=session) if first else news

    async def _poll(self, client: Client, request: FollowMany, begun: float) -> FollowedNews:
        """Push changes until the time or a limit is reached, and return the last ones."""
        wakeup = client.wakeup = Wakeup()
        client.poll, pushes, items = request.poll, 0, 0
        unsent = None  # returned instead, if the poll times out while a push waits
        with trio.move_on_after(request.wait):
            while request.wait:
                if not client.changed:
                    await wakeup.wait()
                news, size = self._take(client, begun)
                if not size:
                    continue
                pushes, items = pushes + 1, items + size
                if request.push is None or pushes > PUSHES_MAX or items >= ITEMS_MAX:
                    return news
                unsent = news
                await request.push(news)
                unsent = None
        return unsent or self._take(client, begun)[0]

    def _take(self, client: Client, begun: float) -> tuple[FollowedNews, int]:
        """Return the unsent changes and their number of items; advance the cursors."""
        services, prefixes, size = [], [], 0
        for number in list(client.changed):
            if size >= ITEMS_MAX:
                break
            del client.changed[number]
            cursor = client.cursors[number]
            news = self._replica.news(cursor.request, cursor.after)
            if not (items := news.size + cursor.urgent):
                continue
            if isinstance(news, News):
                services.append((number, news))
            else:
                prefixes.append((number, news))
            size += items
            cursor.after, cursor.urgent = news.update.index, False
        age = inf if client.changed else self._replica.age
        held = trio.current_time() - begun
        return FollowedNews(tuple(services), tuple(prefixes), age=age, held=held), size

    def _add(self, client: Client, number: int, request: Follow | FollowKeys) -> None:
        if number in client.cursors:
            return  # the request was repeated
        if len(client.cursors) >= SUBSCRIPTIONS_MAX:
            raise Busy(f"this client has {SUBSCRIPTIONS_MAX} subscriptions; close some of them")
        mark = partial(client.mark, number)
        urgent = request.wait <= INTERVAL_SECONDS_MIN
        client.cursors[number] = Cursor(request, request.after, urgent, mark)
        self._replica.store.attach(topic_of(request), mark)
        mark()

    def _remove(self, client: Client, number: int) -> None:
        client.changed.pop(number, None)
        if (cursor := client.cursors.pop(number, None)) is not None:
            self._replica.store.detach(topic_of(cursor.request), cursor.on_change)

    def _remove_old(self, now: float) -> None:
        while self._clients:
            oldest = next(iter(self._clients))
            client = self._clients[oldest]
            if now - client.used < KEPT_SECONDS and len(self._clients) < CLIENTS_MAX:
                return
            for number in list(client.cursors):
                self._remove(client, number)
            del self._clients[oldest]

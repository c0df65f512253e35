"""The subscriptions of clients that send all of them in one request; see `FollowMany`."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

import trio
from attrs import define, field

from catalog.requests import (
    Follow,
    FollowedNews,
    FollowKeys,
    FollowMany,
    KeyNews,
    News,
    answers,
)
from catalog.server.replica import Replica, topic_of
from catalog.values.limits import INTERVAL_SECONDS_MIN

KEPT_SECONDS: Final = 60.0
"""The time for which a client's requests are kept after its last `FollowMany`."""
CLIENTS_MAX: Final = 10_000
ITEMS_MAX: Final = 5000
"""Instances and keys in one result. The remaining news come with the next."""


@define(eq=False)
class Client:
    """The pending requests of one client."""

    used: float
    pending: dict[int, tuple[Follow | FollowKeys, Callable[[], None]]] = field(factory=dict)
    """Each request and its callback, by number."""
    changed: dict[int, None] = field(factory=dict)
    """Numbers of requests that may have news."""
    wakeup: trio.Event = field(factory=trio.Event)

    def mark(self, number: int) -> None:
        """Note that a request may have news."""
        self.changed[number] = None
        self.wakeup.set()


class Subscriptions:
    """Answers `FollowMany` from this server's replica."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._clients: dict[str, Client] = {}
        """Clients by ID, least recently used first."""

    @answers(FollowMany)
    async def follow_many(self, request: FollowMany) -> FollowedNews:
        """Add requests, or wait for the results of those that were added before."""
        begun = trio.current_time()
        added: dict[int, Follow | FollowKeys] = dict((*request.services, *request.prefixes))
        await self._replica.prepare_subscriber(new=any(one.after is None for one in added.values()))
        client = self._clients.pop(request.id, None)
        self._remove_old(begun)
        if client is None:
            if not request.first:
                return FollowedNews((), (), known=False, age=self._replica.age, held=0.0)
            client = Client(begun)
        self._clients[request.id] = client
        for number in request.cancelled:
            self._remove(client, number)
        for number, one in added.items():
            self._add(client, number, one)
        services, prefixes = self._take(client)
        if request.wait and not (services or prefixes):
            with trio.move_on_after(request.wait):
                while not (services or prefixes):
                    client.wakeup = trio.Event()
                    await client.wakeup.wait()
                    services, prefixes = self._take(client)
        client.used = trio.current_time()
        held = client.used - begun
        return FollowedNews(services, prefixes, known=True, age=self._replica.age, held=held)

    def _take(
        self, client: Client
    ) -> tuple[tuple[tuple[int, News], ...], tuple[tuple[int, KeyNews], ...]]:
        """Return the results that there are, and remove their requests."""
        services, prefixes, size = [], [], 0
        for number in list(client.changed):
            if size >= ITEMS_MAX:
                break
            del client.changed[number]
            request, _ = client.pending[number]
            news = self._replica.news(request)
            if not news.size and request.wait > INTERVAL_SECONDS_MIN:
                continue
            if isinstance(news, News):
                services.append((number, news))
            else:
                prefixes.append((number, news))
            size += news.size
            self._remove(client, number)
        return tuple(services), tuple(prefixes)

    def _add(self, client: Client, number: int, request: Follow | FollowKeys) -> None:
        self._remove(client, number)
        mark = partial(client.mark, number)
        client.pending[number] = request, mark
        client.changed[number] = None  # there may be news already
        self._replica.registry.attach(topic_of(request), mark)

    def _remove(self, client: Client, number: int) -> None:
        client.changed.pop(number, None)
        if number in client.pending:
            request, mark = client.pending.pop(number)
            self._replica.registry.detach(topic_of(request), mark)

    def _remove_old(self, now: float) -> None:
        while self._clients:
            oldest = next(iter(self._clients))
            client = self._clients[oldest]
            if now - client.used < KEPT_SECONDS and len(self._clients) < CLIENTS_MAX:
                return
            for number in list(client.pending):
                self._remove(client, number)
            del self._clients[oldest]

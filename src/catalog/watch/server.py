"""The server's end of subscriptions: it sends each change to the clients that wait for it."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from math import inf
from typing import Final

import trio
from attrs import define, field

from catalog.errors import Overloaded
from catalog.limits import INTERVAL_SECONDS_MIN
from catalog.rpc.converters import is_ours
from catalog.rpc.errors import fault_of
from catalog.rpc.request import PUSHES_MAX, answers
from catalog.rpc.unchecked import evolve_unchecked
from catalog.store.replica import StoreReplica
from catalog.store.table import Table
from catalog.store.topics import Topic
from catalog.watch.feed import Delta, Feed
from catalog.watch.requests import Tables, TableSummary, Watch, WatchBatch, WatchMany, WatchUpdate
from quorumkit.wakeup import Wakeup

KEPT_SECONDS: Final = 60.0
"""The time for which a client's subscriptions are kept after its last request."""
CLIENTS_MAX: Final = 10_000
SUBSCRIPTIONS_MAX: Final = 100_000
"""The limit for one client."""
ITEMS_MAX: Final = 5000
"""A poll ends after this many rows. The next one brings the remaining changes."""
SHARED_ITEMS_MAX: Final = 100_000
"""The number of rows in the deltas that are kept for further subscribers."""


@define(eq=False)
class Cursor:
    """The position of one subscription."""

    topic: Topic
    after: int | None
    """The index up to which changes were sent."""
    urgent: bool
    """True if the next result is sent even without a change."""
    on_change: Callable[[], None]


@define(eq=False)
class Subscriber:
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
        """Return whether a request continues this session; see `WatchMany.poll`."""
        return poll == self.poll + 1 if poll else self.poll > 0


class Subscriptions:
    """Answers the requests of subscribers from this server's replica."""

    def __init__(self, replica: StoreReplica) -> None:
        self._replica = replica
        self._clients: dict[str, Subscriber] = {}
        """Clients by ID, least recently used first."""
        self._deltas: dict[tuple[Topic, int | None], Delta] = {}
        """The deltas of the present state. Subscribers share them, so each is encoded once."""
        self._deltas_state = (0, 0)
        self._deltas_size = 0

    @answers(Tables)
    async def tables(self, request: Tables) -> tuple[TableSummary, ...]:
        """Describe the tables, without what a subscription would hide from the caller."""
        await trio.lowlevel.checkpoint()
        db, caller, found = self._replica.store, request.caller, []
        for name, table in sorted(db.tables.items()):
            if not isinstance(table, Table) or is_ours(table.row):
                continue
            if all(map(caller.may, Feed(db, table.topic()).needs())):
                rows = sum(table.shown(row, caller) is not None for row in db[table].all())
                found.append(TableSummary(name, db.feature_of(table), rows, tuple(table.indexes)))
        return tuple(found)

    @answers(Watch)
    async def watch(self, request: Watch) -> WatchUpdate:
        """Return the changes that a subscriber does not have, after waiting for some."""
        begun, replica, topic = trio.current_time(), self._replica, self._topic_of(request)
        await replica.prepare_subscriber(new=request.after is None)
        with replica.waiting(request), trio.move_on_after(request.wait):
            while not self._delta(topic, request.after).size:
                await replica.store.wait_change(topic)
        delta = self._delta(topic, request.after)
        return WatchUpdate(delta, replica.age, replica.epoch, trio.current_time() - begun)

    @answers(WatchMany)
    async def watch_many(self, request: WatchMany) -> WatchBatch:
        """Add and cancel subscriptions; if the request is a poll, send their changes."""
        begun = trio.current_time()
        added = dict(request.added)
        await self._replica.prepare_subscriber(new=any(one.after is None for one in added.values()))
        # A repeated first poll may reach two servers. Only the one that answered may continue.
        first = request.poll == 1
        session = f"{request.id}@{self._replica.server.id}" if first else request.id
        client = self._clients.get(session) or Subscriber(begun)
        if not client.accepts(request.poll):
            return WatchBatch(known=False)
        self._clients.pop(session, None)
        self._remove_old(begun)
        self._clients[session], client.used = client, begun
        for number in request.cancelled:
            self._remove(client, number)
        for number, one in added.items():
            self._add(client, number, one)
        batch = await self._poll(client, request, begun) if request.poll else WatchBatch()
        return evolve_unchecked(batch, session=session) if first else batch

    async def _poll(self, client: Subscriber, request: WatchMany, begun: float) -> WatchBatch:
        """Push changes until the time or a limit is reached, and return the last ones."""
        wakeup = client.wakeup = Wakeup()
        client.poll, pushes, items = request.poll, 0, 0
        unsent = None  # returned instead, if the poll times out while a push waits
        with self._replica.waiting(request), trio.move_on_after(request.wait):
            while request.wait:
                if not client.changed:
                    await wakeup.wait()
                batch, size = self._take(client, begun)
                if not size:
                    continue
                pushes, items = pushes + 1, items + size
                if request.push is None or pushes > PUSHES_MAX or items >= ITEMS_MAX:
                    return batch
                unsent = batch
                await request.push(batch)
                unsent = None
        return unsent or self._take(client, begun)[0]

    def _take(self, client: Subscriber, begun: float) -> tuple[WatchBatch, int]:
        """Return the unsent changes and their number of items; advance the cursors."""
        updates, failed, size = [], [], 0
        age, epoch = self._replica.age, self._replica.epoch
        for number in list(client.changed):
            if size >= ITEMS_MAX:
                break
            del client.changed[number]
            cursor = client.cursors[number]
            try:
                delta = self._delta(cursor.topic, cursor.after)
            except ValueError as error:
                failed.append((number, *fault_of(error)))
                size += 1
                continue
            if items := delta.size + cursor.urgent:
                updates.append((number, WatchUpdate(delta, age, epoch)))
                size += items
                cursor.after, cursor.urgent = delta.index, False
        age, held = inf if client.changed else age, trio.current_time() - begun
        return WatchBatch(tuple(updates), age=age, held=held, failed=tuple(failed)), size

    def _delta(self, topic: Topic, after: int | None) -> Delta:
        """See `Feed.delta`."""
        db = self._replica.store
        state = db.applied, db.restored
        if state != self._deltas_state or self._deltas_size > SHARED_ITEMS_MAX:
            self._deltas, self._deltas_state, self._deltas_size = {}, state, 0
        delta = self._deltas.get((topic, after))
        if delta is None:
            delta = self._deltas[topic, after] = Feed(db, topic).delta(after)
            self._deltas_size += delta.size + 1
        return delta

    def _add(self, client: Subscriber, number: int, request: Watch) -> None:
        if number in client.cursors:
            return  # the request was repeated
        if len(client.cursors) >= SUBSCRIPTIONS_MAX:
            raise Overloaded(
                f"this client has {SUBSCRIPTIONS_MAX} subscriptions; close some of them"
            )
        mark = partial(client.mark, number)
        urgent = request.wait <= INTERVAL_SECONDS_MIN
        topic = self._topic_of(request)
        client.cursors[number] = Cursor(topic, request.after, urgent, mark)
        self._replica.store.attach(topic, mark)
        mark()

    def _topic_of(self, request: Watch) -> Topic:
        """Return the topic as its table spells it; an unknown table fails when it is read."""
        table = self._replica.store.tables.get(request.table)
        return request.topic if table is None else table.topic(request.index, request.value)

    def _remove(self, client: Subscriber, number: int) -> None:
        client.changed.pop(number, None)
        if (cursor := client.cursors.pop(number, None)) is not None:
            self._replica.store.detach(cursor.topic, cursor.on_change)

    def _remove_old(self, now: float) -> None:
        while self._clients:
            oldest = next(iter(self._clients))
            client = self._clients[oldest]
            if now - client.used < KEPT_SECONDS and len(self._clients) < CLIENTS_MAX:
                return
            for number in list(client.cursors):
                self._remove(client, number)
            del self._clients[oldest]

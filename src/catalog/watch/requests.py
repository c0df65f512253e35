"""The requests with which subscribers follow feeds."""

from __future__ import annotations

from collections.abc import Iterable
from math import inf
from typing import Any

from attrs import field, frozen

from catalog.errors import PermissionDenied
from catalog.limits import check_interval, check_name, check_text, seconds
from catalog.rpc.errors import fault_of
from catalog.rpc.needs import FILTERED, Caller, Need
from catalog.rpc.request import Blocking, Push, Request, Streaming, request
from catalog.rpc.unchecked import evolve_unchecked
from catalog.store.topics import Topic
from catalog.watch.feed import Delta, Feed
from quorum.objects.object_graph import LOCAL


@frozen
class WatchUpdate:
    """The result of `Watch`."""

    delta: Delta
    age: float
    """See `Reply.age`."""
    epoch: str
    """Identifies the log that the indexes belong to; it changes with each new bootstrap."""
    held: float = 0.0
    """Seconds for which the server held the request; the remaining time was spent on the way."""
    permissions: int = 0
    """The `Caller.fingerprint` by which the delta was filtered."""

    def visible_to(self, caller: Caller) -> WatchUpdate:
        """See `Feed.visible`."""
        assert self.delta.feed is not None, "the server that made a delta filters it"
        delta = self.delta.feed.visible(self.delta, caller)
        return evolve_unchecked(self, delta=delta, permissions=caller.fingerprint)


def _needs_of_watch(request: Watch, server: Any) -> Iterable[Need]:
    return Feed(server.db, request.topic).needs()


@request(needs=_needs_of_watch)
@frozen
class Watch(Blocking, Request[WatchUpdate]):
    """Wait for changes of the rows that have a value in an index of a table, and return them.

    `ValueError` if there is no such table or index.
    """

    table: str = field(validator=check_name)
    index: str = field(default="", validator=check_text)
    """Empty for all rows of the table."""
    value: str = field(default="", validator=check_text)
    after: int | None = None
    """The log index up to which the subscriber has the changes; `None`: return all rows."""
    wait: float = field(default=10.0, converter=seconds, validator=check_interval)
    """Seconds after which an empty update is returned, as a sign of life."""

    @property
    def topic(self) -> Topic:
        """The table, the index and the value."""
        return self.table, self.index, self.value


@frozen
class WatchBatch:
    """The result of `WatchMany`."""

    updates: tuple[tuple[int, WatchUpdate], ...] = ()
    """The changes, by the caller's numbers of the subscriptions."""
    known: bool = True
    """False if the server cannot continue this session: start a new one."""
    age: float = inf
    """See `Reply.age`; it applies to the subscriptions without changes."""
    held: float = 0.0
    """See `WatchUpdate.held`."""
    failed: tuple[tuple[int, str, str], ...] = ()
    """The subscriptions that are invalid or not permitted, each with the code and the text of its
    error. The others continue."""
    session: str = ""
    """The ID for all further requests; only the last result of the first poll has it."""
    permissions: int = 0
    """See `WatchUpdate.permissions`; it also concerns the subscriptions without changes."""

    def visible_to(self, caller: Caller) -> WatchBatch:
        """Decide about each update: a server keeps subscriptions for longer than one request."""
        updates, failed = [], list(self.failed)
        for number, update in self.updates:
            try:
                updates.append((number, update.visible_to(caller)))
            except PermissionDenied as error:
                failed.append((number, *fault_of(error)))
        return evolve_unchecked(
            self, updates=tuple(updates), failed=tuple(failed), permissions=caller.fingerprint
        )


@request(needs=FILTERED)
@frozen
class WatchMany(Streaming, Request[WatchBatch]):
    """Add and cancel the subscriptions of a session, or poll for the changes of all of them.

    The server remembers up to which index it has sent each subscription. It keeps the session for a
    minute after its last request. It ignores the field `wait` of a subscription, unless that is the
    shortest possible time: then the first result is sent even without a change.
    """

    id: str = field(validator=check_name)
    """A random ID for the first poll, and then `WatchBatch.session`."""
    poll: int = 0
    """The number of this poll, from 1. 0: only add and cancel subscriptions. The server refuses a
    repeated poll, because the results of the first attempt may have been lost."""
    added: tuple[tuple[int, Watch], ...] = ()
    """New subscriptions, with numbers chosen by the caller."""
    cancelled: tuple[int, ...] = ()
    """The numbers of subscriptions that have ended."""
    wait: float = field(default=0.0, converter=seconds)
    """Seconds after which the poll ends, with or without changes."""
    push: Push | None = field(
        default=None, init=False, eq=False, repr=False, metadata={LOCAL: True}
    )
    """See `Streaming`. Without it, a poll ends with the first change."""

    @property
    def wait_seconds(self) -> float:
        """See `Request.wait_seconds`."""
        return self.wait


@frozen
class TableSummary:
    """A table that an application has declared."""

    name: str
    feature: str
    rows: int
    """The number of rows that the caller may read."""
    indexes: tuple[str, ...] = ()


@request(needs=FILTERED)
@frozen
class Tables(Request[tuple[TableSummary, ...]]):
    """List the application's tables to which the caller may subscribe, as one server has them."""

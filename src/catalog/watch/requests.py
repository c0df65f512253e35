"""The requests with which subscribers follow changes."""

from __future__ import annotations

from math import inf
from typing import Any

from attrs import field, frozen

from catalog.features.kv.values import KeyDelta
from catalog.features.services.values import (
    Delta,
    Update,
    View,
)
from catalog.limits import (
    check_interval,
    check_name,
    check_text,
    seconds,
)
from catalog.rpc.needs import FILTERED, READ, Caller, Need, need
from catalog.rpc.request import Blocking, Push, Request, Streaming, request
from catalog.unchecked import evolve_unchecked


@frozen
class News:
    """The result of `Follow`."""

    update: Update
    age: float
    """See `Answer.age`."""
    epoch: str
    """Identifies the log that the indexes belong to; it changes if the cluster is founded again."""
    held: float = 0.0
    """Seconds for which the server held the request; the remaining time was spent on the way."""

    @property
    def size(self) -> int:
        """The number of instances in the update; 0 if there is no news."""
        match self.update:
            case Delta(changes=changes):
                return len(changes)
            case View(instances=instances):
                return len(instances) + 1  # an empty view is news as well


@frozen
class KeyNews:
    """The result of `FollowKeys`."""

    update: KeyDelta
    age: float
    """See `Answer.age`."""
    epoch: str
    """See `News.epoch`."""
    held: float = 0.0
    """See `News.held`."""

    @property
    def size(self) -> int:
        """The number of keys in the update; 0 if there is no news."""
        update = self.update
        return len(update.changed) + len(update.deleted) + update.whole


def _needs_of_follow(request: Follow, _node: object) -> tuple[Need, ...]:
    """Return the needs of a subscription; a copy with gaps for some nodes could not be updated."""
    return Need("service", READ, request.name), Need("node", READ, "", below=True)


@request(needs=_needs_of_follow)
@frozen
class Follow(Blocking, Request[News]):
    """Wait for changes of a service, and return them."""

    name: str = field(validator=check_name)
    after: int | None
    """The index up to which the subscriber has the changes; `None`: return all instances."""
    wait: float = field(default=10.0, converter=seconds, validator=check_interval)
    """Seconds after which an empty update is returned, as a sign of life."""
    merged: bool = False
    """True if `after` is the index of a result with gossip instances, not of the log."""


@request(needs=need("key", READ, "prefix", below=True))
@frozen
class FollowKeys(Blocking, Request[KeyNews]):
    """Wait for changes of the keys that start with a prefix, and return them."""

    prefix: str = field(validator=check_text)
    after: int | None
    """See `Follow.after`."""
    wait: float = field(default=10.0, converter=seconds, validator=check_interval)
    """See `Follow.wait`."""


@frozen
class FollowedNews:
    """The result of `FollowMany`."""

    services: tuple[tuple[int, News], ...] = ()
    """The changes of services, by the caller's numbers."""
    prefixes: tuple[tuple[int, KeyNews], ...] = ()
    """The changes of keys."""
    known: bool = True
    """False if the server cannot continue this session: start a new one."""
    age: float = inf
    """See `Answer.age`; it applies to the subscriptions without changes."""
    held: float = 0.0
    """See `News.held`."""
    denied: tuple[tuple[int, str], ...] = ()
    """The subscriptions that the token does not permit, with the reasons. The others continue."""
    session: str = ""
    """The ID for all further requests; only the last result of the first poll has it."""

    def visible_to(self, caller: Caller) -> FollowedNews:
        """Decide about each result: a server keeps subscriptions for longer than one request."""
        follows: list[tuple[int, Request[Any]]] = [
            *((number, Follow(news.update.name, None)) for number, news in self.services),
            *((number, FollowKeys(news.update.prefix, None)) for number, news in self.prefixes),
        ]
        denied = {
            number: str(error)
            for number, one in follows
            if (error := caller.denial(one, type(one).NEEDS(one, None)))
        }
        return evolve_unchecked(
            self,
            services=tuple(one for one in self.services if one[0] not in denied),
            prefixes=tuple(one for one in self.prefixes if one[0] not in denied),
            denied=tuple(denied.items()),
        )


@request(needs=FILTERED)
@frozen
class FollowMany(Streaming, Request[FollowedNews]):
    """Add and cancel the subscriptions of a session, or poll for the changes of all of them.

    The server remembers up to which index it has sent each subscription. It keeps the session for a
    minute after its last request. It ignores the field `wait` of a subscription, unless that is the
    shortest possible time: then the first result is sent even without a change.
    """

    id: str = field(validator=check_name)
    """A random ID for the first poll, and then `FollowedNews.session`."""
    poll: int = 0
    """The number of this poll, from 1. 0: only add and cancel subscriptions. The server refuses a
    repeated poll, because the results of the first attempt may have been lost."""
    services: tuple[tuple[int, Follow], ...] = ()
    """New subscriptions, with numbers chosen by the caller."""
    prefixes: tuple[tuple[int, FollowKeys], ...] = ()
    cancelled: tuple[int, ...] = ()
    """The numbers of subscriptions that have ended."""
    wait: float = field(default=0.0, converter=seconds)
    """Seconds after which the poll ends, with or without changes."""
    push: Push | None = field(default=None, init=False, eq=False, repr=False)
    """See `Streaming`. Without it, a poll ends with the first change."""

    @property
    def wait_seconds(self) -> float:
        """See `Request.wait_seconds`."""
        return self.wait

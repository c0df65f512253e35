"""Requests that read the catalog. Servers answer them from their replicas.

Each read has the same options (`Read`): how current the result must be, and whether to wait for a
change. Each result has the same form (`Reply`): the value, the index to wait after, and its age.
Subscriptions use `Follow`, `FollowKeys` and `FollowMany`.
"""

from __future__ import annotations

import enum
from collections.abc import Mapping
from math import inf
from typing import Any, Final, Generic

from attrs import field, frozen
from attrs.validators import in_, instance_of, optional

from catalog.features.queries.values import PreparedQuery, QueryResult, QueryService
from catalog.limits import (
    check_index,
    check_interval,
    check_key,
    check_name,
    check_optional_name,
    check_text,
    mapping_field,
    seconds,
)
from catalog.rpc.needs import FILTERED, READ, Facts, Need, Needs, filtered, need
from catalog.rpc.request import Answerer, Blocking, Push, Request, Streaming, T_co, request
from catalog.values.model import (
    REPLICATIONS,
    Coordinate,
    Delta,
    Instance,
    KeyDelta,
    KeyValue,
    NodeCheck,
    NodeView,
    Session,
    Status,
    Update,
    View,
)

WAIT_SECONDS_MAX: Final = 600.0
"""The longest time for which a request may wait for a change, as in Consul."""


class Consistency(enum.Enum):
    """The consistency mode of a read."""

    DEFAULT = "default"
    """Linearizable: the result contains every write that was acknowledged before the request was
    sent. This is also what Consul calls `consistent`."""
    STALE = "stale"
    """Any server answers at once; its replica may be behind, and the result says by how much."""


@frozen
class Answer(View):
    """The instances of a service, with the age of this information."""

    age: float = 0.0
    """Seconds since the server's replica was last known to be current; 0: it is current."""
    cached: bool = False
    """True if the agent answered from its cache."""


@frozen
class Reply(Generic[T_co]):
    """The result of a read."""

    value: T_co
    index: int
    """Send the read again with `after=index` to wait for a change. It never decreases."""
    age: float = 0.0
    """See `Answer.age`."""
    known_leader: bool = True
    """True if the server knew a leader."""
    cached: bool = False
    """See `Answer.cached`."""
    filtered: bool = False
    """True if the caller's token may not read the whole result."""


@frozen
class Read(Blocking, Request[Reply[T_co]]):
    """The options of all reads."""

    consistency: Consistency = field(
        default=Consistency.DEFAULT, kw_only=True, validator=instance_of(Consistency)
    )
    max_stale: float | None = field(default=None, kw_only=True, converter=seconds)
    """The longest age (seconds) of a stale result; an older replica answers as for `DEFAULT`."""
    after: int | None = field(default=None, kw_only=True, validator=check_index)
    """Wait until the index of the result is above this one; `None`: do not wait."""
    wait: float = field(
        default=WAIT_SECONDS_MAX, kw_only=True, converter=seconds, validator=check_interval
    )
    """Wait no longer than this (seconds); then the result is the state as it is."""
    replication: str = field(default="", kw_only=True, validator=in_(("", *REPLICATIONS)))
    """Read only the instances with this `Service.replication`; empty: those of both kinds."""


def _node_meta() -> Any:
    """Return a field that restricts the result to nodes that have all of this metadata."""
    return mapping_field(kw_only=True)


def _near() -> Any:
    """Return a field that names a node: the results nearest to it come first."""
    return field(default="", kw_only=True, validator=check_optional_name)


@request(needs=FILTERED)
@frozen
class Lookup(Read[View]):
    """Return the instances of a service."""

    name: str = field(validator=check_name)
    healthy: bool = True
    tag: str | None = None
    near: str = _near()
    node_meta: Mapping[str, str] = _node_meta()
    max_age: float | None = field(default=None, kw_only=True, converter=seconds)
    """The agent may answer from its cache if the cached instances are at most this old (seconds),
    or if no server answers. `None`: do not use the cache. The cache is also not used together with
    `near`, `node_meta` or `after`."""


@request(needs=filtered("service"))
@frozen
class Services(Read[dict[str, tuple[str, ...]]]):
    """Return the names of all services with their tags."""

    node_meta: Mapping[str, str] = _node_meta()


@request(Answerer.AGENT, any_datacenter=True, needs=filtered("service"))
@frozen
class GossipServices(Read[tuple[str, ...] | None]):
    """Return the services that have or had gossip instances; `None`: all, there are no servers."""


@request(needs=FILTERED)
@frozen
class Nodes(Read[tuple[NodeView, ...]]):
    """Return all nodes."""

    instances: bool = field(default=True, kw_only=True)
    """Include the instances on each node. Without them, their changes end no wait."""
    near: str = _near()
    node_meta: Mapping[str, str] = _node_meta()


@request(needs=FILTERED)
@frozen
class GetNode(Read[NodeView | None]):
    """Return a node with its instances."""

    name: str = field(validator=check_name)


@request(needs=FILTERED)
@frozen
class Checks(Read[tuple[NodeCheck, ...]]):
    """Return all checks with a status, by node and check id."""

    status: Status | None = field(default=None, validator=optional(instance_of(Status)))
    """`None`: any status."""
    near: str = _near()
    node_meta: Mapping[str, str] = _node_meta()


@request(needs=need("key", READ, "key"))
@frozen
class Get(Read[KeyValue | None]):
    """Return a key with its value."""

    key: str = field(validator=check_key)


@request(needs=filtered("key"))
@frozen
class Keys(Read[tuple[str, ...]]):
    """Return the keys that start with a prefix."""

    prefix: str = field(default="", validator=check_text)
    separator: str = field(default="", kw_only=True, validator=check_text)
    """Return each key only up to the first separator after the prefix, without duplicates."""

    def rolled_up(self, keys: tuple[str, ...]) -> tuple[str, ...]:
        """Apply `separator` to keys under the prefix."""
        if not self.separator:
            return keys
        parts = (key.removeprefix(self.prefix).partition(self.separator) for key in keys)
        return tuple(dict.fromkeys(self.prefix + name + separator for name, separator, _ in parts))


@request(needs=FILTERED)
@frozen
class Items(Read[tuple[KeyValue, ...]]):
    """Return the keys that start with a prefix, with their values."""

    prefix: str = field(default="", validator=check_text)


@request(needs=FILTERED)
@frozen
class Sessions(Read[tuple[Session, ...]]):
    """Return all sessions, or those of one node."""

    node: str = field(default="", validator=check_optional_name)


@request(needs=FILTERED)
@frozen
class AskedSession(Read[Session | None]):
    """Return a session."""

    session: str = field(validator=check_name)


@request(needs=FILTERED)
@frozen
class Queries(Read[tuple[PreparedQuery, ...]]):
    """Return all prepared queries."""


def _needs_of_query(request: AskedQuery, facts: Facts) -> tuple[Need, ...]:
    """Return the need to read a query; without a name, knowing its ID is enough."""
    query = facts.query(request.query)
    return () if query is None or not query.name else (Need("query", READ, query.name),)


@request(needs=Needs(_needs_of_query))
@frozen
class AskedQuery(Read[PreparedQuery | None]):
    """Return a prepared query."""

    query: str = field(validator=check_name)


@request(needs=FILTERED)
@frozen
class ExecuteQuery(Read[QueryResult | None]):
    """Execute a prepared query; `None`: there is none with this id or name."""

    query: str = field(validator=check_name)
    """An id, a name, or a name that a template matches."""
    near: str = field(default="", kw_only=True, validator=check_optional_name)
    """A node that replaces the query's own `near`."""
    agent: str = field(default="", kw_only=True, validator=check_optional_name)
    """The node that `_agent` stands for; the agent that receives the request sets it."""
    address: str = field(default="", kw_only=True, validator=check_text)
    """The address of the node that `_ip` stands for."""


@request(needs=FILTERED)
@frozen
class ExplainQuery(Read[PreparedQuery | None]):
    """Return the prepared query that a name selects, with its template filled in."""

    query: str = field(validator=check_name)


@request(needs=FILTERED)
@frozen
class RunQuery(Read[tuple[Instance, ...]]):
    """Return the instances that a query selects, unsorted; the query belongs to another cluster."""

    service: QueryService = field(validator=instance_of(QueryService))


@request(needs=FILTERED)
@frozen
class Coordinates(Read[tuple[Coordinate, ...]]):
    """Return the network coordinates of all nodes, or of one."""

    node: str = field(default="", validator=check_optional_name)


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


def _needs_of_follow(request: Follow, _facts: Facts) -> tuple[Need, ...]:
    """Return the needs of a subscription; a copy with gaps for some nodes could not be updated."""
    return Need("service", READ, request.name), Need("node", READ, "", below=True)


@request(needs=Needs(_needs_of_follow))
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
    def patience(self) -> float:
        """See `Request.patience`."""
        return self.wait

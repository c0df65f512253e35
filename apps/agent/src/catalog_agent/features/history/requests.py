"""Requests for the web page, `catalog top` and `catalog history`: overview, history and locks.

Times are milliseconds since 1970. Results contain only what the caller's token may read.
"""

from __future__ import annotations

from datetime import UTC, datetime
from itertools import islice
from typing import TYPE_CHECKING, ClassVar, Final

from attrs import field, frozen
from attrs.validators import ge, max_len

from catalog import Consistency
from catalog.extend import FILTERED, WRITE, Answerer, QueryRequest, Request, need, request
from catalog.registry.services.checks import Status
from catalog.features.services.table import SERVICE_TABLE
from catalog.registry.sessions.values import SessionRecord
from catalog.limits import check_interval, check_name, check_optional_name, seconds
from catalog_agent.features.history.timeline import TIMELINE
from catalog_agent.features.history.values import (
    HistoryEvent,
    HistoryKind,
    PastInstance,
    Problem,
    is_visible,
)

if TYPE_CHECKING:
    from catalog import Store

AGENT_PROBLEMS_MAX: Final = 8


@request(needs=FILTERED)
@frozen(kw_only=True)
class History(QueryRequest[tuple[HistoryEvent, ...]]):
    """Return the latest events that meet all given conditions, the newest first."""

    kind: HistoryKind | None = None
    service: str = field(default="", validator=check_optional_name)
    node: str = field(default="", validator=check_optional_name)
    search: str = field(default="", validator=check_optional_name)
    """A part of the text, the cause, the origin or the service's name; case is ignored."""
    limit: int = field(default=100, validator=ge(1))

    def run(self, db: Store) -> tuple[HistoryEvent, ...]:
        """See `Query.run`."""
        search = self.search.lower()
        found = (
            one
            for one in db[TIMELINE].latest()
            if self.kind in (None, one.kind)
            and self.service.lower() in ("", one.service.lower())
            and self.node in ("", one.node)
            and search in f"{one.text}: {one.cause} {one.origin} {one.service}".lower()
            and is_visible(one, self.caller.may_read)
        )
        return tuple(islice(found, self.limit))


@request(needs=FILTERED)
@frozen
class InstancesAt(QueryRequest[tuple[PastInstance, ...]]):
    """Return the instances at an earlier time; `ValueError` if the history begins later."""

    time_ms: int
    service: str = field(default="", validator=check_optional_name)
    """Empty: all services."""

    def run(self, db: Store) -> tuple[PastInstance, ...]:
        """See `Query.run`."""
        timeline, services, may_read = db[TIMELINE], db[SERVICE_TABLE], self.caller.may_read
        if self.time_ms < timeline.complete_ms:
            begin = datetime.fromtimestamp(timeline.complete_ms // 1000 + 1, UTC)
            raise ValueError(
                f"the history of instances begins at {begin.isoformat()}; choose a later time"
            )
        with db.untracked():  # each relevant change is an event as well
            names = [self.service] if self.service else services.names()
            present = [one for name in names for one in services.view(name).instances]
        return tuple(
            one
            for one in timeline.rewind(present, self.time_ms)
            if self.service.lower() in ("", one.service.lower())
            and may_read("service", one.service)
            and may_read("node", one.node)
        )


@frozen
class NodeSummary:
    """A node in the overview."""

    name: str
    address: str
    role: str
    """Server, client or external."""
    health: str
    """A value of `MemberHealth`; empty for an external node."""
    status: Status
    """The most severe status of its problems."""
    started_ms: int | None
    """The start of its agent, by the agent's clock."""
    vector: tuple[float, ...]
    """Its network coordinate in seconds; empty before the first measurement."""
    port: int | None = None
    """The port of its agent; `None` if gossip does not know the node."""


@frozen
class ServiceSummary:
    """A service in the overview, with the number of its instances by status."""

    name: str
    passing: int
    warning: int
    critical: int
    tags: tuple[str, ...]
    """The first few, in alphabetical order."""
    cause: str
    """The reason why its worst instance fails, and which others fail; empty if none does."""


@frozen
class OverviewReport:
    """The state of a data centre as one server sees it. Lists have failing items first."""

    version: str
    """See `Overview.last_version`."""
    datacenter: str
    time_ms: int
    leader: str | None
    term: int
    nodes: tuple[NodeSummary, ...]
    services: tuple[ServiceSummary, ...]
    problems: tuple[Problem, ...]
    events: tuple[HistoryEvent, ...]
    """The latest few."""
    raft_event: HistoryEvent | None
    """The last election or change of the Raft configuration."""
    operator: bool
    """True if the caller may also ask for `Health`."""
    serverless: bool = False
    """True if the cluster has no servers on purpose, and so no leader and no history."""
    failure_tolerance: int | None = None
    """The number of voters that may still fail without stopping writes; `None`: no leader."""


@request(needs=FILTERED)
@frozen
class Overview(Request[OverviewReport]):
    """Return a summary of the data centre. Any server answers, also without a leader."""

    consistency: ClassVar = Consistency.STALE

    last_version: str = ""
    """Wait until the version differs from this one. It is not an index: losing the leader changes
    the overview, but not the log."""
    wait: float = field(default=5.0, converter=seconds, validator=check_interval)
    """The longest time to wait, in seconds."""
    raft_only: bool = False
    """Leave out the instances with gossip replication."""

    @property
    def wait_seconds(self) -> float:
        """See `Request.wait_seconds`."""
        return self.wait if self.last_version else 0.0


@frozen
class LockHolder:
    """A key that a session holds."""

    key: str
    session: SessionRecord
    since_ms: int | None
    """`None` if the lock comes from a restored snapshot."""
    ends_ms: int | None
    """The time at which the session expires unless it is renewed; `None` if it has no TTL."""


@request(Answerer.LEADER, needs=FILTERED)
@frozen
class LockHolders(Request[tuple[LockHolder, ...]]):
    """Return all held locks, sorted by key. Only the leader knows when they end."""


@request(Answerer.LEADER, any_datacenter=False, needs=need("node", WRITE, "node"))
@frozen
class ReportAgent(Request[bool]):
    """Record an agent's start and its problems; false if the catalog lacks its node."""

    node: str = field(validator=check_name)
    started_ms: int
    problems: tuple[Problem, ...] = field(default=(), validator=max_len(AGENT_PROBLEMS_MAX))

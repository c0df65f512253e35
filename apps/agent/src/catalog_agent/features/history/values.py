"""Value types for the cluster's history and overview.

Times are milliseconds since 1970 by the leader's clock.
"""

from __future__ import annotations

import enum
from collections.abc import Callable
from typing import Final, TypeAlias

from attrs import field, frozen

from catalog import Instance, Status
from catalog.limits import check_name, check_optional_name, check_text
from catalog.parts import SessionRecord

TEXT_CHARS_MAX: Final = 300
"""Causes and problems are cut to this length."""
AGENT_PROBLEMS_MAX: Final = 8


class HistoryKind(enum.Enum):
    """The subject of an event."""

    SERVICE = "service"
    NODE = "node"
    """A node joined, restarted, failed or left, or its agent reported a problem."""
    RAFT = "raft"
    """An election, a change of the Raft configuration, or a restored snapshot."""
    LOCK = "lock"


@frozen
class PastInstance:
    """The part of an instance that the history keeps."""

    service: str
    id: str
    node: str
    address: str
    port: int
    status: Status

    @classmethod
    def of(cls, instance: Instance) -> PastInstance:
        """Extract the recorded fields from an instance."""
        service = instance.service
        return cls(
            service.name,
            service.id,
            instance.node.name,
            instance.address,
            service.port,
            instance.status,
        )


@frozen
class HistoryEvent:
    """A change in the cluster. Names that do not apply to it are empty."""

    index: int
    term: int
    """The term of the log entry that caused the change."""
    time_ms: int
    kind: HistoryKind
    text: str
    """A description of the event, for example "payments-3 deregistered"."""
    cause: str = ""
    origin: str = ""
    """The node on which the change arose, or the leader that decided it."""
    status: Status | None = None
    """The resulting health; `None` if the change is neither good nor bad."""
    node: str = ""
    service: str = ""
    service_id: str = ""
    check: str = ""
    """The ID of the check whose status changed."""
    key: str = ""
    peer: str = ""
    """The other end of a link."""
    before: PastInstance | None = None
    """The instance before the change, if it existed."""


def shorten(text: str) -> str:
    """Shorten a string to one line of at most `TEXT_CHARS_MAX` characters."""
    return " ".join(text[:TEXT_CHARS_MAX].split())


@frozen
class Problem:
    """A condition that needs an operator's attention."""

    kind: str = field(validator=check_name)
    """Agents report disk, link, certificate or crash; servers report leader, node, service or
    flapping."""
    status: Status
    text: str = field(converter=shorten, validator=check_text)
    cause: str = field(default="", converter=shorten, validator=check_text)
    node: str = field(default="", validator=check_optional_name)
    peer: str = field(default="", validator=check_optional_name)
    """The other end of a link."""
    service: str = field(default="", validator=check_optional_name)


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
    """The most severe status of the node's problems."""
    started_ms: int | None
    """When the node's agent started, by its own clock."""
    vector: tuple[float, ...]
    """The node's network coordinate in seconds; empty before the first measurement."""
    port: int | None = None
    """The agent's port, or `None` if gossip does not know the node."""


@frozen
class ServiceSummary:
    """A service in the overview, with the number of its instances by status."""

    name: str
    passing: int
    warning: int
    critical: int
    tags: tuple[str, ...]
    """The first few tags, in alphabetical order."""
    cause: str
    """Why the worst instance is failing, and which others are. Empty if none is failing."""


@frozen
class OverviewReport:
    """The state of a data centre as one server sees it. Failing items are listed first."""

    version: str
    """Changes whenever the overview does. It is not a log index, because losing the leader writes
    no entry."""
    datacenter: str
    time_ms: int
    leader: str | None
    term: int
    nodes: tuple[NodeSummary, ...]
    services: tuple[ServiceSummary, ...]
    problems: tuple[Problem, ...]
    events: tuple[HistoryEvent, ...]
    """The most recent events."""
    raft_event: HistoryEvent | None
    """The last election or change of the Raft configuration."""
    operator: bool
    """True if the caller may also call `Operator.health`."""
    serverless: bool = False
    """True if the cluster is configured without servers, and so has no leader or history."""
    failure_tolerance: int | None = None
    """How many voters can fail without stopping writes, or `None` if there is no leader."""


@frozen
class LockHolder:
    """A key that a session holds."""

    key: str
    session: SessionRecord
    since_ms: int | None
    """When the lock was acquired, or `None` if it comes from a restored snapshot."""
    ends_ms: int | None
    """The time at which the session expires unless it is renewed; `None` if it has no TTL."""


MayRead: TypeAlias = Callable[[str, str], bool]
"""See `Caller.may_read`. Results are filtered before they are counted or cut, because numbers would
reveal hidden items."""


def is_visible(event: HistoryEvent, may_read: MayRead) -> bool:
    """Return whether a caller may read an event."""
    match event.kind:
        case HistoryKind.RAFT:
            return True  # the Raft configuration is public, see `Operator.peers`
        case HistoryKind.LOCK:
            return may_read("key", event.key) and may_read("session", event.node)
        case HistoryKind.NODE:
            return may_read("node", event.node) and may_read("node", event.peer or event.node)
        case HistoryKind.SERVICE:
            return may_read("node", event.node) and may_read("service", event.service)

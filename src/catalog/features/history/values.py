"""The cluster's history: its events, and the commands that record what the log does not show.

Times are milliseconds since 1970 by the leader's clock.
"""

from __future__ import annotations

import enum
from typing import Final, TypeAlias

from attrs import field, frozen

from catalog.features.services.checks import Status
from catalog.features.services.values import Instance
from catalog.limits import check_name, check_optional_name, check_text

TEXT_CHARS_MAX: Final = 300
"""Causes and problems are cut to this length."""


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
    def of(cls, one: Instance) -> PastInstance:
        """Return that part of an instance."""
        service = one.service
        return cls(service.name, service.id, one.node.name, one.address, service.port, one.status)


@frozen
class HistoryEvent:
    """A change in the cluster. Names that do not apply to it are empty."""

    index: int
    term: int
    """Index and term of the log entry that caused the change."""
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
    """Return a text on one line, with at most `TEXT_CHARS_MAX` characters."""
    return " ".join(text[:TEXT_CHARS_MAX].split())


@frozen
class Problem:
    """A condition that needs an operator's attention."""

    kind: str = field(validator=check_name)
    """Agents report disk, link and crash; servers add leader, node, service and flapping."""
    status: Status
    text: str = field(converter=shorten, validator=check_text)
    cause: str = field(default="", converter=shorten, validator=check_text)
    node: str = field(default="", validator=check_optional_name)
    peer: str = field(default="", validator=check_optional_name)
    """The other end of a link."""
    service: str = field(default="", validator=check_optional_name)


@frozen
class RecordLeader:
    """Record the leader, the Raft configuration, and the time of day."""

    leader: str
    time_ms: int
    voters: tuple[str, ...]
    learners: tuple[str, ...]


@frozen
class RecordAgent:
    """Record when an agent started, and all problems that it has now."""

    node: str
    started_ms: int
    problems: tuple[Problem, ...]


@frozen
class RecordExpiry:
    """Record that the session of a lock ended because its TTL was over."""

    key: str
    node: str
    ttl: float


HistoryCommand: TypeAlias = RecordLeader | RecordAgent | RecordExpiry
"""Only leaders write these commands. They change nothing but the history."""

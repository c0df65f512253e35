"""Members and events as users see them, with decoded metadata."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, TypeAlias, cast

from attrs import evolve, frozen

from rumor._core.effects import (
    Conflicted,
    EventsLost,
    Failed,
    Joined,
    Left,
    Notification,
    Reachable,
    Reaped,
    RecordChanged,
    Recovered,
    Restarted,
    Suspected,
    Unreachable,
    Updated,
)
from rumor._core.messages import Address, Health, Incarnation, Name, Peer, RunId, UserEvent
from rumor._trio.polls import IncomingQuery
from rumor.wire._codec import tags_of


@frozen
class Member:
    """A snapshot of what is known about one cluster member."""

    name: Name
    address: Address
    """Host and port, the same for UDP and TCP."""
    meta: Mapping[str, str]
    """The member's metadata; empty if it cannot be decoded."""
    health: Health
    incarnation: Incarnation
    """The version of this record."""
    run_id: RunId = 0
    """A random number that identifies the member's process and changes on every restart."""


MembershipEvent: TypeAlias = (
    Joined[Member]
    | Updated[Member]
    | Restarted[Member]
    | Suspected[Member]
    | Recovered[Member]
    | Failed[Member]
    | Left[Member]
    | Reaped[Member]
    | Conflicted[Member]
    | Unreachable[Member]
    | Reachable[Member]
    | EventsLost
)
"""An event about a member, such as `Joined` or `Failed`."""

AgentEvent: TypeAlias = MembershipEvent | UserEvent | IncomingQuery | RecordChanged
"""Any event that a subscription yields."""


def member_of(peer: Peer) -> Member:
    """Convert an internal record to a public `Member`."""
    meta = tags_of(peer.meta)
    return Member(peer.name, peer.address, meta, peer.health, peer.incarnation, peer.run_id)


def event_of(notification: Notification) -> MembershipEvent:
    """Convert an internal notification to a public event."""
    event: Any = evolve(notification, member=member_of(notification.member))  # type: ignore[arg-type]
    return cast("MembershipEvent", event)


def initial_events(peer: Peer) -> list[MembershipEvent]:
    """Return the events that tell a new subscriber about a member."""
    member = member_of(peer)
    events: list[MembershipEvent] = [Joined(member)]
    match peer.health:
        case Health.SUSPECT:
            events.append(Suspected(member, peer.accuser or peer.name))
        case Health.DEAD:
            events.append(Failed(member))
        case Health.LEFT:
            events.append(Left(member))
    return events

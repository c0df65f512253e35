"""The input of :meth:`rumor._core.swim.Swim.step`: what has happened.

The driver chooses the numbers `tag` and `call`, and the core chooses `ticket`; the other side
returns them unchanged. They are unique while they are in use.
"""

from __future__ import annotations

from typing import TypeAlias

from attrs import frozen

from rumor._core.messages import Address, GossipItem, Message, Name, Query, Reply, Request

# --- from the network -------------------------------------------------------------------------


@frozen
class Received:
    """A datagram arrived. Answers go to `source`, also if the sender advertises another address."""

    source: Address
    message: Message
    items: tuple[GossipItem, ...] = ()


@frozen
class RequestReceived:
    """A request arrived on a stream; the core answers it with ``SendReply(call, …)``."""

    call: int
    request: Request


@frozen
class ReplyReceived:
    """The reply to ``SendRequest(ticket, …)`` arrived."""

    ticket: int
    reply: Reply


@frozen
class RequestFailed:
    """``SendRequest(ticket, …)`` failed. Each ticket ends with this event or ``ReplyReceived``."""

    ticket: int


@frozen
class SeedResolved:
    """A seed of the join `tag` was resolved; ``tag=None`` answers ``ResolveSeeds``.

    An unsuccessful lookup gives no contacts.
    """

    tag: int | None
    seed: int
    contacts: tuple[tuple[Address, Name | None], ...]
    """Addresses to try, each with the name of the member that must answer there, if it is known."""


# --- from the user ----------------------------------------------------------------------------


@frozen
class JoinRequested:
    """Join through these seeds, given by their checksums; one ``SeedResolved`` follows for each.

    Completed with the number of seeds that answered.
    """

    tag: int
    seeds: tuple[int, ...]


@frozen
class MetaChanged:
    """Replace the metadata of this member."""

    meta: bytes


@frozen
class AddressChanged:
    """The others reach this member at another address from now on."""

    address: Address


@frozen
class PublishRequested:
    """Set a record of this member, or delete it if `value` is ``None``."""

    key: str
    value: bytes | None


@frozen
class LeaveRequested:
    """Leave the cluster. Completed with the number of members that acknowledged it."""

    tag: int


@frozen
class ForceLeaveRequested:
    """Declare that a failed member has left. Completed with 1 if it counts as left now, else 0."""

    tag: int
    name: Name


@frozen
class BroadcastRequested:
    """Send a user event to all members. Completed with 1, or with 0 if too many events wait."""

    tag: int
    name: str
    payload: bytes


@frozen(kw_only=True)
class QueryRequested:
    """Send a query to all members, or to some. Answers are collected under `tag` until completed.

    Rejected at once if too many queries are open or too many events wait.
    """

    tag: int
    name: str
    payload: bytes = b""
    names: tuple[Name, ...] = ()
    tags: tuple[tuple[str, str], ...] = ()
    acks: bool = False
    relays: int = 0
    timeout: float | None = None
    """Seconds; ``None`` chooses a time that fits the size of the cluster."""


@frozen
class QueryAnswered:
    """Send the user's answer to a query."""

    query: Query
    payload: bytes


@frozen
class QueryCancelled:
    """Accept no more answers to the query of `tag`."""

    tag: int


Event: TypeAlias = (
    Received
    | RequestReceived
    | ReplyReceived
    | RequestFailed
    | SeedResolved
    | JoinRequested
    | MetaChanged
    | AddressChanged
    | PublishRequested
    | LeaveRequested
    | ForceLeaveRequested
    | BroadcastRequested
    | QueryRequested
    | QueryAnswered
    | QueryCancelled
)
"""Anything that a driver tells the core."""

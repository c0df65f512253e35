"""The output of :meth:`rumor._core.swim.Swim.step`: what the driver has to do.

The driver may carry out effects at once and in any order, except that notifications keep theirs.

The notifications about one member follow this diagram, without repetitions::

    (unknown) ─Joined─► alive ⇄ Suspected / Recovered ⇄ suspect ─► Failed or Left
        ▲                 ├─ Updated, any number of times              │   ▲
        │                 └─ Restarted, any number of times            │   │
        └──────────────────────── Reaped ◄─────────────────────────────┤   │
                          Joined ◄─────────────────────────────────────┘   └── Left after Failed

Notifications are generic: the core uses them with :class:`~rumor._core.messages.Peer`, and the
driver passes them on with the :class:`~rumor.Member` that users see.
"""

from __future__ import annotations

from typing import Generic, TypeAlias, TypeVar

from attrs import frozen

from rumor._core.messages import Address, Message, Name, Peer, Query, Reply, Request, UserEvent

M_co = TypeVar("M_co", covariant=True)


@frozen
class Send:
    """Send one datagram to the member `recipient` at the address `to`."""

    to: Address
    recipient: Name
    message: Message
    data: bytes
    """The encoded message."""
    gossip: tuple[bytes, ...] = ()
    """Encoded gossip items, piggybacked on the message."""


@frozen
class SendRequest:
    """Send the request on a new stream; ``ReplyReceived`` or ``RequestFailed`` follows."""

    ticket: int
    to: Address
    recipient: Name | None
    """The member that must answer; ``None`` only for a ``Join``."""
    request: Request


@frozen
class SendReply:
    """Send the reply on the stream of ``RequestReceived(call, …)``, then close the stream."""

    call: int
    reply: Reply


@frozen
class ResolveSeeds:
    """Resolve all seeds again; a ``SeedResolved`` with ``tag=None`` follows for each."""


@frozen
class Completed:
    """The user's request `tag` is done; `count` members or seeds answered."""

    tag: int
    count: int


@frozen
class Deliver:
    """Give a user event or a query to the user."""

    event: UserEvent | Query


@frozen
class EventsLost:
    """`count` events will not be delivered. Read ``members`` again, and empty your caches.

    Either this member has missed user events that it can no longer get from others, or the
    subscriber has read too slowly, and events of any kind were dropped.
    """

    count: int


@frozen
class CollectAnswer:
    """Give the user who sent the query `tag` an answer; ``None`` is an acknowledgement."""

    tag: int
    source: Name
    payload: bytes | None


@frozen
class Reject:
    """Tell the user that the query `tag` was not sent, because of a limit."""

    tag: int


@frozen
class RecordChanged:
    """A record that the member `owner` publishes has a new value.

    ``None`` means that the owner deleted it, or has failed, left or restarted.
    """

    owner: Name
    key: str
    value: bytes | None


# --- notifications ----------------------------------------------------------------------------


@frozen
class Joined(Generic[M_co]):
    """A new member has joined, or one that had failed or left has returned."""

    member: M_co


@frozen
class Updated(Generic[M_co]):
    """A living member changed its metadata or its address."""

    member: M_co


@frozen
class Restarted(Generic[M_co]):
    """The process of a living member was replaced by a new one before a failure was noticed.

    The new process has another :attr:`run_id <rumor.Member.run_id>`, and has lost what the old one
    had in memory.
    """

    member: M_co


@frozen
class Suspected(Generic[M_co]):
    """`accuser` received no answer from a member, which now has some time to refute."""

    member: M_co
    accuser: Name


@frozen
class Recovered(Generic[M_co]):
    """A suspected member refuted the suspicion and is alive."""

    member: M_co


@frozen
class Failed(Generic[M_co]):
    """A suspected member did not refute in time and counts as dead; it has not left on purpose."""

    member: M_co


@frozen
class Left(Generic[M_co]):
    """A member left the cluster on purpose."""

    member: M_co


@frozen
class Reaped(Generic[M_co]):
    """A member that had failed or left was removed from the member list."""

    member: M_co


@frozen
class Conflicted(Generic[M_co]):
    """Another process at `rival` uses the name of `member`; the member list does not change."""

    member: M_co
    rival: Address


@frozen
class Unreachable(Generic[M_co]):
    """A member is alive, but does not answer this member directly, only through others or a stream.

    If `member` is this member itself, it is only half reachable for the others. Both hold until
    ``Reachable``, ``Failed`` or ``Left``.
    """

    member: M_co
    cause: str = ""
    """If `member` is this member itself, the likely cause and what to check."""


@frozen
class Reachable(Generic[M_co]):
    """A member that was unreachable answers directly again, or this one is fully reachable."""

    member: M_co


Notification: TypeAlias = (
    Joined[Peer]
    | Updated[Peer]
    | Restarted[Peer]
    | Suspected[Peer]
    | Recovered[Peer]
    | Failed[Peer]
    | Left[Peer]
    | Reaped[Peer]
    | Conflicted[Peer]
    | Unreachable[Peer]
    | Reachable[Peer]
)
"""An effect that a driver passes on to the application."""

Effect: TypeAlias = (
    Send
    | SendRequest
    | SendReply
    | ResolveSeeds
    | Completed
    | Deliver
    | EventsLost
    | CollectAnswer
    | Reject
    | RecordChanged
    | Notification
)
"""Anything that the core asks of its driver, or tells it."""

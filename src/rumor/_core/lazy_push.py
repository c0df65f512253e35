"""Lazy push: a member that missed an event learns its key within seconds, and requests it.

Each member sends an event a limited number of times, so a member occasionally misses one: if half
of all datagrams are lost, this happens to one in three events in a cluster of a thousand.
Anti-entropy would repair this, but slowly, so the event's key (``IHave``) is piggybacked on pings
and acks for a while afterwards. A member that does not know the key requests the event from the
sender over a stream. This is the lazy push of Plumtree (Leitao, Pereira, Rodrigues: "Epidemic
Broadcast Trees", SRDS 2007).

A key takes about twenty bytes and is sent as often as the event was.
"""

from __future__ import annotations

from collections.abc import Iterable

from rumor._core.anti_entropy import request_events
from rumor._core.messages import Ack, Address, GossipItem, IHave, Message, Ping
from rumor._core.state import State


def on_ihaves(state: State, source: Address, message: Message, items: Iterable[GossipItem]) -> None:
    """Request the events that this member has missed from the sender of a ping or an ack."""
    if not isinstance(message, Ping | Ack):
        return
    missed = [
        item.key
        for item in items
        if isinstance(item, IHave) and state.event_ledger.is_new(*item.key)
    ]
    if missed:
        request_events(state, missed, message.source, source)

"""User events: small messages to all agents, carried by gossip; each agent keeps the latest.

User events are not in the log. They reach all agents within about a second without any work for the
servers, and an agent that is down for long can miss some. Patterns restrict an event to some agents
by their node's name or their services; the other agents forward the event without keeping it.
"""

from __future__ import annotations

from typing import Final
from uuid import UUID

import cbor2
from attrs import field, frozen
from attrs.validators import instance_of

from catalog import Caller, ProtocolError
from catalog.limits import check_name
from catalog.lowlevel import evolve_unchecked
from catalog_agent.patterns import check_pattern
from quorumkit import load_strict

EVENTS_MAX: Final = 256
"""The number of events that each agent keeps, as in Consul."""


@frozen
class Event:
    """A user event, as an agent received it."""

    id: str
    """The event's ID, which is the same on all agents."""
    name: str = field(validator=check_name)
    payload: bytes = field(default=b"", validator=instance_of(bytes))
    node: str = field(default="", validator=check_pattern)
    """A regular expression. An agent keeps the event only if its node name matches."""
    service: str = field(default="", validator=check_pattern)
    """A regular expression. An agent keeps the event only if one of its service names matches."""
    tag: str = field(default="", validator=check_pattern)
    """A regular expression. The matching service must also have a matching tag."""
    clock: int = 0
    """A Lamport clock: an event that was caused by another one has a later clock."""

    def __attrs_post_init__(self) -> None:
        if self.tag and not self.service:
            raise ValueError("the tag of an event narrows its service; give a service, too")

    def to_payload(self) -> bytes:
        """Encode the fields that gossip does not carry by itself (name and clock)."""
        return cbor2.dumps([self.id, self.payload, self.node, self.service, self.tag])

    @classmethod
    def from_payload(cls, name: str, payload: bytes, clock: int) -> Event:
        """Decode the result of `to_payload`; raise `ProtocolError` if it is not a valid event."""
        try:
            event_id, content, node, service, tag = load_strict(payload)
            return cls(str(UUID(event_id)), name, content, node, service, tag, clock)
        except (cbor2.CBORDecodeError, AttributeError, TypeError, ValueError) as error:
            raise ProtocolError(f"event {name!r:.80} is invalid: {error}") from error

    def visible_to(self, caller: Caller) -> Event | None:
        """See `Caller.visible`."""
        return self if caller.may_read("event", self.name) else None


@frozen
class EventList:
    """The events that an agent keeps, oldest first."""

    events: tuple[Event, ...]
    index: int
    """The number of events that the agent has received since it started."""

    def visible_to(self, caller: Caller) -> EventList:
        """See `Caller.visible`."""
        return evolve_unchecked(self, events=caller.visible(self.events))

"""User events: small messages to all agents, carried by gossip; each agent keeps the latest.

User events are not in the log. They reach all agents within about a second without any work for the
servers, and an agent that is down for long can miss some. Patterns restrict an event to some agents
by their node's name or their services; the other agents forward the event without keeping it.
"""

from __future__ import annotations

from typing import Final
from uuid import UUID

from attrs import field, frozen

from catalog import ProtocolError
from catalog.extend import (
    FILTERED,
    WRITE,
    Answerer,
    Blocking,
    Caller,
    Request,
    dumps,
    loads,
    need,
    request,
)
from catalog.limits import check_index, check_interval, check_name, check_text, seconds
from catalog.unchecked import evolve_unchecked
from catalog.store.query import WAIT_SECONDS_MAX
from catalog_agent.patterns import check_pattern

EVENTS_MAX: Final = 256
"""The number of events that each agent keeps, as in Consul."""


@frozen
class Event:
    """A user event, as an agent received it."""

    id: str
    """The same on all agents."""
    name: str
    payload: bytes
    node: str
    service: str
    tag: str
    clock: int
    """A Lamport clock: an event that was caused by another one has a later clock."""

    def to_payload(self) -> bytes:
        """Encode the fields that gossip does not carry by itself (name and clock)."""
        return dumps([self.id, self.payload, self.node, self.service, self.tag])

    @classmethod
    def from_payload(cls, name: str, payload: bytes, clock: int) -> Event:
        """Decode an event; the inverse of `to_payload`.

        Raises:
            ProtocolError: the payload is not a valid event.

        """
        kind = tuple[str, bytes, str, str, str]
        event_id, content, node, service, tag = loads(payload, kind, validate=True)
        try:
            UUID(event_id)
            FireEvent(name, content, node, service, tag)
        except (TypeError, ValueError) as error:
            raise ProtocolError(f"event {name!r:.80} is invalid: {error}") from error
        return cls(event_id, name, content, node, service, tag, clock)

    def visible_to(self, caller: Caller) -> Event | None:
        """See `Caller.visible`."""
        return self if caller.may_read("event", self.name) else None


@request(Answerer.AGENT, any_datacenter=True, repeatable=False, needs=need("event", WRITE, "name"))
@frozen
class FireEvent(Request[Event]):
    """Send an event to all agents, or to those that match the patterns.

    Name, payload and patterns have at most about 500 bytes together.
    """

    name: str = field(validator=check_name)
    payload: bytes = b""
    node: str = field(default="", validator=check_pattern)
    """A regular expression. An agent keeps the event only if its node name matches."""
    service: str = field(default="", validator=check_pattern)
    """A regular expression. An agent keeps the event only if one of its service names matches."""
    tag: str = field(default="", validator=check_pattern)
    """A regular expression for a tag that such a service must have."""

    def __attrs_post_init__(self) -> None:
        if self.tag and not self.service:
            raise ValueError("FireEvent: tag narrows service; give a service, too")


@frozen
class EventList:
    """The events that an agent keeps, oldest first."""

    events: tuple[Event, ...]
    index: int
    """The number of events that the agent has received since it started."""

    def visible_to(self, caller: Caller) -> EventList:
        """See `Caller.visible`."""
        return evolve_unchecked(self, events=caller.visible(self.events))


@request(Answerer.AGENT, any_datacenter=True, needs=FILTERED)
@frozen
class Events(Blocking, Request[EventList]):
    """List the latest events that the agent has kept."""

    name: str = field(default="", validator=check_text)
    """Only events with this name; empty: all."""
    after: int | None = field(default=None, validator=check_index)
    """Wait until the index differs from this one; `None`: do not wait."""
    wait: float = field(default=WAIT_SECONDS_MAX, converter=seconds, validator=check_interval)
    """Wait no longer than this (seconds); then the result is the list as it is."""

"""Sends user events by gossip, and stores those that are addressed to this agent."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING
from uuid import UUID

import trio
from attrs import Factory, define

import rumor
from catalog import Overloaded, ProtocolError, Unavailable
from catalog.extend import Part, answers
from catalog.node.local.registrar import Registrar
from catalog.registry.services.values import Service
from catalog_agent.features.events.requests import EVENTS_MAX, Event, EventList, Events, FireEvent
from catalog_agent.patterns import Pattern
from rumor.core.messages import UserEvent

if TYPE_CHECKING:
    from catalog import RunningNode


log = logging.getLogger("catalog")


@define(eq=False)
class UserEvents(Part):
    """The latest events."""

    _gossip: rumor.Agent
    _services: Callable[[], Mapping[str, Service]]
    _new_id: Callable[[], UUID]
    _events: deque[Event] = Factory(lambda: deque(maxlen=EVENTS_MAX))
    _index: int = 0
    _wakeup: trio.Event = Factory(trio.Event)

    @classmethod
    def of(cls, node: RunningNode) -> UserEvents:
        """Return the part for a node. Without registrations, no event for a service reaches it."""
        registrar = node.find_part(Registrar)
        return cls(
            node.gossip,
            dict if registrar is None else lambda: registrar.local.services,
            lambda: UUID(int=node.random.getrandbits(128), version=4),
        )

    @answers(FireEvent)
    async def fire(self, request: FireEvent) -> Event:
        """Send an event to all agents.

        Raises:
            ValueError: the event is too large; it was not sent.
            Overloaded: too many events wait to be sent; this one was not sent.
            Unavailable: this agent has left the cluster; the event was not sent.

        """
        event = Event(
            str(self._new_id()),
            request.name,
            request.payload,
            request.node,
            request.service,
            request.tag,
            0,
        )
        try:
            await self._gossip.broadcast(event.name, event.to_payload())
        except rumor.EventTooLarge as error:
            raise ValueError(f"the event is too large: {error}") from error
        except rumor.Overloaded as error:
            raise Overloaded(error.reason) from error
        except rumor.AgentClosed as error:
            raise Unavailable(str(error)) from error
        return event

    @answers(Events)
    async def list(self, request: Events) -> EventList:
        """Return the events with a name, or all; wait while the index is equal to `after`."""
        if request.after is not None:
            with trio.move_on_after(request.wait):
                while self._index == request.after:
                    await self._wakeup.wait()
        found = (event for event in self._events if request.name in ("", event.name))
        return EventList(tuple(found), self._index)

    async def run(self) -> None:
        """Receive events until cancelled."""
        async with self._gossip.subscribe(records=False) as news:
            async for one in news:
                if isinstance(one, UserEvent):
                    self._take(one)
                elif isinstance(one, rumor.EventsLost):
                    log.warning("this agent has missed up to %d user events", one.count)

    def _take(self, received: UserEvent) -> None:
        try:
            event = Event.from_payload(received.name, received.payload, received.clock)
            is_addressed = self._is_addressed(event)
        except ProtocolError as error:
            log.warning("a user event of %r is left out: %s", received.origin, error)
            return
        if is_addressed:
            self._events.append(event)
            self._index += 1
            self._wakeup.set()
            self._wakeup = trio.Event()

    def _is_addressed(self, event: Event) -> bool:
        if event.node and not Pattern(event.node).found_in(self._gossip.name):
            return False
        if not event.service:
            return True
        service, tag = Pattern(event.service), Pattern(event.tag)
        return any(
            service.found_in(one.name) and (not event.tag or any(map(tag.found_in, one.tags)))
            for one in self._services().values()
        )

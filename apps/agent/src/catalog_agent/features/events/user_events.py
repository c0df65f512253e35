"""Sends user events by gossip, and stores those that are addressed to this agent."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Mapping
from random import Random
from uuid import UUID

import trio
from attrs import Factory, define

import rumor
from catalog import (
    WRITE,
    Caller,
    Need,
    Overloaded,
    ProtocolError,
    Service,
    Unavailable,
    needs,
    offered,
)
from catalog.limits import WAIT_SECONDS_MAX
from catalog_agent.features.events.values import EVENTS_MAX, Event, EventList
from catalog_agent.patterns import Pattern
from rumor import UserEvent

log = logging.getLogger("catalog")


@define(eq=False)
class UserEvents:
    """The agent's methods for firing user events and listing recent ones."""

    _gossip: rumor.Agent
    _services: Callable[[], Mapping[str, Service]]
    _random: Random
    _events: deque[Event] = Factory(lambda: deque(maxlen=EVENTS_MAX))
    _index: int = 0
    _wakeup: trio.Event = Factory(trio.Event)

    @offered(any_datacenter=True, repeatable=False)
    @needs(lambda _self, name: Need("event", WRITE, name))
    async def fire(
        self,
        _caller: Caller,
        name: str,
        payload: bytes = b"",
        node: str = "",
        service: str = "",
        tag: str = "",
    ) -> Event:
        """Send an event to all agents, or to those that match the patterns; see `Event`.

        The name, payload and patterns are limited to about 500 bytes in total.

        Raises:
            ValueError: the event is too large; it was not sent.
            Overloaded: too many events are queued; this one was not sent.
            Unavailable: this agent has left the cluster; the event was not sent.

        """
        event_id = str(UUID(int=self._random.getrandbits(128), version=4))
        event = Event(event_id, name, payload, node, service, tag)
        try:
            await self._gossip.broadcast(event.name, event.to_payload())
        except rumor.TooLarge as error:
            raise ValueError(f"the event is too large: {error}") from error
        except rumor.Overloaded as error:
            raise Overloaded(error.reason) from error
        except rumor.AgentClosed as error:
            raise Unavailable(str(error)) from error
        return event

    @offered(any_datacenter=True)
    @needs()
    async def list(
        self,
        _caller: Caller,
        name: str = "",
        after: int | None = None,
        wait: float = WAIT_SECONDS_MAX,
    ) -> EventList:
        """List events, optionally by name. Block up to `wait` s while the index equals `after`."""
        with trio.move_on_after(min(wait, WAIT_SECONDS_MAX)):
            while self._index == after:
                await self._wakeup.wait()
        found = (event for event in self._events if name in ("", event.name))
        return EventList(tuple(found), self._index)

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Receive events until cancelled."""
        async with self._gossip.subscribe(records=False) as events:
            task_status.started()
            async for event in events:
                if isinstance(event, UserEvent):
                    self._handle_event(event)
                elif isinstance(event, rumor.EventsLost):
                    log.warning("this agent has missed up to %d user events", event.count)

    def _handle_event(self, received: UserEvent) -> None:
        try:
            event = Event.from_payload(received.name, received.payload, received.clock)
            is_addressed = self._matches_filters(event)
        except ProtocolError as error:
            log.warning("a user event of %r is left out: %s", received.origin, error)
            return
        if is_addressed:
            self._events.append(event)
            self._index += 1
            self._wakeup.set()
            self._wakeup = trio.Event()

    def _matches_filters(self, event: Event) -> bool:
        if event.node and not Pattern(event.node).found_in(self._gossip.name):
            return False
        if not event.service:
            return True
        service = Pattern(event.service)
        tag = Pattern(event.tag)
        return any(
            service.found_in(local.name) and (not event.tag or any(map(tag.found_in, local.tags)))
            for local in self._services().values()
        )

"""User events: small messages to all agents, carried by gossip.

Events for the agents with some service need the feature for local registrations.
"""

from typing import Final

from catalog import Feature
from catalog_agent.features.events.requests import Event, EventList, Events, FireEvent
from catalog_agent.features.events.user_events import UserEvents

EVENTS: Final[Feature] = Feature("events", requests=[FireEvent, Events], on_agent=[UserEvents.of])

__all__ = ["EVENTS", "Event", "EventList", "Events", "FireEvent"]

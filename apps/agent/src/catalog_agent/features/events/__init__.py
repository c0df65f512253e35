"""User events: small messages to all agents, carried by gossip."""

from catalog_agent.features.events.user_events import UserEvents
from catalog_agent.features.events.values import Event, EventList

__all__ = ["Event", "EventList", "UserEvents"]

"""The standard registry, which resembles Consul."""

from __future__ import annotations

from attrs import Factory, define

from catalog.registry.base import BaseRegistry
from catalog.registry.coordinates import Coordinates
from catalog.registry.keys.part import Keys
from catalog.registry.services.part import Services
from catalog.registry.sessions.part import Sessions
from catalog.registry.transactions import Transactions


@define
class Registry(BaseRegistry):
    """The replicated class of `open_catalog`. Derive from it to add tables of your own."""

    services: Services = Factory(Services)
    sessions: Sessions = Factory(Sessions)
    keys: Keys = Factory(Keys)
    coordinates: Coordinates = Factory(Coordinates)
    transactions: Transactions = Factory(Transactions)

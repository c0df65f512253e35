"""The standard registry, which resembles Consul."""

from __future__ import annotations

from attrs import Factory, define

from catalog._registry.base import BaseRegistry
from catalog._registry.coordinates import Coordinates
from catalog._registry.kept_services import KeptServices
from catalog._registry.keys.part import Keys
from catalog._registry.services.part import Services
from catalog._registry.sessions.part import Sessions
from catalog._registry.transactions import Transactions


@define
class Registry(BaseRegistry):
    """The default replicated class for `open_catalog`. Subclass it to add your own tables."""

    services: Services = Factory(Services)
    sessions: Sessions = Factory(Sessions)
    keys: Keys = Factory(Keys)
    coordinates: Coordinates = Factory(Coordinates)
    transactions: Transactions = Factory(Transactions)
    kept_services: KeptServices = Factory(KeptServices)

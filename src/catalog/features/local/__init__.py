"""The services and checks that are registered with this agent, and its cache of lookups.

It needs the feature for services, to whose table it writes the registrations.
"""

from typing import Final

from catalog.features.local.registrar import Registrar
from catalog.features.local.requests import (
    Deregister,
    DeregisterLocalCheck,
    Drain,
    Heartbeat,
    Hold,
    LocalCheck,
    LocalChecks,
    LocalService,
    LocalServices,
    Maintain,
    Register,
    RegisterLocalCheck,
    Report,
)
from catalog.node.feature import Feature

LOCAL: Final[Feature] = Feature(
    "local",
    requests=[
        Register,
        Hold,
        Deregister,
        Drain,
        Maintain,
        RegisterLocalCheck,
        DeregisterLocalCheck,
        Heartbeat,
        Report,
        LocalService,
        LocalServices,
        LocalChecks,
    ],
    on_agent=[Registrar],
)

__all__ = [
    "LOCAL",
    "Deregister",
    "DeregisterLocalCheck",
    "Drain",
    "Heartbeat",
    "Hold",
    "LocalCheck",
    "LocalChecks",
    "LocalService",
    "LocalServices",
    "Maintain",
    "Register",
    "RegisterLocalCheck",
    "Report",
]

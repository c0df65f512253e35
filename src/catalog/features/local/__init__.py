"""The services and checks that are registered with this agent, and its cache of lookups.

It needs the feature for services, to whose table it writes the registrations.
"""

from functools import partial
from typing import Final

from catalog.config.agent import check_duration
from catalog.errors import ConfigError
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

SYNC_SECONDS: Final = 60.0
"""The default of `sync_interval`, as in Consul."""


def local(
    *,
    sync_interval: float = SYNC_SECONDS,
    enable_script_checks: bool = False,
    maintenance: str | None = None,
) -> Feature:
    """Return the feature with other settings than `LOCAL` has; pass it to `open_catalog`.

    Args:
        sync_interval: seconds between two full comparisons of the agent's registrations with the
            catalog.
        enable_script_checks: allow checks that run programs. Every client that can register a
            check can then run any program as the user of this agent.
        maintenance: start in maintenance mode, for this reason: no consumer uses the node's
            services until `Catalog.maintain(enable=False)`. `None`: start in the mode in which
            the agent stopped.

    Raises:
        ConfigError: a setting is invalid.

    """
    check_duration("sync_interval", sync_interval)
    if not isinstance(enable_script_checks, bool):
        raise ConfigError(
            f"enable_script_checks must be True or False, not {enable_script_checks!r}"
        )
    if not isinstance(maintenance, str | None):
        raise ConfigError(f"maintenance must be a text with the reason, not {maintenance!r}")
    registrar = partial(
        Registrar, interval=sync_interval, scripts=enable_script_checks, maintenance=maintenance
    )
    return Feature(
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
        on_agent=[registrar],
    )


LOCAL: Final = local()
"""The feature that `local` returns with its default settings."""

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
    "local",
]

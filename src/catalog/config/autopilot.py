"""The autopilot's configuration: when a server is healthy, and what the leader may do by itself.

The leader uses its own settings until an operator changes the configuration of the cluster. From
then on that is part of the catalog, and the settings are ignored.
"""

from __future__ import annotations

from typing import Any

from attrs import field, frozen
from attrs.validators import instance_of

from catalog.limits import check_count, check_interval, check_number

SECONDS = (check_number, check_interval)


def _float(value: Any) -> Any:
    """Return whole seconds as a float, as decoding does."""
    return float(value) if value.__class__ is int else value


@frozen(kw_only=True)
class AutopilotConfig:
    """The autopilot's configuration."""

    interval: float = field(default=2.0, converter=_float, validator=SECONDS)
    """Seconds between two checks of all servers."""
    contact_seconds_max: float = field(default=0.2, converter=_float, validator=SECONDS)
    """The longest time since a healthy server's last answer to the leader."""
    trailing_entries_max: int = field(default=250, validator=check_count)
    """The largest number of log entries that a healthy server may lack."""
    stable_seconds: float = field(default=10.0, converter=_float, validator=SECONDS)
    """Seconds for which a learner must have been healthy before it becomes a voter."""
    remove_lost: bool = field(default=True, validator=instance_of(bool))
    """True if the leader may remove lost servers."""
    voters_min: int = field(default=0, validator=check_count)
    """The number of voters that must remain when lost servers are removed. At least as many as
    bootstrapped the cluster remain in any case."""


@frozen
class AutopilotConfigInForce:
    """The configuration in use, with its indexes."""

    config: AutopilotConfig
    create_index: int = 0
    modify_index: int = 0
    """0 if the configuration is that of the leader's settings."""

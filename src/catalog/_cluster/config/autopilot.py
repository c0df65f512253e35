"""The autopilot's configuration: what the leader may do automatically, and when.

The leader uses its own settings until an operator changes the configuration of the cluster. From
then on the configuration is stored in the catalog, and local settings are ignored.
"""

from __future__ import annotations

from typing import Any

from attrs import field, frozen
from attrs.validators import instance_of

from catalog.limits import check_count, check_interval, check_number

SECONDS = (check_number, check_interval)


def _int_to_float(value: Any) -> Any:
    """Convert an `int` to a `float`, as decoding does. Leave other values to the validators."""
    return float(value) if value.__class__ is int else value


@frozen(kw_only=True)
class AutopilotConfig:
    """The autopilot's configuration."""

    interval: float = field(default=2.0, converter=_int_to_float, validator=SECONDS)
    """Seconds between server health checks."""
    stable_seconds: float = field(default=10.0, converter=_int_to_float, validator=SECONDS)
    """How long a learner must stay healthy before it is promoted to voter, in seconds."""
    remove_lost: bool = field(default=True, validator=instance_of(bool))
    """Replace lost voters with new ones, and remove lost learners."""
    voters_min: int = field(default=0, validator=check_count)
    """The expected number of voters. With fewer, a new voter does not replace a lost one, and
    `operator health` expects more servers."""


@frozen
class ActiveAutopilotConfig:
    """The configuration in use, with its indexes."""

    config: AutopilotConfig
    create_index: int = 0
    modify_index: int = 0
    """The index of the last change; 0 if the configuration comes from the leader's settings."""

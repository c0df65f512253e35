"""Cluster settings that operators can change at run time."""

from __future__ import annotations

from attrs import Factory, define

import quorum
from catalog._cluster.callers import READ, WRITE, Need, needs
from catalog._cluster.config.autopilot import ActiveAutopilotConfig, AutopilotConfig
from catalog._registry.calls import check_cas, written
from quorum.batteries import Table


@define
class Settings:
    """The registry part that stores the autopilot configuration."""

    rows: Table[str, ActiveAutopilotConfig] = Factory(Table)

    @needs(Need("operator", READ))
    def autopilot(self) -> ActiveAutopilotConfig | None:
        """Return the operator's configuration, or `None` while servers use their own settings."""
        return self.rows.get("autopilot")

    @needs(Need("operator", WRITE))
    @quorum.command
    def set_autopilot(self, config: AutopilotConfig, cas: int | None = None) -> None:
        """Replace the autopilot's configuration.

        Raises `Refused` unless `cas` is `None`, the stored modify index, or 0 if nothing is stored.
        """
        old = self.autopilot()
        check_cas(cas, old, "the autopilot's configuration")
        self.rows.put("autopilot", written(ActiveAutopilotConfig(config), old))

"""The autopilot's configuration in the replicated state, where operators can change it."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from attrs import field, frozen
from attrs.validators import instance_of

from catalog.cluster.operator import GetAutopilotConfig
from catalog.config.autopilot import ActiveAutopilotConfig, AutopilotConfig
from catalog.limits import check_index
from catalog.rpc.needs import READ, WRITE, Need
from catalog.rpc.request import answers
from catalog.store.command import Command, check_cas
from catalog.store.content import Store
from catalog.store.table import Table

if TYPE_CHECKING:
    from catalog.store.replica import StoreReplica

AUTOPILOT_TABLE: Final = Table(
    "autopilot",
    ActiveAutopilotConfig,
    key="",
    watch_needs=lambda _index, _value: [Need("operator", READ)],
)
"""It has one row once an operator has changed the configuration."""


@frozen
class AutopilotSettings:
    """The configuration in the catalog, or else that of this server's settings."""

    _replica: StoreReplica
    _default: AutopilotConfig

    def active(self) -> ActiveAutopilotConfig:
        """Return the configuration with its indexes."""
        return self._replica.store[AUTOPILOT_TABLE].get() or ActiveAutopilotConfig(self._default)

    @answers(GetAutopilotConfig)
    async def read(self, _request: GetAutopilotConfig) -> ActiveAutopilotConfig:
        """Return the configuration that the leader applies."""
        await self._replica.barrier()
        return self.active()


@frozen
class SetAutopilotConfig(Command[None]):
    """Replace the autopilot's configuration."""

    config: AutopilotConfig = field(validator=instance_of(AutopilotConfig))
    cas: int | None = field(default=None, kw_only=True, validator=check_index)
    """Compared with the modify index of the configuration."""

    def apply(self, db: Store) -> None:
        """See `Command.apply`."""
        table = db[AUTOPILOT_TABLE]
        check_cas(self.cas, table.get(), "the autopilot's configuration")
        table.put(ActiveAutopilotConfig(self.config))

    def needs(self, _db: Store) -> Iterable[Need]:
        """See `Command.needs`."""
        return (Need("operator", WRITE),)

"""The autopilot's configuration in the replicated state, where operators can change it."""

from __future__ import annotations

from attrs import frozen

from catalog.cluster.operator import GetAutopilotConfig
from catalog.config.autopilot import AutopilotConfig, AutopilotConfigInForce
from catalog.rpc.request import answers
from catalog.store.replica import Replica


@frozen
class AutopilotSettings:
    """The configuration in the catalog, or else that of this server's settings."""

    _replica: Replica
    _default: AutopilotConfig

    def in_force(self) -> AutopilotConfigInForce:
        """Return the configuration with its indexes."""
        return self._replica.registry.rules() or AutopilotConfigInForce(self._default)

    @answers(GetAutopilotConfig)
    async def read(self, _request: GetAutopilotConfig) -> AutopilotConfigInForce:
        """Return the configuration that the leader applies."""
        await self._replica.barrier()
        return self.in_force()

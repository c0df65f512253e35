"""The Raft cluster that an agent belongs to, if its gossip pool contains several.

Two registries that were bootstrapped separately and then joined share one gossip pool, but their
logs can never be merged. A server belongs to the cluster of its data. Any other agent stays with
the cluster that it found first, also while all servers of that cluster are down, and prefers it
after a restart. It moves only when all of them have left or have lost their data.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

import trio

from catalog.cluster.metadata import KnownAgent
from catalog.cluster.requests import MemberHealth
from catalog.config.agent import AgentConfig
from catalog.config.saved_files import SavedFile
from catalog.errors import StartError
from quorumkit.addresses import format_address

log = logging.getLogger("catalog")

FILE: Final = "raft-cluster"
"""The file in a client agent's `data_dir` with the digest of its cluster."""


class RaftCluster:
    """Chooses the Raft cluster of one agent, and reports servers of others."""

    def __init__(self, config: AgentConfig) -> None:
        self.digest = ""
        """See `BootstrapState.digest`; empty until the agent has found a cluster."""
        self.conflicting: tuple[str, ...] = ()
        """The names of the live servers of other clusters."""
        self._config = config
        self._file = SavedFile(None if config.server else config.data_dir, FILE, str, "delete it")
        with suppress(StartError):  # it only states a preference
            self.digest = self._file.load() or ""
        self._saved = self.digest

    def is_foreign(self, agent: KnownAgent) -> bool:
        """Return true for a server of another Raft cluster."""
        return agent.metadata.agreed and agent.metadata.digest != self.digest

    def update(self, known: Mapping[str, KnownAgent]) -> None:
        """Choose the cluster again after the members have changed."""
        name = self._config.name
        servers = [
            one
            for one in known.values()
            if one.metadata.agreed and (one.health is not MemberHealth.LEFT or one.name == name)
        ]
        if servers:
            best = max(servers, key=self._preference)
            if self.digest and self.is_foreign(best):
                log.warning("%s: its servers are gone; it uses the cluster of %s", name, best.name)
            self.digest = best.metadata.digest
        conflicting = tuple(one.name for one in servers if one.alive and self.is_foreign(one))
        if conflicting and conflicting != self.conflicting:
            log.error(
                "%s: conflict: this gossip pool contains servers of another Raft cluster (%s), "
                "which was bootstrapped separately. This agent stays with %s. Let the servers of "
                "one cluster leave; see docs/discovery.md",
                name,
                ", ".join(conflicting),
                ", ".join(one.name for one in servers if not self.is_foreign(one)),
            )
        self.conflicting = conflicting

    async def save(self) -> None:
        """Write the choice to the agent's disk if it has changed."""
        if self._file.directory is not None and self._saved != self.digest:
            self._saved = self.digest
            try:
                await trio.to_thread.run_sync(self._file.save, self.digest)
            except OSError as error:
                log.warning("%s cannot be written: %s", self._file, error)

    def _preference(self, server: KnownAgent) -> tuple[bool, ...]:
        is_seed = format_address(server.address) in self._config.join
        return server.name == self._config.name, not self.is_foreign(server), server.alive, is_seed

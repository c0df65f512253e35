"""How an agent learns whether its cluster enforces tokens.

The replicated state is the only source of truth. An agent watches it, and saves the last value in
`data_dir/enforcement.json`, for a restart during an outage. An agent without its own setting
`gossip_services` follows and saves the servers' setting in the same way.

Servers advertise in gossip that access control is on. That is only a hint, which never turns
anything off: it tells an agent without `[acl]` that it must ask the servers before it answers
anyone. A cluster without access control therefore needs no watch and never waits for a server.
Client agents repeat the hint, because gossip does not tell a newcomer of servers that have failed.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from logging import INFO, WARNING
from math import inf
from typing import Final

import trio
from attrs import evolve, frozen

import rumor
from catalog._calls.servers import Servers
from catalog._cluster.config.access import AccessConfig
from catalog._cluster.config.saved_files import SavedFile
from catalog._cluster.log import log_event
from catalog._cluster.membership import Membership
from catalog._registry.access.part import Tokens
from catalog._registry.access.values import Enforcement, configured_enforcement
from catalog.errors import AccessDisabled, QuorumError, StartError

RETRY_SECONDS: Final = 0.5
FILE: Final = "enforcement.json"
GOSSIP_FILE: Final = "gossip-services.json"


@frozen
class _SavedGossipServices:
    patterns: tuple[str, ...] = ()


class EnforcementFollower:
    """One agent's copy of `Tokens.enforcement` and `Tokens.gossip_services`."""

    def __init__(self, membership: Membership, servers: Servers) -> None:
        config = self._config = membership.config
        self._gossip = membership.gossip
        self._agents = membership.agents
        self.servers: Servers = servers.with_token("")
        self.configured: Enforcement = configured_enforcement(config.acl, config.datacenter)
        """The first value, which counts only in a cluster that has never had access control."""
        self._file = SavedFile(config.data_dir, FILE, Enforcement, "move it aside")
        self._saved_value: Enforcement | None = None
        self._gossip_file = SavedFile(
            config.data_dir, GOSSIP_FILE, _SavedGossipServices, "move it aside"
        )
        self.gossip_services: tuple[str, ...] = config.acl.gossip_services
        """This agent's setting, or else the servers'."""
        if not config.serverless:
            with suppress(StartError):  # without the file, the agent asks before it answers
                self._saved_value = self._file.load()
                if not self.gossip_services and (saved := self._gossip_file.load()):
                    self.gossip_services = saved.patterns
        self.value: Enforcement = self._saved_value or self.configured
        self.on_change: list[Callable[[], None]] = []
        self._is_confirmed = False
        """True once the servers have answered this process."""
        self._may_be_enabled = False

    @property
    def is_in_doubt(self) -> bool:
        """True if `value` is only a guess, in a cluster that may have access control."""
        if self._is_confirmed or (self._saved_value is not None and self._saved_value.enabled):
            return False
        return self.value.enabled or self._may_be_enabled or self._agents.advertise_access_control

    def suspect(self) -> None:
        """Note that the replica in this process has, or once had, access control."""
        self._may_be_enabled = True
        self._agents.wake()

    async def confirm(self) -> None:
        """Ask the servers, unless they have answered before; raise `Unavailable` if none does."""
        if not self._is_confirmed:
            found = await self._fetch_enforcement()
            await self._fetch_gossip_services(found)
            if not self._is_confirmed:  # otherwise the watch may have a newer value
                self._adopt(found)
                await self._advertise()

    async def is_enabled_now(self) -> bool:
        """Ask the leader whether access control is on; the watch may not have heard yet."""
        try:
            await self.servers.read(Tokens.resolve)
        except AccessDisabled:
            return False
        return True

    async def wait_needed(self) -> None:
        """Wait until there is any sign that the cluster has access control."""
        while not (
            self.value.enabled or self._saved_value or self._is_confirmed or self.is_in_doubt
        ):
            await self._agents.wait_change()

    async def run(self) -> None:
        """Follow the servers until cancelled."""
        await self.wait_needed()
        async with trio.open_nursery() as nursery:
            if not self._config.acl.gossip_services:
                nursery.start_soon(self._follow_gossip_services)
            while True:
                with suppress(QuorumError):
                    await self._follow()
                await trio.sleep(RETRY_SECONDS)

    def reconfigure(self, acl: AccessConfig) -> str:
        """Take note of a reloaded file. Return how it disagrees with the cluster, if it does."""
        self.configured = configured_enforcement(acl, self._config.datacenter)
        return self._warn_of_disagreement()

    async def _follow(self) -> None:
        async for value in self.servers.watch(Tokens.enforcement):
            await self._fetch_gossip_services(value)
            await self._adopt_and_save(value)

    async def _fetch_gossip_services(self, mode: Enforcement) -> None:
        """Get the list before adopting a mode, which would hide all gossip services without it."""
        if mode.enabled and not self.gossip_services:
            with suppress(QuorumError):
                patterns, _ = await self.servers.read_stale_with_age(Tokens.gossip_services)
                self._adopt_gossip_services(self.gossip_services or patterns)

    async def _follow_gossip_services(self) -> None:
        while True:
            with suppress(QuorumError):
                async for patterns in self.servers.watch(Tokens.gossip_services):
                    if patterns or self.gossip_services:  # most clusters need no file
                        self._adopt_gossip_services(patterns)
                        await self._gossip_file.try_to_save(_SavedGossipServices(patterns))
            await trio.sleep(RETRY_SECONDS)

    def _adopt_gossip_services(self, patterns: tuple[str, ...]) -> None:
        if patterns != self.gossip_services:
            self.gossip_services = patterns
            for notify in self.on_change:
                notify()

    async def _fetch_enforcement(self) -> Enforcement:
        enforcement, age = await self.servers.read_stale_with_age(Tokens.enforcement)
        # A server that has not caught up since its start may have a value from long ago.
        return enforcement if age < inf else await self.servers.read(Tokens.enforcement)

    def _adopt(self, value: Enforcement) -> None:
        if self._is_confirmed and value == self.value:
            return
        self.value = value
        self._is_confirmed = True
        log_event(INFO, "acl_mode", "access control: %(mode)s", mode=str(value))
        self._warn_of_disagreement()
        for notify in self.on_change:
            notify()

    async def _adopt_and_save(self, value: Enforcement) -> None:
        """Adopt a value, save it, and advertise it."""
        self._adopt(value)
        if value != self._saved_value and await self._file.try_to_save(value):
            self._saved_value = value
        await self._advertise()

    async def _advertise(self) -> None:
        self._agents.read()
        me = self._agents.me
        enabled = self.value.enabled
        if me.alive and me.metadata.access_control != enabled:
            # The setting `meta` of a client agent may leave no room for the hint.
            with suppress(rumor.AgentClosed, rumor.TooLarge):
                await self._gossip.set_meta(evolve(me.metadata, access_control=enabled).to_meta())

    def _warn_of_disagreement(self) -> str:
        ours = self.configured
        theirs = self.value
        if not self._is_confirmed or ours == theirs or not (ours.enabled or theirs.enabled):
            return ""
        text = (
            f"this agent follows its cluster, where access control is {theirs}, although its "
            f"configuration says {ours}. Change the cluster with `catalog acl mode` "
            f"(Tokens.set_enforcement), or correct [acl]"
        )
        log_event(WARNING, "acl_disagrees", "%(reason)s", reason=text)
        return text

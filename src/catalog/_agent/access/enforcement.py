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

from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from logging import INFO, WARNING
from random import Random
from typing import Final

import trio
from attrs import evolve, frozen

import rumor
from catalog._agent.access.known_tokens import ANONYMOUS_SECRET
from catalog._calls.servers import Servers, has_caught_up
from catalog._cluster.config.access import AccessConfig
from catalog._cluster.config.saved_files import SavedFile
from catalog._cluster.log import log_event
from catalog._cluster.membership import Membership
from catalog._registry.access.part import Tokens
from catalog._registry.access.values import Enforcement, configured_enforcement
from catalog.errors import AccessDisabled, QuorumError, StartError
from quorumkit._tasks.backoff import pauses

FILE: Final = "enforcement.json"
GOSSIP_FILE: Final = "gossip-services.json"
RETRY_SECONDS: Final = (0.25, 0.5)
"""The first and the longest pause after a failure. Both are short, because callers may wait."""


@frozen
class _SavedGossipServices:
    patterns: tuple[str, ...] = ()


class EnforcementFollower:
    """One agent's copy of `Tokens.enforcement` and `Tokens.gossip_services`."""

    def __init__(self, membership: Membership, servers: Servers, random: Random) -> None:
        config = membership.config
        self._config = config
        self._gossip = membership.gossip
        self._agents = membership.agents
        self._random = random
        self.servers: Servers = servers.with_token(ANONYMOUS_SECRET)
        self.on_change: list[Callable[[], None]] = []

        self.configured: Enforcement = configured_enforcement(config.acl, config.datacenter)
        """The mode in the settings. It applies only if the cluster has never had access control."""
        self.gossip_services: tuple[str, ...] = config.acl.gossip_services
        """This agent's setting, or else the servers'."""
        remedy = "move it aside"
        self._file = SavedFile(config.data_dir, FILE, Enforcement, remedy)
        self._gossip_file = SavedFile(config.data_dir, GOSSIP_FILE, _SavedGossipServices, remedy)
        self._saved_value: Enforcement | None = None
        if not config.serverless:
            self._load_files()

        self.value: Enforcement = self._saved_value or self.configured
        """The mode that this agent enforces."""
        self._is_confirmed = False
        """True once the servers have answered this process."""
        self._replica_has_mode = False

    def _load_files(self) -> None:
        """Load the saved mode, and the saved gossip services unless the settings name some."""
        with suppress(StartError):  # if a file is damaged, the agent asks the servers instead
            self._saved_value = self._file.load()
            if self.gossip_services:
                return
            if saved := self._gossip_file.load():
                self.gossip_services = saved.patterns

    @property
    def is_in_doubt(self) -> bool:
        """True if `value` is only a guess, in a cluster that may have access control."""
        was_saved_as_enabled = self._saved_value is not None and self._saved_value.enabled
        if self._is_confirmed or was_saved_as_enabled:
            return False
        return self.value.enabled or self._replica_has_mode or self._agents.advertise_access_control

    @property
    def _is_needed(self) -> bool:
        """True if there is any sign that the cluster has, or once had, access control."""
        has_heard_servers = self._is_confirmed or self._saved_value is not None
        return has_heard_servers or self.value.enabled or self.is_in_doubt

    def retry_pauses(self) -> Iterator[float]:
        """Return the pauses between the attempts of an access control task."""
        return pauses(*RETRY_SECONDS, self._random)

    def note_stored_mode(self) -> None:
        """Note that the replica in this process has, or once had, access control."""
        self._replica_has_mode = True
        self._agents.wake()

    async def confirm(self) -> None:
        """Fetch the mode unless it is confirmed; raise `Unavailable` if no server answers."""
        if self._is_confirmed:
            return
        value = await self._fetch_enforcement()
        await self._fetch_gossip_services(value)
        await self._adopt_if_first(value)

    async def _adopt_if_first(self, value: Enforcement) -> None:
        """Adopt a fetched value, unless the watch has meanwhile delivered one that may be newer."""
        if not self._is_confirmed:
            self._adopt(value)
            await self._advertise()

    async def is_enabled_now(self) -> bool:
        """Ask the leader whether access control is on, since the watched value may lag behind."""
        try:
            await self.servers.read(Tokens.resolve)  # only the error matters
        except AccessDisabled:
            return False
        return True

    async def wait_needed(self) -> None:
        """Wait until there is any sign that the cluster has access control."""
        while not self._is_needed:
            await self._agents.wait_change()

    async def run(self) -> None:
        """Watch the cluster's mode and its list of gossip services, until cancelled."""
        await self.wait_needed()
        async with trio.open_nursery() as nursery:
            if not self._config.acl.gossip_services:
                nursery.start_soon(self._keep_following, self._follow_gossip_services)
            await self._keep_following(self._follow_enforcement)

    def reconfigure(self, acl: AccessConfig) -> str | None:
        """Record reloaded settings. Log and return a warning if they disagree with the cluster."""
        self.configured = configured_enforcement(acl, self._config.datacenter)
        self._warn_of_disagreement()
        return self._disagreement()

    async def _keep_following(self, follow: Callable[[], Awaitable[None]]) -> None:
        """Restart a watch whenever it fails, until cancelled."""
        for pause in self.retry_pauses():
            with suppress(QuorumError):
                await follow()
            await trio.sleep(pause)

    async def _follow_enforcement(self) -> None:
        async for value in self.servers.watch(Tokens.enforcement):
            await self._fetch_gossip_services(value)
            await self._adopt_and_save(value)

    async def _fetch_gossip_services(self, mode: Enforcement) -> None:
        """Fetch the servers' list of gossip services, if `mode` needs one and this agent has none.

        Call this before adopting the mode, or all gossip services would be hidden for a moment.
        """
        needs_list = mode.enabled and not self.gossip_services
        if not needs_list:
            return
        with suppress(QuorumError):
            patterns, _age = await self.servers.read_stale_with_age(Tokens.gossip_services)
            if not self.gossip_services:  # the watch may have delivered a newer list meanwhile
                self._adopt_gossip_services(patterns)

    async def _follow_gossip_services(self) -> None:
        """Adopt and save each new list. While the list stays empty, no file is created."""
        async for patterns in self.servers.watch(Tokens.gossip_services):
            stays_empty = not patterns and not self.gossip_services
            if not stays_empty:
                self._adopt_gossip_services(patterns)
                await self._gossip_file.try_to_save(_SavedGossipServices(patterns))

    def _adopt_gossip_services(self, patterns: tuple[str, ...]) -> None:
        if patterns != self.gossip_services:
            self.gossip_services = patterns
            self._notify()

    def _notify(self) -> None:
        for callback in self.on_change:
            callback()

    async def _fetch_enforcement(self) -> Enforcement:
        """Read the cluster's mode. This needs a leader only if the server has not caught up."""
        enforcement, age = await self.servers.read_stale_with_age(Tokens.enforcement)
        if has_caught_up(age):
            return enforcement
        return await self.servers.read(Tokens.enforcement)

    def _adopt(self, value: Enforcement) -> None:
        """Enforce a mode that came from the servers. If it is new, log it and run the callbacks."""
        if self._is_confirmed and value == self.value:
            return
        self.value = value
        self._is_confirmed = True
        log_event(INFO, "acl_mode", "access control: %(mode)s", mode=str(value))
        self._warn_of_disagreement()
        self._notify()

    async def _adopt_and_save(self, value: Enforcement) -> None:
        """Adopt a value, save it, and advertise it."""
        self._adopt(value)
        if value != self._saved_value:
            is_saved = await self._file.try_to_save(value)
            if is_saved:
                self._saved_value = value
        await self._advertise()

    async def _advertise(self) -> None:
        """Publish in this agent's gossip metadata whether access control is on."""
        self._agents.read()
        me = self._agents.me
        enabled = self.value.enabled
        is_outdated = me.alive and me.metadata.access_control != enabled
        if is_outdated:
            metadata = evolve(me.metadata, access_control=enabled)
            # A client agent's own `meta` setting may leave no room for this flag.
            with suppress(rumor.AgentClosed, rumor.TooLarge):
                await self._gossip.set_meta(metadata.to_meta())

    def _warn_of_disagreement(self) -> None:
        if (reason := self._disagreement()) is not None:
            log_event(WARNING, "acl_disagrees", "%(reason)s", reason=reason)

    def _disagreement(self) -> str | None:
        """Describe how this agent's settings differ from the cluster's mode.

        Return `None` if they agree, or if the servers have not confirmed the mode yet.
        """
        if not self._is_confirmed:
            return None
        ours = self.configured
        theirs = self.value
        are_both_disabled = not ours.enabled and not theirs.enabled  # then no other setting matters
        if ours == theirs or are_both_disabled:
            return None
        return (
            f"this agent follows its cluster, where access control is {theirs}, although its "
            f"configuration says {ours}. Change the cluster with `catalog acl mode` "
            f"(Tokens.set_enforcement), or correct [acl]"
        )


def denies_by_default(mode: Enforcement) -> bool:
    """Return true for the strictest mode, in which a call is denied unless a rule allows it."""
    return mode.enabled and mode.default_policy == "deny" and not mode.report_only

"""The WAN gossip pool: the servers of all data centres.

Servers publish their `bind_wan` address in the gossip of their own data centre. So a single server
that has joined another data centre brings all others of its data centre into the WAN pool. A server
that has left its data centre is removed from the WAN pool, too.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from logging import INFO, WARNING
from math import inf
from pathlib import Path
from random import Random
from typing import Final

import trio
from attrs import frozen

import rumor
from catalog._agent.wan.view import WanMember, WanView
from catalog._cluster.agent_info import MemberHealth
from catalog._cluster.config.agent import DEFAULT_CLUSTER, AgentConfig, gossip_settings
from catalog._cluster.keyring import load_keyring
from catalog._cluster.log import log_event
from catalog._cluster.members import KnownAgents
from catalog._cluster.metadata import MEMBER_HEALTH, KnownAgent
from catalog._cluster.rpc.network import Network
from catalog._cluster.wan_names import split, wan_name
from catalog.errors import ProtocolError, Unavailable
from quorumkit._net.addresses import Address, parse_address
from quorumkit._tasks.outage import Outage
from rumor import members_in_snapshot

FLOOD_JOIN_SECONDS: Final = 60.0
"""The longest interval between two comparisons of the local servers with the WAN pool."""
JOIN_INTERVAL_SECONDS: Final = 10.0
"""The interval at which a server checks that it knows another data centre, and else joins one."""
WAN_MEMBERS: Final = "members-wan"
"""The file in `data_dir` with the members of the WAN pool, which are joined after a restart."""


@asynccontextmanager
async def open_pool(config: AgentConfig, network: Network, random: Random) -> AsyncIterator[Pool]:
    """Take part in the WAN gossip pool until the block ends."""
    snapshot = None if config.data_dir is None else config.data_dir / WAN_MEMBERS
    async with network.open_gossip(
        wan_name(config.name, config.datacenter),
        config=gossip_settings(config, wan=True),
        cluster=config.pool_wan,
        cluster_is_unique=config.cluster != DEFAULT_CLUSTER,
        keyring=load_keyring(config, wan=True),
        snapshot=snapshot,
        rejoin_after_leave=True,
        random=Random(random.getrandbits(64)),
    ) as gossip:
        forget_at = trio.current_time() + config.gossip_wan.tombstone_time
        saved_members = _saved_members(snapshot)
        yield Pool(gossip, network, config.datacenter, saved_members, forget_at)


def _saved_members(snapshot: Path | None) -> dict[str, WanMember]:
    """Return the members in a gossip snapshot by name. They count as failed until they are seen."""
    if snapshot is None:
        return {}
    saved_members = {}
    with suppress(OSError, rumor.ProtocolError, ProtocolError):  # it is only a hint
        members = members_in_snapshot(snapshot.read_bytes())
        for name, address in members.items():
            _, datacenter = split(name)
            saved_members[name] = WanMember(
                name, datacenter, address, MemberHealth.FAILED, distance=None
            )
    return saved_members


class Pool:
    """The gossip agent of a server in the pool."""

    def __init__(
        self,
        gossip: rumor.Agent,
        network: Network,
        datacenter: str,
        saved_members: Mapping[str, WanMember],
        forget_at: float,
    ) -> None:
        self.gossip = gossip
        self.network = network
        self._local_datacenter = datacenter
        self._missing_members = dict(saved_members)
        """The members of data centres that were known before the restart, and were not seen since.
        Without them, a data centre that is down would look like one that does not exist."""
        self._forget_missing_at = forget_at
        self._view = WanView(datacenter, ())
        self._viewed_at = -inf

    def view(self, *, max_age: float = 0.0) -> WanView:
        """Return a view of the pool that is at most `max_age` seconds old."""
        now = trio.current_time()
        if now - self._viewed_at >= max_age:
            self._view = self._build_view(now)
            self._viewed_at = now
        return self._view

    def _build_view(self, now: float) -> WanView:
        """Combine the members that gossip knows with the saved ones that are still missing.

        Saved members are forgotten once gossip knows their data centre, or their time is up.
        """
        members = list(self._members())
        known_datacenters = {member.datacenter for member in members}
        if now >= self._forget_missing_at:
            self._missing_members = {}
        self._missing_members = {
            name: member
            for name, member in self._missing_members.items()
            if member.datacenter not in known_datacenters
        }
        return WanView(self._local_datacenter, (*members, *self._missing_members.values()))

    async def join(self, seeds: Sequence[rumor.Seed]) -> int:
        """Join the servers at some addresses; return how many of them answered.

        Raises `Unavailable` if none answers, or if this agent has left the pool.
        """
        try:
            return await self.gossip.join(seeds)
        except (rumor.JoinFailed, rumor.AgentClosed) as error:
            raise Unavailable(str(error)) from error

    async def force_leave(self, name: str) -> None:
        """Declare that a failed server has left.

        Raises:
            ValueError: the server is unknown or alive.
            Unavailable: this agent has left the pool.

        """
        members = self.view().members  # this also updates `_missing_members`
        is_only_in_snapshot = name in members and name in self._missing_members
        if is_only_in_snapshot:
            del self._missing_members[name]
            return
        try:
            await self.gossip.force_leave(name)
        except rumor.AgentClosed as error:
            raise Unavailable(str(error)) from error

    async def run(self, agents: KnownAgents, seeds: Sequence[str]) -> None:
        """Join the servers of this data centre and those at `seeds`, until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._flood_join, agents)
            nursery.start_soon(self._retry_join, seeds)

    def _members(self) -> Iterator[WanMember]:
        for name, member in self.gossip.members.items():
            try:
                _, datacenter = split(name)
            except ProtocolError:
                continue  # not a server of the catalog
            yield WanMember(
                name,
                datacenter,
                member.address,
                MEMBER_HEALTH[member.health],
                self.gossip.distance(name),
                self.gossip.coordinate_of(name),
            )

    async def _flood_join(self, agents: KnownAgents) -> None:
        """Keep the WAN pool in step with the servers of this data centre, until cancelled.

        Changes that have failed are retried after `FLOOD_JOIN_SECONDS` without a membership change.
        """
        attempted = NO_CHANGES
        while True:
            changes = plan_pool_changes(agents.known.values(), self.view().members)
            has_new_changes = changes not in (NO_CHANGES, attempted)
            if has_new_changes:
                attempted = changes
                await self._apply(changes)
                continue
            with trio.move_on_after(FLOOD_JOIN_SECONDS) as timeout:
                await agents.wait_change()
            is_retry_due = timeout.cancelled_caught
            if is_retry_due:
                attempted = NO_CHANGES

    async def _apply(self, changes: PoolChanges) -> None:
        """Add the missing servers to the pool, and remove those that left. Only log a failure."""
        try:
            if changes.to_join:
                await self.join(changes.to_join)
            for name in changes.to_force_leave:
                await self.force_leave(name)
        except (Unavailable, ValueError) as error:
            text = "%(node)s: %(error)s"
            log_event(INFO, "wan_waits", text, node=self.gossip.name, error=str(error))

    async def _retry_join(self, seeds: Sequence[str]) -> None:
        """Join the servers at these addresses whenever no other data centre is known to be alive.

        The gossip agent keeps the addresses, resolves them again and tries those that are missing.
        """
        if not seeds:
            return
        outage = Outage()
        while True:
            if not self._knows_live_remote_server():
                await self._try_join(seeds, outage)
            elif outage.ended():
                text = "%(node)s has reached another data centre"
                log_event(WARNING, "wan_joined", text, node=self.gossip.name)
            await trio.sleep(JOIN_INTERVAL_SECONDS)

    async def _try_join(self, seeds: Sequence[str], outage: Outage) -> None:
        """Try once to join the seeds. A failure is logged, unless that was done recently."""
        try:
            await self.join(seeds)
        except Unavailable as error:
            if outage.failed(str(error), trio.current_time()):
                text = "%(node)s: %(error)s"
                log_event(WARNING, "wan_waits", text, node=self.gossip.name, error=str(error))

    def _knows_live_remote_server(self) -> bool:
        return any(
            member.alive and member.datacenter != self._local_datacenter
            for member in self.view().members.values()
        )


@frozen
class PoolChanges:
    """The changes that the WAN pool needs."""

    to_join: tuple[Address, ...] = ()
    """Addresses of this data centre's servers that are missing from the WAN pool."""
    to_force_leave: tuple[str, ...] = ()
    """Names of servers that have left this data centre, and count as failed in the WAN pool."""


NO_CHANGES: Final = PoolChanges()


def plan_pool_changes(
    neighbours: Iterable[KnownAgent], pool: Mapping[str, WanMember]
) -> PoolChanges:
    """Compare the servers of this data centre with the members of the WAN pool, by WAN name."""
    to_join = []
    to_force_leave = []
    for agent in neighbours:
        is_wan_server = agent.server and bool(agent.metadata.wan)
        if not is_wan_server:
            continue
        name = wan_name(agent.name, agent.metadata.datacenter)
        member = pool.get(name)
        is_alive_in_pool = member is not None and member.alive
        is_failed_in_pool = member is not None and member.health is MemberHealth.FAILED
        if agent.alive and not is_alive_in_pool:
            with suppress(ValueError):  # a server with an invalid address stays out of the pool
                to_join.append(parse_address(agent.metadata.wan))
        elif agent.health is MemberHealth.LEFT and is_failed_in_pool:
            to_force_leave.append(name)
    return PoolChanges(tuple(to_join), tuple(to_force_leave))

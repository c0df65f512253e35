"""The WAN gossip pool: the servers of all data centres."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from logging import INFO, WARNING
from math import inf
from pathlib import Path
from random import Random
from typing import Final

import trio

import rumor
from catalog.cluster.keyring import load_keyring
from catalog.cluster.members import KnownAgents
from catalog.cluster.metadata import MEMBER_HEALTH
from catalog.members import MemberHealth
from catalog.cluster.wan_names import split, wan_name
from catalog.config.agent import DEFAULT_CLUSTER, AgentConfig
from catalog.errors import ProtocolError, Unavailable
from catalog.log import log_event
from catalog.port.network import Network
from catalog.rpc.request import answers
from catalog.wan.bridge import Steps, bridge
from catalog.wan.requests import Datacenter, Datacenters, ForceLeaveWan, JoinWan
from catalog.wan.view import WanMember, WanView
from quorumkit.outage import Outage
from rumor.snapshot import read

BRIDGE_SECONDS: Final = 60.0
"""Interval of the comparisons between the pools; changes cause further ones."""
SEEK_SECONDS: Final = 10.0
"""Pause between two attempts to join another data centre."""
WAN_MEMBERS: Final = "members-wan"
"""The file in `data_dir` with the members of the WAN pool, which are joined after a restart."""


@asynccontextmanager
async def open_pool(config: AgentConfig, network: Network, random: Random) -> AsyncIterator[Pool]:
    """Take part in the WAN gossip pool until the block ends."""
    snapshot = None if config.data_dir is None else config.data_dir / WAN_MEMBERS
    async with network.open_gossip(
        wan_name(config.name, config.datacenter),
        config=config.gossip_wan,
        cluster=config.pool_wan,
        cluster_is_unique=config.cluster != DEFAULT_CLUSTER,
        keyring=load_keyring(config, wan=True),
        snapshot=snapshot,
        rejoin_after_leave=True,
        random=Random(random.getrandbits(64)),
    ) as gossip:
        until = trio.current_time() + config.gossip_wan.tombstone_time
        yield Pool(gossip, network, config.datacenter, _remembered(snapshot), until)


def _remembered(snapshot: Path | None) -> dict[str, WanMember]:
    """Return the members from before a restart by name, as failed ones."""
    found = {}
    with suppress(OSError, rumor.ProtocolError, ProtocolError):  # it is only a hint
        for name, address in read(snapshot.read_bytes()).members.items() if snapshot else ():
            found[name] = WanMember(name, split(name)[1], address, MemberHealth.FAILED, None)
    return found


class Pool:
    """The gossip agent of a server in the pool."""

    def __init__(
        self,
        gossip: rumor.Agent,
        network: Network,
        datacenter: str,
        remembered: Mapping[str, WanMember],
        remembered_until: float,
    ) -> None:
        self.gossip = gossip
        self._missing = dict(remembered)
        """The members of data centres that were known before the restart, and were not seen since.
        Without them, a data centre that is down would look like one that does not exist."""
        self._missing_until = remembered_until
        self.network = network
        self._home = datacenter
        self._view = WanView(datacenter, ())
        self._viewed_at = -inf

    def view(self, *, age: float = 0.0) -> WanView:
        """Return a view of the pool that is at most `age` seconds old."""
        now = trio.current_time()
        if now - self._viewed_at >= age:
            members = list(self._members())
            seen = {one.datacenter for one in members}
            self._missing = {
                name: one
                for name, one in self._missing.items()
                if one.datacenter not in seen and now < self._missing_until
            }
            self._view = WanView(self._home, (*members, *self._missing.values()))
            self._viewed_at = now
        return self._view

    @answers(Datacenters)
    async def datacenters(self, _request: Datacenters) -> tuple[Datacenter, ...]:
        """Return all data centres, the nearest first."""
        return self.view().datacenters()

    @answers(JoinWan)
    async def join(self, request: JoinWan) -> int:
        """Join the servers at some addresses; return the number of those that answered."""
        return await self._join(request.addresses)

    @answers(ForceLeaveWan)
    async def force_leave(self, request: ForceLeaveWan) -> None:
        """Declare that a failed server has left; raise `ValueError` for any other."""
        if request.name in self.view().seen and request.name in self._missing:
            del self._missing[request.name]
            return
        try:
            await self.gossip.dismiss(request.name)
        except rumor.AgentClosed as error:
            raise Unavailable(str(error)) from error

    async def run(self, agents: KnownAgents, seeds: Sequence[str]) -> None:
        """Join the servers of this data centre and those at `seeds`, until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._bridge, agents)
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

    async def _join(self, seeds: Sequence[rumor.Seed]) -> int:
        try:
            return await self.gossip.join(seeds)
        except (rumor.JoinFailed, rumor.AgentClosed) as error:
            raise Unavailable(str(error)) from error

    async def _bridge(self, agents: KnownAgents) -> None:
        done = Steps()
        while True:
            steps = bridge(agents.known.values(), self.view().seen)
            if steps in (Steps(), done):  # failed changes are repeated later
                with trio.move_on_after(BRIDGE_SECONDS) as pause:
                    await agents.wait_change()
                done = Steps() if pause.cancelled_caught else done
                continue
            done = steps
            try:
                if steps.meet:
                    await self._join(steps.meet)
                for name in steps.dismiss:
                    await self.force_leave(ForceLeaveWan(name))
            except (Unavailable, ValueError) as error:
                text = "%(node)s: %(error)s"
                log_event(INFO, "wan_waits", text, node=self.gossip.name, error=str(error))

    async def _retry_join(self, seeds: Sequence[str]) -> None:
        """Join the servers at these addresses until one of another data centre has answered.

        The gossip agent keeps the addresses, resolves them again and tries those that are missing.
        """
        outage = Outage()
        while seeds:
            others = (one for one in self.view().seen.values() if one.datacenter != self._home)
            if not any(one.alive for one in others):
                try:
                    await self._join(seeds)
                except Unavailable as error:
                    if outage.failed(str(error), trio.current_time()):
                        text = "%(node)s: %(error)s"
                        log_event(
                            WARNING, "wan_waits", text, node=self.gossip.name, error=str(error)
                        )
            elif outage.ended():
                text = "%(node)s has reached another data centre"
                log_event(WARNING, "wan_joined", text, node=self.gossip.name)
            await trio.sleep(SEEK_SECONDS)

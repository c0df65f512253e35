"""Users that send requests to their own and other data centres, and report to `wan.invariants`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from itertools import count
from typing import ClassVar

import trio
from attrs import define, field

from catalog import Catalog, QuorumError, Registry, Unavailable
from catalog._registry.sessions.part import Sessions
from catalog._registry.sessions.values import SessionRecord
from rumor._core.effects import Failed
from tests.simulation.registry.invariants import Violation
from tests.simulation.registry.site import Agent, Site
from tests.simulation.registry.wan.invariants import Fate, WanInvariants

__all__ = ["WanWorkload"]

LOCAL_SECONDS = 1.0
"""The timeout of a local request: a hundred times its usual duration."""
REMOTE_SECONDS = 3.0
"""The same for another data centre, with a round trip of up to half a second."""


@define
class WanWorkload:
    """The users of all data centres. An application adds those of its own features."""

    REGISTRY: ClassVar[type[Registry]] = Registry
    """The replicated class of all agents."""

    invariants: WanInvariants
    stopped: bool = False
    """True once users make no more changes."""
    _numbers: count[int] = field(factory=lambda: count(1))

    def install(self) -> None:
        """Start users at all agents."""
        for site in self.invariants.world.sites.values():
            site.scripts += [self.ask_locally]
            if site.joined:
                site.scripts.append(self.follow_pool)
            else:
                site.scripts += [self.ask_remotely, self.write_remotely]

    # Availability.

    async def ask_locally(self, agent: Agent) -> None:
        """Expect a prompt local answer whenever this data centre has no faults."""
        while True:
            await trio.sleep(agent.random.uniform(0.5, 4.0))
            if self.invariants.is_well(agent.site) and not self.stopped:
                ask = agent.random.choice((self._write, self._read, self._lock))
                await self._expect("Autonomy", agent.site, LOCAL_SECONDS, ask, agent)

    async def ask_remotely(self, agent: Agent) -> None:
        """Expect answers from all other data centres whenever the links work too."""
        while True:
            await trio.sleep(agent.random.uniform(0.5, 4.0))
            there = self.elsewhere(agent)
            if self.invariants.all_well(agent.site) and not self.stopped:
                ask = agent.random.choice((self._write, self._read))
                await self._expect("Reach", agent.site, REMOTE_SECONDS, ask, agent.at(there))

    async def _expect(
        self,
        promise: str,
        site: Site,
        seconds: float,
        ask: Callable[[Catalog, str, str], Awaitable[None]],
        catalog: Catalog,
    ) -> None:
        since, result = self.invariants.changed_at(site, promise), "nothing"
        with trio.move_on_after(seconds):
            try:
                await ask(catalog, f"any-{next(self._numbers)}", site.name)
            except QuorumError as error:
                result = repr(error)
            else:
                self.invariants.counts[f"answers expected: {promise}"] += 1
                return
        if self.invariants.changed_at(site, promise) == since:
            raise Violation(promise, f"{site.id} got {result} for {ask.__name__}")

    async def _write(self, catalog: Catalog, name: str, _node: str) -> None:
        await catalog.put("any", name.encode())

    async def _read(self, catalog: Catalog, _name: str, _node: str) -> None:
        await catalog.get("any")

    async def _lock(self, catalog: Catalog, name: str, node: str) -> None:
        await catalog.do(Sessions.create, SessionRecord(name, node, lock_delay=0.0))
        await catalog.acquire("any/" + name, name)
        await catalog.destroy_session(name)

    # Writes that carry a mark.

    async def write_remotely(self, agent: Agent) -> None:
        """Write once to another data centre, regardless of faults."""
        while True:
            await trio.sleep(agent.random.uniform(0.2, 2.0))
            if self.stopped:
                continue
            there = self.elsewhere(agent)
            mark = f"once/{there}/{next(self._numbers)}"
            self.invariants.fates[mark] = Fate.UNKNOWN
            try:
                await agent.at(there).put(mark, b"")
            except Unavailable:
                self.invariants.fates[mark] = Fate.NOTHING
            except QuorumError:
                pass
            else:
                self.invariants.fates[mark] = Fate.DONE

    def elsewhere(self, agent: Agent) -> str:
        """Draw another data centre."""
        others = [
            datacenter
            for datacenter in self.invariants.observers
            if datacenter != agent.site.datacenter
        ]
        return agent.random.choice(others)

    # Gossip.

    async def follow_pool(self, agent: Agent) -> None:
        """Check the failure reports of the WAN pool."""
        assert agent.node.pool is not None
        async with agent.node.pool.gossip.subscribe() as events:
            async for event in events:
                if isinstance(event, Failed):
                    self.invariants.failed(agent.site, event.member.name)

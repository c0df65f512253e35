"""Users that send requests to their own and other data centres, and report to `borders`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from itertools import count

import trio
from attrs import define, field

from catalog.api import Catalog
from catalog.errors import CatalogError, Unavailable
from catalog.features.sessions.table import CreateSession
from catalog.features.sessions.values import Session
from catalog.store.write import Write
from catalog_agent.features.queries.table import SetQuery
from catalog_agent.features.queries.values import Failover, PreparedQuery, QueryService
from rumor.core.effects import Failed
from tests.simulation.registry.invariants import Violation
from tests.simulation.registry.site import Agent, Site
from tests.simulation.registry.wan.borders import Borders, Fate
from tests.simulation.registry.workload import SERVICES

__all__ = ["WanWorkload"]

LOCAL_SECONDS = 1.0
"""The timeout of a local request: a hundred times its usual duration."""
REMOTE_SECONDS = 3.0
"""The same for another data centre, with a round trip of up to half a second."""


@define
class WanWorkload:
    """The users of all data centres."""

    borders: Borders
    stopped: bool = False
    """True once users make no more changes."""
    _numbers: count[int] = field(factory=lambda: count(1))

    def install(self) -> None:
        """Start users at all agents."""
        for site in self.borders.world.sites.values():
            site.scripts += [self.ask_locally, self.tell, self.listen]
            if site.joined:
                site.scripts.append(self.follow_pool)
            else:
                site.scripts += [self.ask_remotely, self.write_remotely, self.find_anywhere]

    # Availability.

    async def ask_locally(self, agent: Agent) -> None:
        """Expect a prompt local answer whenever this data centre has no faults."""
        while True:
            await trio.sleep(agent.random.uniform(0.5, 4.0))
            if self.borders.is_well(agent.site) and not self.stopped:
                ask = agent.random.choice((self._write, self._read, self._lock))
                await self._expect("Autonomy", agent.site, LOCAL_SECONDS, ask, agent)

    async def ask_remotely(self, agent: Agent) -> None:
        """Expect answers from all other data centres whenever the links work too."""
        while True:
            await trio.sleep(agent.random.uniform(0.5, 4.0))
            there = self.elsewhere(agent)
            if self.borders.all_well(agent.site) and not self.stopped:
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
        since, result = self.borders.changed_at(site, promise), "nothing"
        with trio.move_on_after(seconds):
            try:
                await ask(catalog, f"any-{next(self._numbers)}", site.name)
            except CatalogError as error:
                result = repr(error)
            else:
                self.borders.counts[f"answers expected: {promise}"] += 1
                return
        if self.borders.changed_at(site, promise) == since:
            raise Violation(promise, f"{site.id} got {result} for {ask.__name__}")

    async def _write(self, catalog: Catalog, name: str, _node: str) -> None:
        await catalog.put("any", name.encode())

    async def _read(self, catalog: Catalog, _name: str, _node: str) -> None:
        await catalog.get("any")

    async def _lock(self, catalog: Catalog, name: str, node: str) -> None:
        await catalog.ask(Write(CreateSession(Session(name, node, lock_delay=0.0))))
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
            self.borders.fates[mark] = Fate.UNKNOWN
            try:
                await agent.at(there).put(mark, b"")
            except Unavailable:
                self.borders.fates[mark] = Fate.NOTHING
            except CatalogError:
                pass
            else:
                self.borders.fates[mark] = Fate.DONE

    # Prepared queries.

    async def find_anywhere(self, agent: Agent) -> None:
        """Look for a service here, or else in any other data centre."""
        others = len(self.borders.observers) - 1
        service = QueryService(SERVICES[0], Failover(nearest_n=others), only_passing=True)
        is_there = False
        while True:
            await trio.sleep(agent.random.uniform(0.5, 3.0))
            since, changed = self.borders.world.now, self.borders.changed_at(agent.site, "Reach")
            try:
                if not is_there:
                    query = PreparedQuery("anywhere", service)
                    is_there = (await agent.ask(Write(SetQuery(query)))).ok
                    continue
                result = await agent.execute_query("anywhere")
            except CatalogError:
                self.borders.counts["queries unanswered"] += 1
                continue
            assert result is not None
            well = self.borders.all_well(agent.site)
            well &= self.borders.changed_at(agent.site, "Reach") == changed
            self.borders.found(agent.site, result, since, must=well)

    def elsewhere(self, agent: Agent) -> str:
        """Draw another data centre."""
        others = [one for one in self.borders.observers if one != agent.site.datacenter]
        return agent.random.choice(others)

    # Gossip.

    async def tell(self, agent: Agent) -> None:
        """Fire events, here and elsewhere."""
        while True:
            await trio.sleep(agent.random.uniform(10.0, 90.0))
            there = agent.random.choice(list(self.borders.observers))
            try:
                await agent.at(there).fire_event("note", there.encode())
            except CatalogError:
                self.borders.counts["events not told"] += 1

    async def listen(self, agent: Agent) -> None:
        """Check the received events."""
        while True:
            await trio.sleep(agent.random.uniform(5.0, 20.0))
            for event in await agent.events():
                self.borders.heard(agent.site, event.payload)

    async def follow_pool(self, agent: Agent) -> None:
        """Check the failure reports of the WAN pool."""
        assert agent.pool is not None
        async with agent.pool.gossip.subscribe() as events:
            async for event in events:
                if isinstance(event, Failed):
                    self.borders.failed(agent.site, event.member.name)

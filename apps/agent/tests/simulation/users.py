"""Users of prepared queries, events and DNS, for the library's simulator of the registry."""

from __future__ import annotations

from functools import partial

import dns.message
import trio
from dns.rcode import Rcode

from catalog import Catalog, QuorumError, Refused
from catalog_agent.dns.server import DnsServer
from catalog_agent.dns.settings import DnsSettings
from catalog_agent.features.events import UserEvents
from catalog_agent.features.queries import Queries, QueryExecution
from catalog_agent.features.queries.values import Failover, PreparedQuery, QueryResult, QueryService
from catalog_agent.registry import AgentRegistry, add_features
from tests.simulation.registry.invariants import Violation
from tests.simulation.registry.outages import Find, Users
from tests.simulation.registry.site import Agent, Site
from tests.simulation.registry.wan.workload import WanWorkload
from tests.simulation.registry.workload import SERVICES


class AgentWorkload(WanWorkload):
    """The users of all data centres also fire events, and execute queries that fail over."""

    REGISTRY = AgentRegistry

    def install(self) -> None:
        """Start users at all agents."""
        super().install()
        for site in self.invariants.world.sites.values():
            site.scripts += [add_features, self.tell, self.listen]
            if not site.joined:
                site.scripts.append(self.find_anywhere)

    async def find_anywhere(self, agent: Agent) -> None:
        """Look for a service here, or else in any other data centre."""
        others = len(self.invariants.observers) - 1
        service = QueryService(SERVICES[0], Failover(nearest_n=others), only_passing=True)
        is_there = False
        while True:
            await trio.sleep(agent.random.uniform(0.5, 3.0))
            since, changed = (
                self.invariants.world.now,
                self.invariants.changed_at(agent.site, "Reach"),
            )
            try:
                if not is_there:
                    await agent.do(Queries.set, PreparedQuery("anywhere", service))
                    is_there = True
                    continue
                result = (await agent.call(QueryExecution.execute, "anywhere")).value
            except (QuorumError, Refused):
                self.invariants.counts["queries unanswered"] += 1
                continue
            assert result is not None
            well = self.invariants.all_well(agent.site)
            well &= self.invariants.changed_at(agent.site, "Reach") == changed
            self.found(agent.site, result, since, must=well)

    async def tell(self, agent: Agent) -> None:
        """Fire events, here and elsewhere."""
        while True:
            await trio.sleep(agent.random.uniform(10.0, 90.0))
            there = agent.random.choice(list(self.invariants.observers))
            try:
                await agent.at(there).call(UserEvents.fire, "note", there.encode())
            except QuorumError:
                self.invariants.counts["events not told"] += 1

    async def listen(self, agent: Agent) -> None:
        """Check the received events."""
        while True:
            await trio.sleep(agent.random.uniform(5.0, 20.0))
            for event in (await agent.call(UserEvents.list)).events:
                self.heard(agent.site, event.payload)

    def heard(self, site: Site, payload: bytes) -> None:
        """An agent got an event; it says for which data centre it was."""
        self.invariants.counts["events heard"] += 1
        if payload.decode() != site.datacenter:
            raise Violation("Crosstalk", f"{site.id} heard an event of {payload.decode()}")

    def found(self, site: Site, result: QueryResult, since: float, *, must: bool) -> None:
        """Check the result of a failover query; with `must` all data centres were reachable."""
        there = result.datacenter
        if any(instance.node.datacenter != there for instance in result.instances):
            raise Violation("Crosstalk", f"{site.id} found in {there}: {result.instances}")
        self.invariants.counts["found here" if there == site.datacenter else "found elsewhere"] += 1
        if result.instances or not must:
            return
        name = result.query.service.service
        for datacenter, observer in self.invariants.observers.items():
            if observer.offers(name, since):
                text = f"{site.id} found no {name}, and {datacenter} has it"
                raise Violation("Failover", text)


class DnsUsers(Users):
    """During outages, the consumers also ask by DNS."""

    def ways(self, agent: Agent, root: Catalog) -> dict[str, Find]:
        """See `Users.ways`."""
        server = DnsServer(
            root, datacenter=agent.site.datacenter, settings=DnsSettings(), random=agent.random
        )
        return {**super().ways(agent, root), "DNS": partial(_dns, server)}


async def _dns(server: DnsServer, name: str) -> bool:
    query = dns.message.make_query(f"{name.title()}.service.consul", "A", id=1)
    code = dns.message.from_wire(await server.respond(query.to_wire()) or b"").rcode()
    if code is Rcode.SERVFAIL:
        raise QuorumError("SERVFAIL")
    return code is Rcode.NOERROR

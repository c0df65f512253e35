"""A data centre among several: its cluster, its providers, its writers."""

from __future__ import annotations

import trio
from attrs import define, field

import catalog
from catalog.operator import Wan
from catalog_agent.demo.cluster import Cluster
from catalog_agent.demo.load import Ledger, Writer
from catalog_agent.demo.processes import Child, Supervisor
from catalog_agent.demo.relay import Relay
from catalog_agent.demo.scene import Scene
from catalog_agent.demo.site import Site
from catalog_agent.demo.verify import count_lost

LOOK_SECONDS = 0.1


@define(eq=False)
class Datacenter:
    """A data centre with its cluster, providers and writers."""

    site: Site
    cluster: Cluster
    ledger: Ledger = field(factory=Ledger)
    writers: list[Writer] = field(factory=list)
    providers: dict[str, Child] = field(factory=dict)
    _addresses: dict[str, tuple[str, str]] = field(factory=dict)
    """The local and the public address of each provider, which it keeps when it restarts."""

    @property
    def name(self) -> str:
        """The name of the data centre."""
        return self.site.name

    @property
    def address(self) -> str:
        """The address of its client agent."""
        return self.cluster.edge.address

    @property
    def offers(self) -> frozenset[str]:
        """The names of its providers."""
        return frozenset(self.providers)

    async def offer(self, number: int) -> None:
        """Start or restart a provider."""
        name = f"words-{number}.{self.name}"
        if name not in self._addresses:  # the consumer is in the first data centre
            self._addresses[name] = await self.site.publish(callers=1)
        bind, advertise = self._addresses[name]
        self.providers[name] = self.cluster.supervisor.start(
            name,
            "catalog_agent.demo.provider",
            *("--agent", self.address, "--name", name),
            *("--bind", bind, "--advertise", advertise),
        )

    def kill_providers(self) -> None:
        """Kill them all with SIGKILL."""
        for child in self.providers.values():
            child.kill()

    async def wait_offered(self) -> None:
        """Wait until all its providers are healthy."""
        async with (
            catalog.connect(self.address, wait=True) as client,
            client.subscribe("words") as words,
        ):
            async for _ in words:
                healthy = words.view.select(healthy=True).instances
                if {instance.service.id for instance in healthy} == self.offers:
                    return

    async def wait_joined(self, count: int) -> None:
        """Wait until it knows all servers of this many data centres."""
        async with catalog.connect(self.address, wait=True) as client:
            while True:
                found = await client.call(Wan.datacenters)
                if [len(datacenter.servers) for datacenter in found] == [self.cluster.size] * count:
                    return
                await trio.sleep(LOOK_SECONDS)

    def latest(self, count: int) -> dict[str, bytes]:
        """Return the writes that were acknowledged last."""
        return dict(list(self.ledger.acknowledged.items())[-count:])

    async def work(self) -> None:
        """Wait until a write that begins now is acknowledged, and a read answered."""
        await self.ledger.wait_acknowledged(begun_after=trio.current_time())
        await count_lost(self.latest(1), self.address)


async def start_datacenters(
    supervisor: Supervisor, scene: Scene, relay: Relay, *, count: int, size: int
) -> list[Datacenter]:
    """Start the data centres. All of them join through one address of the first."""
    started: list[Datacenter] = []
    for number in range(1, count + 1):
        join = started[0].site.servers[0] if started else None
        site = Site(number, relay, join)
        cluster = Cluster(supervisor, scene, size, site)
        await cluster.start()
        started.append(Datacenter(site, cluster))
    return started

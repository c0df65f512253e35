"""An agent: it checks the services of its node, and is a client of the servers."""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress

import trio

import quorum
import rumor

from .checks import Check, tcp_check
from .servers import ServerSettings, advertised, run_server
from .state import Instance, Registry

CHECK_SECONDS = 1.0


class Subscription:
    """A cache of the healthy instances of a service, which outlasts all servers."""

    def __init__(self, servers: quorum.Client, service: str) -> None:
        self.instances: list[Instance] = []
        self.watch = servers.watch(Registry.lookup, service)
        """Its `connected` says whether the cache is current."""

    async def run(self) -> None:
        """Follow the service. The watch resumes by itself after an outage."""
        async for instances in self.watch:
            self.instances = instances


class Agent:
    """A member of one data centre; made by `open_agent`."""

    def __init__(self, gossip: rumor.Agent, datacenter: str, nursery: trio.Nursery) -> None:
        self.gossip, self._datacenter, self._nursery = gossip, datacenter, nursery
        self._checks: dict[Instance, Check] = {}
        self._clients: dict[str, quorum.Client] = {}
        self._connecting = trio.Lock()

    def register(self, instance: Instance, check: Check = tcp_check) -> None:
        """List an instance whenever its check passes."""
        self._checks[instance] = check

    def deregister(self, instance: Instance) -> None:
        """Undo `register`."""
        del self._checks[instance]

    async def subscribe(self, service: str, *, datacenter: str = "") -> Subscription:
        """Follow a service for as long as this agent runs."""
        subscription = Subscription(await self.servers(datacenter), service)
        self._nursery.start_soon(subscription.run)
        return subscription

    async def lookup(
        self, service: str, *, datacenter: str = "", stale: bool = False
    ) -> list[Instance]:
        """Return the healthy instances. A stale answer needs only one server."""
        servers = await self.servers(datacenter)
        return await (servers.look if stale else servers.read)(Registry.lookup, service)

    async def items(self, prefix: str, *, datacenter: str = "") -> dict[str, bytes]:
        """Return the keys that begin with `prefix`, with their values."""
        servers = await self.servers(datacenter)
        return await servers.read(Registry.items, prefix)

    async def put(self, key: str, value: bytes | None, *, datacenter: str = "") -> None:
        """Write a key; `None` deletes it."""
        servers = await self.servers(datacenter)
        await servers.do(Registry.put, key, value)

    async def servers(self, datacenter: str = "") -> quorum.Client:
        """Return the client for the servers of a data centre, by default of this one."""
        datacenter = datacenter or self._datacenter
        async with self._connecting:
            if datacenter not in self._clients:
                await self._nursery.start(self._connect, datacenter)
        return self._clients[datacenter]

    async def _connect(self, datacenter: str, task_status: trio.TaskStatus[None]) -> None:
        async with quorum.connect(lambda: advertised(self.gossip, datacenter).values()) as client:
            self._clients[datacenter] = client
            task_status.started()
            await trio.sleep_forever()

    async def run_checks(self) -> None:
        """Check all instances, and correct what the servers have about this node."""
        servers, node = await self.servers(), self.gossip.name
        while True:
            healthy = [one for one, check in list(self._checks.items()) if await check(one)]
            with suppress(quorum.ProposalError, quorum.ClusterRecovered):
                if healthy != await servers.read(Registry.on_node, node):
                    await servers.do(Registry.set_node, node, healthy)
            await trio.sleep(CHECK_SECONDS)


@asynccontextmanager
async def open_agent(
    name: str,
    datacenter: str,
    *,
    bind: str = "127.0.0.1:0",
    seeds: Sequence[str] = (),
    server: ServerSettings | None = None,
) -> AsyncIterator[Agent]:
    """Run an agent that gossips at `bind`, and finds the others through any of the `seeds`."""
    async with (
        rumor.open_agent(name, cluster=datacenter, bind=bind, seeds=seeds) as gossip,
        trio.open_nursery() as nursery,
    ):
        agent = Agent(gossip, datacenter, nursery)
        if server is not None:
            nursery.start_soon(run_server, gossip, datacenter, server)
        nursery.start_soon(agent.run_checks)
        yield agent
        await gossip.leave()
        nursery.cancel_scope.cancel()

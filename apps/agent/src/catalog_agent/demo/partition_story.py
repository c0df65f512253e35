"""`catalog demo --partition`: services with gossip replication work on both sides of a split."""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import AsyncExitStack, suppress
from functools import partial
from itertools import permutations

import trio
from attrs import define, field

import catalog
from catalog_agent.demo.processes import Supervisor
from catalog_agent.demo.relay import Link, Relay
from catalog_agent.demo.scene import Scene
from catalog_agent.demo.site import free_address

SIDES = {"west": ("west-1", "west-2"), "east": ("east-1", "east-2")}
STEP_SECONDS = 60.0
"""The time limit for each step."""
LOOK_SECONDS = 0.05


@define(eq=False)
class PartitionStory:
    """Four agents without servers, whose packets pass through a relay that can drop them."""

    scene: Scene
    supervisor: Supervisor
    nursery: trio.Nursery
    _link: Link = field(factory=Link)
    _agents: dict[str, catalog.Catalog] = field(factory=dict)
    _instances: dict[str, str] = field(factory=dict)
    """The agent of each registered instance, by ID."""

    async def play(self) -> None:
        """Start the agents, split the network, change both sides, and heal the network."""
        scene = self.scene
        summary = self.scene.summary
        async with AsyncExitStack() as stack:
            await self._start(stack)
            for name in self._agents:
                await self._register(name, f"old-{name}")
            await self._expect("all agents find all instances", self._agents)

            self._link.cut = True
            scene.tell("the network is split between west and east", "kill")
            for side, (name, _) in SIDES.items():
                await self._register(name, f"new-{side}")
                await self._agents[name].deregister(f"old-{name}")
                del self._instances[f"old-{name}"]
                scene.tell(f"{name} has registered new-{side} and deregistered old-{name}")
            found = await self._expect(
                "each side finds its new instance", *SIDES.values(), exactly=False
            )
            summary.found_on_both_sides = found is not None
            await self._expect(
                "each side finds only the instances that it reaches", *SIDES.values()
            )

            self._link.cut = False
            scene.tell("the partition heals")
            summary.agreed_after_s = await self._expect("both sides agree", self._agents)
            if summary.agreed_after_s is not None:
                scene.tell(f"web: {', '.join(sorted(self._instances))}")

    async def _start(self, stack: AsyncExitStack) -> None:
        relay = Relay(self.nursery, dict.fromkeys(permutations(SIDES, 2), self._link))
        cluster = f"demo-{os.getpid()}"
        addresses = dict[str, str]()
        joins = list[str]()
        for side, other in permutations(SIDES, 2):
            for name in SIDES[side]:
                bind = addresses[name] = free_address()
                public = await relay.publish(side, bind, callers=other)
                self.supervisor.start(
                    *(name, "catalog_agent", "agent", "--serverless", f"--name={name}", *joins[:1]),
                    *(f"--cluster={cluster}", f"--bind={bind}", f"--advertise={public}"),
                )
                joins.append(f"--join={public}")
        self.nursery.start_soon(self.supervisor.watch)
        for name, address in addresses.items():
            while name not in self._agents:
                await trio.sleep(LOOK_SECONDS)
                with suppress(catalog.QuorumError, OSError):
                    connection = catalog.connect(address, cluster=cluster)
                    self._agents[name] = await stack.enter_async_context(connection)
        self.scene.agent = next(iter(addresses.values()))
        self.scene.tell(f"{', '.join(addresses)} run, without any server")

    async def _register(self, agent: str, instance: str) -> None:
        await self._agents[agent].register(catalog.Service("web", instance, replication="gossip"))
        self._instances[instance] = agent

    async def _expect(
        self, text: str, *groups: Iterable[str], exactly: bool = True
    ) -> float | None:
        """Wait until the agents of each group find the group's instances; return the seconds."""
        wait = partial(self._wait_found, groups, exactly=exactly)
        return await self.scene.within(STEP_SECONDS, wait, f"expected that {text}", f"{text},")

    async def _wait_found(self, groups: Iterable[Iterable[str]], *, exactly: bool) -> None:
        for group in groups:
            wanted = {service_id for service_id, agent in self._instances.items() if agent in group}
            for name in group:
                async with self._agents[name].subscribe("web") as web:
                    async for _ in web:
                        found = {instance.service.id for instance in web.view.instances}
                        if found == wanted or (found > wanted and not exactly):
                            break

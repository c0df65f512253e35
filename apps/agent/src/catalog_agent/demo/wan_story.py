"""The scenario for several data centres: failover, a WAN partition, and recovery.

As in `story`, every wait has a time limit, and problems are recorded as failed checks.
"""

from __future__ import annotations

from contextlib import suppress
from itertools import permutations
from random import Random

import trio
from attrs import define, field

import catalog
from catalog_agent.demo.consumer_monitor import ConsumerMonitor
from catalog_agent.demo.datacenter import Datacenter, start_datacenters
from catalog_agent.demo.load import start_writers, stop_writers
from catalog_agent.demo.processes import Supervisor
from catalog_agent.demo.relay import Link, Relay
from catalog_agent.demo.scene import Scene
from catalog_agent.demo.verify import count_lost
from catalog_agent.exit_status import Failure

START_SECONDS = 120.0
"""The time limit for startup. Python starts slowly on a busy machine."""
RECOVER_SECONDS = 60.0
"""The time limit for each recovery."""
CUT_SECONDS = 4.0
DELAY_SECONDS = 0.04
"""The one-way delay between neighbouring data centres, which lie in a row."""
JITTER_SECONDS = 0.004
LOSS = 0.01
LINKS = f"{DELAY_SECONDS * 1000:.0f} ms one way to the next data centre, {LOSS:.0%} lost"
WRITERS = 3
"""Writers in each data centre."""
PROVIDERS = 2
"""Providers in each data centre."""
CALLS = 20
"""Calls that must succeed after the failover, and again after the partition."""
SAMPLE = 20
"""The number of keys from the partition that each other data centre reads back."""


def links_between(count: int) -> dict[tuple[str, str], Link]:
    """Return the links between data centres in a row: the first is nearest to the second."""
    return {
        (f"dc{source}", f"dc{target}"): Link(
            DELAY_SECONDS * abs(source - target), JITTER_SECONDS, LOSS, Random(f"{source} {target}")
        )
        for source, target in permutations(range(1, count + 1), 2)
    }


@define(eq=False)
class WanStory:
    """One run of the demo."""

    scene: Scene
    supervisor: Supervisor
    nursery: trio.Nursery
    """The nursery for background tasks."""
    count: int
    """The number of data centres."""
    size: int
    """The number of servers in each data centre."""
    seconds: float
    """The duration of the load phase without failures."""
    relay: Relay = field(init=False)
    places: list[Datacenter] = field(factory=list)
    """All data centres; the consumer is in the first."""
    monitor: ConsumerMonitor = field(init=False)

    @property
    def _remote_providers(self) -> frozenset[str]:
        """The providers outside the consumer's data centre."""
        return frozenset[str]().union(*(place.offers for place in self.places[1:]))

    async def play(self) -> None:
        """Go through all phases.

        Raises:
            Failure: the data centres or the services did not start.

        """
        await self.scene.play(
            {
                "start the data centres": self._start,
                "start the services": self._start_services,
                "load": self._run_load,
                "kill the providers here": self._kill_providers,
                "start them again": self._restart_providers,
                "cut the WAN": self._partition,
                "heal the WAN": self._heal,
                "check everything": self._check,
            }
        )

    # Startup.

    async def _start(self) -> None:
        scene = self.scene
        self.relay = Relay(self.nursery, links_between(self.count))
        scene.links = LINKS
        with trio.move_on_after(START_SECONDS):
            self.places = await start_datacenters(
                self.supervisor, scene, self.relay, count=self.count, size=self.size
            )
            self.nursery.start_soon(self.supervisor.watch)
            for place in self.places:
                for server in place.cluster.servers.values():
                    self.nursery.start_soon(place.cluster.observe, server)
                leader = await place.cluster.wait_leader()
                await place.cluster.wait_edge()
                scene.tell(f"{place.name}: {self.size} servers, {leader.name} leads", "good")
            for place in self.places:
                await place.wait_joined(self.count)
            self.places[0].cluster.announce_page(self.places[0].cluster.edge)
            scene.tell("they know each other, from one address of one server", "good")
            return
        raise Failure(f"the data centres did not come together within {START_SECONDS:.0f} s")

    async def _start_services(self) -> None:
        scene = self.scene
        here = self.places[0]
        for place in self.places:
            for number in range(1, PROVIDERS + 1):
                await place.offer(number)
        self.monitor = ConsumerMonitor(scene.consumer)
        self.monitor.start(self.supervisor, self.nursery, "--agent", here.address)
        with trio.move_on_after(START_SECONDS):
            for place in self.places:
                await place.wait_offered()
            await self.monitor.wait_list(has=here.offers)
            await self.monitor.wait_reserve(self._remote_providers)
            scene.tell(f"the consumer in {here.name} found {', '.join(here.providers)}", "good")
            return
        raise Failure(f"the services were not found within {START_SECONDS:.0f} s")

    async def _run_load(self) -> None:
        scene = self.scene
        for place in self.places:
            scene.ledgers[f"writers {place.name}"] = place.ledger
            names = [f"{place.name}-w{number}" for number in range(WRITERS)]
            place.writers = start_writers(
                self.nursery, names, place.ledger, place.cluster.addresses
            )
        scene.tell(
            f"{WRITERS} writers in each data centre, for {self.seconds:g} s without failures"
        )
        await trio.sleep(self.seconds)
        scene.tell(f"{scene.acknowledged:,} writes acknowledged")

    # Failures.

    async def _kill_providers(self) -> None:
        scene = self.scene
        monitor = self.monitor
        here, nearest, *_ = self.places
        scene.tell(f"SIGKILL to {', '.join(here.providers)}, all of {here.name}", "kill")
        here.kill_providers()

        async def answered() -> None:
            await monitor.wait_unused(here.offers)
            await monitor.wait_calls(1)

        scene.summary.wan_failover_s = await scene.within(
            RECOVER_SECONDS,
            answered,
            f"no provider in {nearest.name} had answered the consumer",
            f"{', '.join(nearest.providers)} answered",
        )
        await scene.within(
            RECOVER_SECONDS,
            lambda: monitor.wait_list(has=nearest.offers, lacks=here.offers),
            f"the providers of {here.name} did not leave the consumer's list",
        )
        await self._wait_for_more_calls("by another data centre")

    async def _wait_for_more_calls(self, when: str) -> None:
        await self.scene.within(
            RECOVER_SECONDS,
            lambda: self.monitor.wait_calls(CALLS),
            f"the consumer did not get {CALLS} calls answered {when}",
        )

    async def _restart_providers(self) -> None:
        scene = self.scene
        here = self.places[0]
        scene.tell(f"{', '.join(here.providers)} start again")
        for number in range(1, PROVIDERS + 1):
            await here.offer(number)
        scene.summary.wan_return_s = await scene.within(
            RECOVER_SECONDS,
            lambda: self.monitor.wait_list(has=here.offers, lacks=self._remote_providers),
            f"the consumer did not come back to {here.name}",
            "the consumer came back to them",
        )

    async def _partition(self) -> None:
        scene = self.scene
        self._set_partitioned(cut=True)
        scene.tell(f"the WAN is cut, for {CUT_SECONDS:g} s: each data centre is alone", "kill")
        before = {place.name: len(place.ledger.acknowledged) for place in self.places}
        await self._check_unreachable()
        worked = True
        for place in self.places:
            took = await scene.within(
                RECOVER_SECONDS, place.work, f"{place.name}, cut off, did not write and read"
            )
            count = len(place.ledger.acknowledged) - before[place.name]
            scene.tell(f"{place.name} went on: {count:,} writes acknowledged meanwhile")
            worked = worked and took is not None
        scene.summary.wan_cut_local_writes_ok = worked

    async def _check_unreachable(self) -> None:
        """Check that the next data centre stays unreachable during the partition."""
        here, there, *_ = self.places
        with trio.move_on_after(CUT_SECONDS):
            async with catalog.connect(here.address) as client:
                with suppress(catalog.Unavailable):
                    await client.at(there.name).keys()
                    self.scene.fail(f"{there.name} answered {here.name} through the cut")
                await trio.sleep_forever()

    async def _heal(self) -> None:
        scene = self.scene
        latest = {place.name: place.latest(SAMPLE) for place in self.places}
        self._set_partitioned(cut=False)
        scene.tell("the WAN is whole again")

        async def read(reader: Datacenter, place: Datacenter) -> None:
            written = latest[place.name]
            lost = await count_lost(written, reader.address, datacenter=place.name)
            scene.check(lost == 0, f"{reader.name} lacks {lost} writes of {place.name}")

        async def read_all() -> None:
            async with trio.open_nursery() as nursery:
                for reader, place in permutations(self.places, 2):
                    nursery.start_soon(read, reader, place)

        scene.summary.wan_heal_s = await scene.within(
            RECOVER_SECONDS,
            read_all,
            "the data centres could not read each other's writes",
            "each had read the others' latest writes",
        )

    def _set_partitioned(self, *, cut: bool) -> None:
        for link in self.relay.links.values():
            link.cut = cut
        self.scene.links = "cut" if cut else LINKS

    # The verdict.

    async def _check(self) -> None:
        scene = self.scene
        here = self.places[0]
        await self._wait_for_more_calls("after the cut")
        for place in self.places:
            await stop_writers(place.writers)
        self.monitor.check(scene, sees=here.offers, blameless=self._remote_providers)
        scene.summary.lost_writes = 0
        for place in self.places:
            written = place.ledger.acknowledged
            lost = await count_lost(written, place.address)
            scene.summary.lost_writes += lost
            scene.check(lost == 0, f"{lost} of {len(written)} writes are lost in {place.name}")
            async with catalog.connect(place.address, wait=True) as client:
                keys = await client.keys("demo/")
            foreign = [key for key in keys if not key.startswith(f"demo/{place.name}-")]
            scene.check(not foreign, f"{place.name} has {len(foreign)} keys of other data centres")
            if lost == 0:
                scene.tell(f"all {len(written):,} writes of {place.name} read back there", "good")

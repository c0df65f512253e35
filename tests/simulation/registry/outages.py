"""Right answers during outages, through lookups and subscriptions, with access control.

`c1` provides services of both kinds of replication, and stays up. `c2` and `c3` consume them, and
`c3` restarts now and then. The servers crash or hang, one or all of them; with two data centres,
also those of the one that has the tokens. Three promises are checked:

* `NotKnown`: a living service is never reported as having no instances, also without a permission.
* `NoServer`: an agent that has seen a gossip service finds it at all times, without a long wait.
  While only the other data centre is away, this holds for all services.
* `Dead`: an instance that has died goes out of use, although its token was deleted.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from random import Random
from typing import Final

import trio
from attrs import evolve

from catalog import AccessConfig, AgentConfig, Catalog, QuorumError, Service, Status, TtlCheck
from catalog._registry.access.part import Tokens
from catalog._registry.access.values import Policy, Token
from tests.simulation.registry import chaos
from tests.simulation.registry.invariants import Invariants, Violation
from tests.simulation.registry.loops import deterministic
from tests.simulation.registry.site import Agent, Lan, Site
from tests.simulation.registry.wan.federation import RAFT, connect, joined
from tests.simulation.registry.world import World

ROOT: Final = "root"
POLICY: Final = Policy(
    "00000000-0000-4000-8000-000000000001", "provider", 'service_prefix "" { policy = "write" }'
)
TOKEN: Final = Token("00000000-0000-4000-8000-000000000002", "provider", policies=[POLICY.id])
LIVING: Final = ("stored", "spread", "spread-once")
"""They use Raft, gossip, and Raft after gossip."""
MORTAL: Final = {"stored-mortal": "raft", "spread-mortal": "gossip"}
ANSWER_SECONDS: Final = 1.2
"""The limit for the lookup of a gossip service."""
CALM_SECONDS: Final = 20.0
OUTAGE_SECONDS: Final = 35.0

Find = Callable[[str], Awaitable[bool]]
"""Returns whether a service has an instance in use; raises `QuorumError` if that is not known."""


def run(
    seed: int, *, datacenters: int = 1, outages: int = 2, kind: type[Users] | None = None
) -> chaos.Report:
    """Run a seed, and return a report with any violation. `kind` replaces `Users`."""
    home = Lan(f"dc{datacenters}")
    lans = [home] if datacenters == 1 else [Lan("dc1", clients=()), home]
    with deterministic(seed), chaos.quiet():
        observers = {lan: Invariants(lambda: world.now) for lan in lans}
        world = World(Random(seed), config=partial(_config_of, datacenters), watchers=observers)
        connect(world, [lan.datacenter for lan in lans])
        users = (kind or Users)(world.counts)
        play = partial(_play, world, lans, users, outages)
        return chaos.report_of(seed, world, observers.values(), play)


def _config_of(datacenters: int, name: str, datacenter: str) -> AgentConfig:
    acl = AccessConfig(
        enabled=True,
        default_policy="deny",
        initial_management=ROOT,
        agent=ROOT,
        dns=ROOT,
        primary_datacenter="dc1",
        gossip_services=["spread*"],
    )
    config = evolve(chaos.config_of(name, datacenter), acl=acl, raft=RAFT)
    return joined(config, datacenters) if config.server and datacenters > 1 else config


def _play(world: World, lans: list[Lan], users: Users, outages: int) -> None:
    random, sites = world.random, world.within(lans[-1])
    sites["c1"].scripts.append(users.provide)
    for name in ("c2", "c3"):
        sites[name].scripts.append(users.consume)
    for site in world.sites.values():
        world.start(site)
    world.run(CALM_SECONDS)
    if not users.is_ready:
        raise Violation("Progress", "the services were not registered")
    for number in range(outages):
        lan = lans[number % len(lans)]
        servers = [site for site in world.within(lan).values() if site.is_server]
        _interrupt(world, servers if number < len(lans) else random.sample(servers, 1))
        users.is_dying, users.has_servers = True, lan is not lans[-1]
        world.run(random.uniform(5.0, OUTAGE_SECONDS - 5.0))
        users.dead.add("spread-mortal")
        world.kill(sites["c3"])
        world.start(sites["c3"])
        world.run(OUTAGE_SECONDS / 2)
        users.has_servers = False
        for site in servers:
            world.thaw(site)
            world.start(site)
        world.run(CALM_SECONDS / 2)
    world.run(CALM_SECONDS)
    users.dead.add("stored-mortal")
    users.must_answer = True
    world.run(2.0)


def _interrupt(world: World, servers: list[Site]) -> None:
    for site in servers:
        if world.random.random() < 0.5:
            world.kill(site)
        else:
            world.freeze(site, 10 * OUTAGE_SECONDS)


class Users:
    """The programs at the client agents, with what they expect."""

    def __init__(self, counts: Counter[str]) -> None:
        self.is_ready = self.is_dying = self.must_answer = False
        self.has_servers = False
        """True while only the servers of the other data centre are away."""
        self.dead: set[str] = set()
        self._counts = counts

    async def provide(self, agent: Agent) -> None:
        """Register the services, delete their token, and keep the mortal ones alive for a while."""
        root, provider = agent.with_token(ROOT), agent.with_token(TOKEN.secret)
        check = TtlCheck(2.0, status=Status.PASSING)
        steps: tuple[Callable[[], Awaitable[object]], ...] = (
            partial(root.do, Tokens.set_policy, POLICY),
            partial(root.do, Tokens.set_token, TOKEN),
            partial(provider.register, Service("stored")),
            partial(provider.register, Service("spread", replication="gossip")),
            partial(provider.register, Service("spread-once", replication="gossip")),
            partial(trio.sleep, 1.0),
            partial(provider.register, Service("spread-once")),
            *(
                partial(provider.register, Service(name, checks=[check], replication=kind))
                for name, kind in MORTAL.items()
            ),
            partial(root.do, Tokens.delete_token, TOKEN.accessor),
        )
        for step in steps:
            await _until_done(step)
        self.is_ready = True
        while not self.is_dying:
            for name in MORTAL:
                agent.registrar.take_result(f"service:{name}", Status.PASSING, "")
            await trio.sleep(0.5)

    async def consume(self, agent: Agent) -> None:
        """Ask for each service in each way, again and again."""
        while not self.is_ready:  # noqa: ASYNC110 - the provider is in another event loop
            await trio.sleep(0.5)
        await trio.sleep(1.0)
        root = agent.with_token(ROOT)
        async with trio.open_nursery() as nursery:
            for name in (*LIVING, *MORTAL):
                if name != "spread-once" or self.is_dying:
                    nursery.start_soon(self._follow, root, name)
                for way, find in self.ways(agent, root).items():
                    nursery.start_soon(self._poll, agent, way, find, name)
            for name in LIVING:
                nursery.start_soon(self._poll, agent, "stranger", partial(_look_up, agent), name)

    def ways(self, agent: Agent, root: Catalog) -> dict[str, Find]:
        """Return the ways to find a service, by name. An application adds its own."""
        return {"lookup": partial(_look_up, root)}

    async def _poll(self, agent: Agent, way: str, find: Find, name: str) -> None:
        while name == "spread-once" and not self.is_dying:  # noqa: ASYNC110 - as in `consume`
            await trio.sleep(0.5)  # so the agent has no earlier answer
        is_known = way != "stranger" and agent.name == "c2"
        while True:
            needs_no_server = is_known and (name == "spread" or self.has_servers)
            begun, was_dead, must_answer = trio.current_time(), name in self.dead, self.must_answer
            try:
                found = await find(name)
            except QuorumError as error:
                self._counts[f"{way}: failed"] += 1
                if needs_no_server or (must_answer and way != "stranger"):
                    raise Violation(
                        "NoServer", f"{way} of {name} at {agent.name}: {error}"
                    ) from None
            else:
                self._counts[f"{way}: answered"] += 1
                self._check_answer(way, name, found=found, was_dead=was_dead)
            if needs_no_server and trio.current_time() > begun + ANSWER_SECONDS:
                raise Violation("NoServer", f"{way} of {name} has waited for the servers")
            await trio.sleep(agent.random.uniform(0.5, 2.0))

    async def _follow(self, catalog: Catalog, name: str) -> None:
        async with catalog.subscribe(name) as subscription:
            while True:
                await trio.sleep(0.5)
                if subscription.known:
                    found = bool(subscription.lookup(healthy=name in MORTAL).instances)
                    self._check_answer(
                        "subscription", name, found=found, was_dead=name in self.dead
                    )

    def _check_answer(self, way: str, name: str, *, found: bool, was_dead: bool) -> None:
        if name in LIVING and not found:
            raise Violation("NotKnown", f"{way} reports that {name} has no instances")
        if was_dead and found:
            raise Violation("Dead", f"{way} reports that {name} is healthy")


async def _until_done(step: Callable[[], Awaitable[object]]) -> None:
    while True:
        with suppress(QuorumError):
            await step()
            return
        await trio.sleep(0.5)


async def _look_up(catalog: Catalog, name: str) -> bool:
    return bool((await catalog.lookup(name, healthy=name in MORTAL)).instances)

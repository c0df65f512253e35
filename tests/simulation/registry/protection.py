"""Operators work on two data centres that enforce tokens, and no step weakens the protection.

`dc1` manages the tokens, and `dc2` copies them. After every step, each agent is asked:

* `Open`: a caller without a token is denied, by the servers and by the agent itself.
* `Bootstrap`: nobody gets a management token.
* `LockedOut`: the application's token works, as does a new one at the agent that returned it.

The first two are also checked while the steps are under way.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from random import Random
from typing import Final
from uuid import UUID

import trio
from attrs import evolve

from catalog import AccessConfig, AgentConfig, Denied, QuorumError, Service
from catalog.operator import AccessServer, AgentStatus
from catalog.parts import Policy, Token, Tokens
from tests.simulation.registry import chaos
from tests.simulation.registry.invariants import Invariants, Violation
from tests.simulation.registry.loops import deterministic
from tests.simulation.registry.site import Agent, Lan, Site
from tests.simulation.registry.wan.federation import RAFT, connect, joined
from tests.simulation.registry.world import World

ROOT: Final = "root"
POLICY: Final = Policy(str(UUID(int=1, version=4)), "shop", 'key_prefix "" { policy = "write" }')
SHOP: Final = Token(str(UUID(int=2, version=4)), "shop", policies=[POLICY.id])
STRICT: Final = AccessConfig(
    enabled=True,
    default_policy="deny",
    initial_management=ROOT,
    agent=ROOT,
    primary_datacenter="dc1",
)
WEAKER: Final = (
    AccessConfig(),
    AccessConfig(enabled=True, agent=ROOT),
    evolve(STRICT, report_only=True),
    evolve(STRICT, primary_datacenter=""),
)
PRIMARY, SECONDARY = Lan("dc1", clients=("c1",)), Lan("dc2", clients=("c1",))
TIMEOUT_SECONDS: Final = 120.0
SETTLE_SECONDS: Final = 4.0
"""The time in which a harmful change would reach all agents."""


def run(seed: int, *, steps: int = 0) -> chaos.Report:
    """Run a seed, and return a report with any violation."""
    with deterministic(seed), chaos.quiet():
        observers = {lan: Invariants(lambda: world.now) for lan in (PRIMARY, SECONDARY)}
        world = World(Random(seed), config=_config_of, watchers=observers)
        connect(world, ["dc1", "dc2"])
        play = partial(Operator(world).play, steps)
        return chaos.report_of(seed, world, observers.values(), play)


def _config_of(name: str, datacenter: str) -> AgentConfig:
    config = evolve(chaos.config_of(name, datacenter), acl=STRICT, raft=RAFT)
    return joined(config, 2) if config.server else config


class Operator:
    """Takes the steps, and checks all agents after each."""

    def __init__(self, world: World) -> None:
        self._world, self._random = world, world.random
        self._sites = list(world.sites.values())
        self._jobs: dict[str, Callable[[Agent], Awaitable[object]]] = {}
        """What each machine has yet to do, by its ID."""
        self._tokens: list[Token] = []

    def play(self, steps: int) -> None:
        """Take each everyday step, and `steps` more. Then rebuild `dc1` twice, and close it."""
        for site in self._sites:
            site.scripts += [self._work, _try_unauthorized_access]
            self._world.start(site)
        self._do(self._client(PRIMARY), _create_shop)
        self._do(self._client(SECONDARY), partial(_wait_for_copy, SHOP))
        everyday = [self._create_token, self._restart_with_weaker_table, self._lose_servers]
        plan = [*everyday, *self._random.choices(everyday, k=steps)]
        for step in (*plan, self._refill_primary, self._accept_primary, self._promote):
            step()
            self._world.counts[step.__name__.strip("_")] += 1
            self._world.run(SETTLE_SECONDS)
            for site in self._sites:
                self._do(site, _check)

    def _restart_with_weaker_table(self) -> None:
        for site in self._random.sample(self._sites, 3):
            self._world.kill(site)
            site.config = evolve(site.config, acl=self._random.choice(WEAKER))
            self._world.start(site)
            self._world.run(self._random.uniform(0.0, 3.0))

    def _lose_servers(self) -> None:
        servers = self._servers(self._random.choice([PRIMARY, SECONDARY]))
        for site in servers:
            self._world.kill(site)
        self._world.run(self._random.uniform(1.0, 8.0))
        for site in servers:
            self._world.start(site)

    def _create_token(self) -> None:
        self._do(self._client(SECONDARY), partial(_create_and_use, self._token()))

    def _rebuild_primary(self) -> None:
        """Start it with empty disks. Until it gets the application's token, only `dc2` has that."""
        sites, observer = self._world.within(PRIMARY).values(), Invariants(lambda: self._world.now)
        for site in sites:
            self._world.kill(site)
            site.config, site.watch = evolve(site.config, acl=STRICT), observer
            site.erase_disk()
        for site in sites:
            self._world.start(site)
        self._do(self._client(SECONDARY), _expect_paused_replication)
        self._do(self._client(SECONDARY), _check)
        self._do(self._client(PRIMARY), _create_shop)

    def _refill_primary(self) -> None:
        """Replication resumes by itself when the rebuilt primary has all tokens again."""
        self._rebuild_primary()
        latest = self._token()
        for token in self._tokens:
            self._do(self._client(PRIMARY), partial(_create_and_use, token))
        self._do(self._client(SECONDARY), partial(_wait_for_copy, latest))

    def _accept_primary(self) -> None:
        """Otherwise it resumes when an operator agrees."""
        self._rebuild_primary()
        primary, secondary, token = self._client(PRIMARY), self._client(SECONDARY), self._token()
        self._do(primary, partial(_create_and_use, token))
        self._do(secondary, lambda agent: agent.with_token(ROOT).do(Tokens.accept_primary))
        self._do(secondary, partial(_wait_for_copy, token))

    def _promote(self) -> None:
        for site in self._world.within(PRIMARY).values():
            self._world.kill(site)
            self._sites.remove(site)
        self._do(self._client(SECONDARY), _promote)
        self._create_token()

    def _token(self) -> Token:
        name = str(UUID(int=self._random.getrandbits(128), version=4))
        self._tokens.append(evolve(SHOP, accessor=name, secret=name))
        return self._tokens[-1]

    def _client(self, lan: Lan) -> Site:
        return self._world.within(lan)["c1"]

    def _servers(self, lan: Lan) -> list[Site]:
        return [site for site in self._world.within(lan).values() if site.is_server]

    def _do(self, site: Site, job: Callable[[Agent], Awaitable[object]]) -> None:
        """Let a machine repeat a job until it succeeds."""
        self._jobs[site.id], deadline = job, self._world.now + TIMEOUT_SECONDS
        while self._jobs:
            if self._world.now > deadline:
                raise Violation("Progress", f"{site.id} does not finish {job}")
            self._world.run(0.1)

    async def _work(self, agent: Agent) -> None:
        while True:
            if job := self._jobs.get(agent.site.id):
                try:
                    await job(agent)
                    del self._jobs[agent.site.id]
                except Denied as error:
                    raise Violation("LockedOut", f"{job} at {agent.site.id}: {error}") from None
                except QuorumError:
                    pass
            await trio.sleep(0.1)


async def _expect_denials(agent: Agent) -> None:
    """Raise `Violation` if an unauthorized caller gets in, or the error of an outage."""
    attempts: tuple[tuple[str, Callable[[], Awaitable[object]]], ...] = (
        ("Open", partial(agent.call, AgentStatus.inspect)),
        ("Open", partial(agent.register, Service("intruder"))),
        ("Open", partial(agent.put, "intruder", b"")),
        ("Bootstrap", partial(agent.call, AccessServer.bootstrap)),
    )
    for promise, attempt in attempts:
        with suppress(Denied):
            await attempt()
            raise Violation(promise, f"{agent.site.id} allows {attempt}")


async def _try_unauthorized_access(agent: Agent) -> None:
    # These machines have no directory. One without a table needs a server to hear of the tokens.
    while not (agent.site.is_server or agent.node.agents.servers):
        await agent.node.agents.wait_change()
    while True:
        with suppress(QuorumError):
            await _expect_denials(agent)
        await trio.sleep(3.0)


async def _check(agent: Agent) -> None:
    await _expect_denials(agent)
    await agent.with_token(SHOP.secret).put("color", b"green")


async def _create_shop(agent: Agent) -> None:
    await agent.with_token(ROOT).do(Tokens.set_policy, POLICY)
    await agent.with_token(ROOT).do(Tokens.set_token, SHOP)


async def _create_and_use(token: Token, agent: Agent) -> None:
    await agent.with_token(ROOT).do(Tokens.set_token, token)
    await agent.with_token(token.secret).put("color", b"red")


async def _wait_for_copy(token: Token, agent: Agent) -> None:
    while True:
        with suppress(Denied):
            await agent.with_token(token.secret).get("color")
            return
        await trio.sleep(0.5)


async def _expect_paused_replication(agent: Agent) -> None:
    while "is paused" not in (await agent.call(AccessServer.replication)).last_error_message:
        await agent.with_token(SHOP.secret).get("color")
        await trio.sleep(1.0)


async def _promote(agent: Agent) -> None:
    """Promote this data centre, and change a token that it has only copied."""
    root = agent.with_token(ROOT)
    present = await root.read(Tokens.enforcement)
    await root.do(Tokens.set_enforcement, evolve(present, primary_datacenter=""))
    await root.do(Tokens.set_token, evolve(SHOP, secret="unknown", description="changed"))

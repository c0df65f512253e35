"""The users of the simulated agents: they register services, take locks, write, read and subscribe.

Each user is a task in the process of its agent, and ends with it. It reports its observations to
`invariants`, or adds them to the history that is checked for linearizability at the end.

Users of another data centre do the same through their own agent, with the same guarantees.
"""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Iterable, Mapping
from functools import partial
from itertools import count
from math import inf

import trio
from attrs import define, field

from catalog import Subscription
from catalog._calls.read_options import CURRENT, Consistency, ReadOptions
from catalog._calls.servers import OUTAGE_SECONDS
from catalog._client.key_subscription import KeySubscription
from catalog._registry.keys.part import Keys
from catalog._registry.keys.values import KeyValue
from catalog._registry.services.checks import TtlCheck
from catalog._registry.services.values import ChangeKind, Instance, Service, View
from catalog._registry.sessions.part import Sessions
from catalog._registry.sessions.values import SessionRecord
from catalog.errors import QuorumError, Refused, Unavailable
from tests.simulation.raft.world.linearizability import Operation
from tests.simulation.registry.invariants import Invariants, Violation
from tests.simulation.registry.site import Agent, Site
from tests.simulation.registry.world import World
from tests.simulation.settings import draw_lock_delay, draw_seconds

__all__ = ["SERVICES", "TTL_MAX", "Workload"]

SERVICES = ("web", "db")
IDS = 3
KEYS = ("list/a", "list/b", "list/c")
OPERATIONS_PER_KEY = 60
"""Appends to a list before the next list takes its place, so that histories stay short."""
WAIT = 2.0
"""The timeout of blocking queries, in seconds."""
LOCKS = ("lock/a", "lock/b")
TTL_MAX = 10.0
"""The longest TTL with which a session expires before the end of a run."""


@define
class Workload:
    """All users of a world, and the history of their operations."""

    world: World
    sites: Mapping[str, Site]
    """The machines at which they are."""
    observer: Invariants
    stopped: bool = False
    """True once users make no more changes."""
    history: list[Operation] = field(factory=list)
    subscriptions: dict[tuple[str, str], Subscription | KeySubscription] = field(factory=dict)
    """The active subscriptions, by agent and name."""
    _numbers: count[int] = field(factory=lambda: count(1))
    _order: count[int] = field(factory=count)
    """Sequence numbers of calls and returns, which may have the same virtual time."""
    _appends: int = 0

    def install(self, names: Iterable[str]) -> None:
        """Start users at these agents."""
        for site in (self.sites[name] for name in names):
            followers = (self.follower(service) for service in SERVICES)
            site.scripts += [self.write_and_read, self.follow_keys, *followers]
            if not site.is_server:
                site.scripts += [self.provide, self.lock]

    def install_guests(self, site: Site, datacenter: str) -> None:
        """Start users of this data centre at an agent of another."""
        followers = (self.follower(service) for service in SERVICES)
        for script in (self.write_and_read, self.follow_keys, self.lock, *followers):
            site.scripts.append(partial(_in_remote_datacenter, script, datacenter))

    # Services.

    async def provide(self, agent: Agent) -> None:
        """Register and deregister services, and keep those alive that want it."""
        random, node = agent.random, agent.name
        here: dict[str, Service] = {}
        while True:
            await trio.sleep(random.uniform(0.2, 3.0))
            if self.stopped or agent.leaving:
                continue
            which = f"i{random.randrange(IDS)}"
            service = here.get(which)
            try:
                if service is not None and random.random() < 0.4:
                    if service.checks:
                        await agent.heartbeat(which)
                elif service is not None and random.random() < 0.7:
                    del here[which]
                    index = await agent.deregister(which)
                    if not agent.leaving:  # it deregisters everything
                        self.observer.acknowledged(node, service, index, there=False)
                else:
                    checks = (
                        [TtlCheck(draw_seconds(random, TTL_MAX))] if random.random() < 0.5 else []
                    )
                    port = random.randrange(1, 9999)
                    service = Service(random.choice(SERVICES), which, port=port, checks=checks)
                    here[which] = service
                    index = await agent.register(service)
                    if not agent.leaving:
                        self.observer.acknowledged(node, service, index, there=True)
            except QuorumError:
                self.observer.counts["registrations that waited"] += 1

    def follower(self, name: str) -> Callable[[Agent], Awaitable[None]]:
        """Return a user that subscribes to a service and checks each update."""

        async def follow(agent: Agent) -> None:
            async with agent.subscribe(name) as subscription:
                self.subscriptions[agent.site.id, name] = subscription
                agent.nursery.start_soon(self._watch_copy, agent, subscription)
                copy: dict[object, Instance] = {}
                who, before = agent.site.id, 0
                async for update in subscription:
                    if update.index < before:
                        raise Violation("Order", f"{who} was told of {update.index} after {before}")
                    if update.index > before:
                        self.observer.told(who, name, copy.values(), before)
                    before = update.index
                    if isinstance(update, View):
                        copy = {instance.key: instance for instance in update.instances}
                        continue
                    self.observer.counts["changes told"] += 1
                    if (copy.pop(update.instance.key, None) is None) != (
                        update.kind is ChangeKind.ADDED
                    ):
                        raise Violation("Order", f"{who} was told of {update}")
                    if update.kind is not ChangeKind.REMOVED:
                        copy[update.instance.key] = update.instance

        return follow

    async def _watch_copy(self, agent: Agent, subscription: Subscription) -> None:
        """Look at a copy now and then, as those who route by it do."""
        last, paused_at, resumed_at = 0, 0.0, 0.0
        while True:
            before = self.world.now
            await trio.sleep(agent.random.uniform(0.05, 0.8))
            if self.world.now - before > 1.0:
                paused_at, resumed_at = before, self.world.now
            view = subscription.view
            if view.index < last:
                raise Violation("Order", f"{agent.site.id} went from {last} back to {view.index}")
            last = view.index
            is_catching_up = self.world.now - resumed_at < 2.0
            paused = self.world.now - paused_at if is_catching_up else 0.0
            self.observer.viewed(agent.site.id, view, subscription.age, paused=paused)

    async def follow_keys(self, agent: Agent) -> None:
        """Follow the keys under a prefix, and look at each step."""
        async with agent.subscribe_keys("list/") as subscription:
            self.subscriptions[agent.site.id, "list/"] = subscription
            async for _ in subscription:
                index = subscription.index
                self.observer.held(agent.site.id, subscription.view, "list/", index)
                self.observer.counts["keys told"] += 1

    # Keys.

    async def write_and_read(self, agent: Agent) -> None:
        """Append to lists by comparing indexes, and read them in all modes."""
        random = agent.random
        while True:
            await trio.sleep(random.uniform(0.1, 1.5))
            generation = self._appends // OPERATIONS_PER_KEY
            key = f"{random.choice(KEYS)}{generation}"
            try:
                chance = random.random()
                if chance < 0.45 and not self.stopped:
                    await self._append(agent, key)
                elif chance < 0.7:
                    await self._read(agent, key)
                elif chance < 0.9:
                    await self._read_stale(agent, key)
                else:
                    await self._wait(agent, key)
            except QuorumError:
                self.observer.counts["reads unanswered"] += 1

    async def _read(self, agent: Agent, key: str) -> KeyValue | None:
        invoked = next(self._order)
        reply = await agent.query(CURRENT, Keys.get, key)
        seen = values_of(reply.value)
        self.history.append(Operation(key, invoked, next(self._order), None, seen))
        if reply.age != 0.0:
            raise Violation("Age", f"a linearizable read says that it is {reply.age} s old")
        self.observer.counts["reads"] += 1
        return reply.value

    async def _append(self, agent: Agent, key: str) -> None:
        entry = await self._read(agent, key)
        number = next(self._numbers)
        values = (*values_of(entry), number)
        invoked = next(self._order)
        try:
            cas = 0 if entry is None else entry.modify_index
            await agent.put(key, json.dumps(values).encode(), cas=cas)
        except (Refused, Unavailable):
            return  # it never happened
        except (QuorumError, trio.Cancelled):
            # A process that is killed may have sent it.
            self.history.append(Operation(key, invoked, inf, number, None))
            self.observer.counts["writes of unknown fate"] += 1
            raise
        self.history.append(Operation(key, invoked, next(self._order), number, values))
        self._appends += 1
        self.observer.counts["writes"] += 1

    async def _read_stale(self, agent: Agent, key: str) -> None:
        most, invoked = agent.random.choice((None, 0.5, 5.0)), self.world.now
        reply = await agent.query(ReadOptions(Consistency.STALE, max_stale=most), Keys.get, key)
        if most is not None and reply.age > most:
            raise Violation("Age", f"{reply.age} s, of {most} s allowed")
        if reply.value != self.observer.keys[key].at(reply.index, None):
            raise Violation("Copy", f"{key} at {reply.index} is not {reply.value}")
        past = self.observer.keys[key]
        self.observer.aged(agent.site.id, past, reply.index, reply.age, at=invoked)
        self.observer.counts["stale reads"] += 1

    async def _wait(self, agent: Agent, key: str) -> None:
        after = agent.random.choice((0, self.observer.index))
        invoked, began = self.world.now, trio.current_time()
        with agent._servers.following(0.0, Keys.get, key) as copy:
            reply = await agent.query(ReadOptions(after=after, wait=WAIT), Keys.get, key)
        # A query returns early if its copy has had no server for some time.
        lost = not copy.connected or copy.lost_at >= began + OUTAGE_SECONDS
        self.observer.waited(invoked, after, reply.index, WAIT, lost=lost)
        if reply.value != self.observer.keys[key].at(reply.index, None):
            raise Violation("Copy", f"{key} at {reply.index} is not {reply.value}")
        self.observer.counts["waits"] += 1

    # Locks.

    async def lock(self, agent: Agent) -> None:
        """Take locks by sessions with a TTL; hold, release, lose or abandon them."""
        while True:
            await trio.sleep(agent.random.uniform(0.5, 3.0))
            if not self.stopped:
                try:
                    await self._lock(agent, agent.random.choice(LOCKS))
                except QuorumError:
                    self.observer.counts["locks failed"] += 1

    async def _lock(self, agent: Agent, key: str) -> None:
        random = agent.random
        mine = f"{agent.site.id}-{next(self._numbers)}"
        checks = ("serfHealth",) if random.random() < 0.3 else ()
        ttl, delay = draw_seconds(random, TTL_MAX), draw_lock_delay(random)
        session = SessionRecord(
            mine, agent.site.name, ttl=ttl, lock_delay=delay, node_checks=checks
        )
        try:
            await agent.do(Sessions.create, session)
        except Refused:
            return
        try:
            token = await agent.acquire(key, mine)
            for _ in range(random.randrange(8)):
                self.observer.touched(key, token.lock_index, mine)
                await trio.sleep(ttl / 4)
                asked = self.world.now
                if not await agent.renew_session(mine):
                    return
                self.observer.renewed(mine, asked)
            if random.random() < 0.5:
                await agent.release(key, mine)
        except Refused:
            self.observer.counts["locks refused"] += 1
        if random.random() < 0.5:  # else it is abandoned
            self.observer.destroying(mine)
            await agent.destroy_session(mine)


async def _in_remote_datacenter(
    script: Callable[[Agent], Awaitable[None]], datacenter: str, agent: Agent
) -> None:
    await script(agent.at(datacenter))


def values_of(entry: KeyValue | None) -> tuple[int, ...]:
    """The list that a key holds."""
    return () if entry is None else tuple(json.loads(entry.value))

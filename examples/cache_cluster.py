"""A cache cluster under asyncio, with consistent hashing and invalidation by gossip.

Each key is cached by the one live member that owns it. A writer updates the database and then
notifies all members, because they may briefly disagree about the owner. A member that may have
missed invalidations clears its cache, so it is stale only during a partition and for a few seconds
afterwards.

One gap remains, so a real cache should also use TTLs: a partitioned writer's last invalidations are
lost if it crashes and does not rejoin as a member that the others know.

The members run in one process on an in-memory network, so that the example can partition them. To
run them on separate machines, omit `open_port` and give each a `bind` address.

Prints:
    3 members cache 60 keys, each key once
    cem is cut off, and misses 660 invalidations
    after the partition no member has a stale value
"""

import asyncio
from bisect import bisect
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from hashlib import blake2b

from rumor import (
    Config,
    EventsLost,
    Failed,
    Health,
    Joined,
    Left,
    Overloaded,
    Reaped,
    Restarted,
    UserEvent,
)
from rumor.aio import Agent, Subscription, open_agent
from rumor.testing import MemoryNetwork

POINTS = 64
"""The number of ring positions per member. More positions spread the keys more evenly."""

DATABASE: dict[str, str] = {}
"""A stand-in for the database that all members share."""


def place(text: str) -> bytes:
    """Return a string's position on the ring, which is the same in all processes."""
    return blake2b(text.encode(), digest_size=8).digest()


class Cache:
    """One member of the cluster."""

    def __init__(self, agent: Agent) -> None:
        self.agent = agent
        self.members = {agent.name}
        self.values: dict[str, str] = {}
        self._ring: list[tuple[bytes, str]] = []
        self._seen: set[str] = set()
        self._invalidations = 0
        self._build_ring()

    def owner(self, key: str) -> str:
        """Return the member that owns a key: the next one on the ring."""
        return self._ring[bisect(self._ring, (place(key), "")) % len(self._ring)][1]

    async def get(self, key: str) -> str:
        """Return a value from the cache, falling back to the database."""
        if key in self.values:
            return self.values[key]
        before = self._invalidations
        value = await asyncio.to_thread(DATABASE.__getitem__, key)
        # An invalidation that arrived meanwhile may apply to the value that was just read.
        if before == self._invalidations and self.owner(key) == self.agent.name:
            self.values[key] = value
        return value

    async def set(self, key: str, value: str) -> None:
        """Update the database and invalidate the key on all members."""
        DATABASE[key] = value
        self._invalidate(key)
        while True:
            try:
                return await self.agent.broadcast("invalidate", key.encode())
            except Overloaded:
                await asyncio.sleep(0.1)

    async def follow(self, events: Subscription) -> None:
        """Keep the ring and the cached values current."""
        async for event in events:
            match event:
                case UserEvent(name="invalidate", payload=key):
                    self._invalidate(key.decode())
                case Joined(member) if member.name not in self._seen:
                    self._seen.add(member.name)
                    await self._read_members()
                case Reaped(member):
                    self._seen.discard(member.name)
                case EventsLost() | Failed() | Left() | Restarted() | Joined():
                    # A process that has exited may have written without notifying any other member.
                    self._invalidate(*self.values)
                    await self._read_members()

    def _invalidate(self, *keys: str) -> None:
        self._invalidations += 1
        for key in keys:
            self.values.pop(key, None)

    async def _read_members(self) -> None:
        members = (await self.agent.members).values()
        self.members = {
            member.name for member in members if member.health in (Health.ALIVE, Health.SUSPECT)
        }
        self._build_ring()
        self._invalidate(*(key for key in self.values if self.owner(key) != self.agent.name))

    def _build_ring(self) -> None:
        names = {self.agent.name, *self.members}
        self._ring = sorted((place(f"{name} {i}"), name) for name in names for i in range(POINTS))


@asynccontextmanager
async def open_cache(name: str, network: MemoryNetwork, *seeds: Cache) -> AsyncIterator[Cache]:
    """Run one member."""
    async with (
        open_agent(
            name,
            cluster="cache",
            join=[seed.agent.address for seed in seeds],
            config=Config.local(),
            open_port=network.open_port,
        ) as agent,
        agent.subscribe() as events,
        asyncio.TaskGroup() as tasks,
    ):
        cache = Cache(agent)
        following = tasks.create_task(cache.follow(events))
        yield cache
        following.cancel()


async def until(condition: Callable[[], bool]) -> None:
    """Wait for a condition, or raise `TimeoutError`."""
    async with asyncio.timeout(40):
        while not condition():  # noqa: ASYNC110  # only the demonstration looks at all members
            await asyncio.sleep(0.05)


async def main() -> None:
    """Fill three caches, then change all values while one member is partitioned."""
    network, keys = MemoryNetwork(), [f"user:{number}" for number in range(660)]
    DATABASE.update(dict.fromkeys(keys, "old"))
    async with (
        open_cache("ann", network) as ann,
        open_cache("bob", network, ann) as bob,
        open_cache("cem", network, ann) as cem,
    ):
        caches = {"ann": ann, "bob": bob, "cem": cem}
        await until(lambda: all(len(cache.members) == 3 for cache in caches.values()))
        for key in keys[:60]:
            await caches[ann.owner(key)].get(key)
        cached = sum(len(cache.values) for cache in caches.values())
        print(f"{len(caches)} members cache {cached} keys, each key once")

        network.cut([cem.agent.address])
        for key in keys:  # the others remember only the last 512 of these invalidations
            await ann.set(key, "new")
        print(f"cem is cut off, and misses {len(keys)} invalidations")

        network.heal()
        await until(lambda: all("old" not in cache.values.values() for cache in caches.values()))
        print("after the partition no member has a stale value")


if __name__ == "__main__":
    asyncio.run(main())

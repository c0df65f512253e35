"""`examples/cache_cluster.py` empties its cache when a writer may have died with an invalidation.

The cache follows a real agent, under trio, so that the time can be virtual.
"""

from __future__ import annotations

import pytest
import trio
from attrs import frozen

from examples.cache_cluster import Cache
from rumor import Agent, Failed
from tests.rumor.trio.recording_cluster import open_cluster


@frozen
class AsUnderAsyncio:
    """What the cache reads of an agent; under asyncio `members` is awaited."""

    agent: Agent
    name: str

    @property
    async def members(self):
        return self.agent.members


async def follow(cache: Cache, agent: Agent) -> None:
    async with agent.subscribe() as events:
        await cache.follow(events)  # type: ignore[arg-type]


@pytest.mark.parametrize(("newcomer", "kept"), [(1, False), (3, True)], ids=["writer", "stranger"])
async def test_a_rejoining_writer_invalidates_the_cache_and_a_new_member_does_not(
    autojump_clock, newcomer, kept
):
    """The writer counts as failed when it writes and crashes, so `Joined` is the only sign."""
    async with open_cluster() as cluster:
        reader, writer, _ = await cluster.boot(3)
        cache = Cache(AsUnderAsyncio(reader.agent, reader.agent.name))  # type: ignore[arg-type]
        cluster.nursery.start_soon(follow, cache, reader.agent)
        cluster.network.cut([writer.agent.address])
        await trio.sleep(60)
        assert len(reader.only(Failed)) == 1
        keys = [f"user:{number}" for number in range(20)]
        cache.values = dict.fromkeys(keys, "old")

        await writer.agent.broadcast("invalidate", b"user:0")
        await cluster.kill(writer)
        cluster.network.heal()
        await cluster.start(newcomer)
        await trio.sleep(15)

        assert cache.members == {"m0", "m2", f"m{newcomer}"}
        assert reader.account == (0, 0)
        owned = [key for key in keys if cache.owner(key) == "m0"]
        assert owned
        assert list(cache.values) == (owned if kept else [])

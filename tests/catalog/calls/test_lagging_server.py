"""Nothing waits at a server that is behind, although its process still answers."""

from __future__ import annotations

from contextlib import asynccontextmanager

import pytest
import trio

from catalog import Consistency, Indeterminate, ReadOptions, Service, Unavailable
from catalog._registry.keys.part import Keys
from catalog.testing import open_cluster
from quorum._replica.watches import Watches
from quorumkit._tasks.nursery import background_tasks

pytestmark = pytest.mark.long

FEW_SECONDS = 8.0
READERS = pytest.mark.parametrize("reader", ["c1", "s1"], ids=["client", "server"])


class Scene:
    """Three servers and a client. Raft's messages can be stopped while all others pass."""

    def __init__(self, cluster, nursery, monkeypatch):
        self.nodes, self.nursery, self.cut_off = cluster.nodes, nursery, set()
        self._cluster, self._waited_at = cluster, ""
        raft, wait = cluster._network.raft, Watches.add
        reach = raft.reach
        raft.reach = lambda source, target: (
            None if self.cut_off & {source, target} else reach(source, target)
        )

        def note(watches, key, query, *rest):
            if query.path in (("keys",), ("services",)):
                self._waited_at = watches.runner.server.name
            return wait(watches, key, query, *rest)

        monkeypatch.setattr(Watches, "add", note)

    async def let_the_server_in_use_leave(self):
        """Return another server. The one that has left keeps running."""
        await trio.sleep(1)
        await self.nodes[self._waited_at].node.leave_cluster()  # `leave` would close it
        return self.nodes["s3" if self._waited_at == "s2" else "s2"]

    async def silence_the_server_in_use(self):
        """Let it send nothing at all, as if it were frozen. Return another server."""
        other = await self.cut_off_the_server_in_use()
        self._cluster.partition(self._waited_at)
        return other

    async def cut_off_the_server_in_use(self):
        """Return another server."""
        await trio.sleep(1)
        assert self._waited_at
        self.cut_off.add(self._waited_at)
        return self.nodes["s3" if self._waited_at == "s2" else "s2"]


@asynccontextmanager
async def open_scene(monkeypatch, clients=1):
    async with (
        open_cluster(clients=clients) as cluster,
        background_tasks() as nursery,
    ):
        await cluster.nodes["s1"].put("k", b"old")
        yield Scene(cluster, nursery, monkeypatch)


@READERS
async def test_a_subscription_fails_over_to_another_server(reader, monkeypatch, autojump_clock):
    async with open_scene(monkeypatch) as scene, scene.nodes[reader].subscribe("web") as copy:
        assert () == (await anext(copy)).instances
        other = await scene.cut_off_the_server_in_use()
        with trio.fail_after(FEW_SECONDS):
            await other.register(Service("web"))
            await anext(copy)
        await trio.sleep(20)
        assert (len(copy.view.instances), copy.connected) == (1, True)


async def test_a_subscription_leaves_a_frozen_server(monkeypatch, autojump_clock):
    """A frozen server cannot redirect, and the connection would last another eight seconds."""
    async with open_scene(monkeypatch) as scene, scene.nodes["c1"].subscribe("web") as copy:
        await anext(copy)
        other = await scene.silence_the_server_in_use()
        with trio.fail_after(5):
            await other.register(Service("web"))
            await anext(copy)


@READERS
@pytest.mark.parametrize("consistency", Consistency)
async def test_a_blocking_query_fails_over_to_another_server(
    reader, consistency, monkeypatch, autojump_clock
):
    """Its caller gets the change, and no error."""
    async with open_scene(monkeypatch) as scene:

        async def write():
            await (await scene.cut_off_the_server_in_use()).put("k", b"new")

        query = scene.nodes[reader].query
        index = (await query(ReadOptions(), Keys.get, "k")).index
        scene.nursery.start_soon(write)
        with trio.fail_after(FEW_SECONDS):
            reply = await query(ReadOptions(consistency, after=index), Keys.get, "k")
        assert reply.value.value == b"new"


@READERS
async def test_a_watch_continues_when_its_server_has_left(reader, monkeypatch, autojump_clock):
    """Nothing is cut off, and the server's process still answers."""
    async with open_scene(monkeypatch) as scene:

        async def write():
            other = await scene.let_the_server_in_use_leave()
            await trio.sleep(2)
            await other.put("k", b"new")

        results = scene.nodes[reader].watch(Keys.get, "k")
        await anext(results)
        scene.nursery.start_soon(write)
        with trio.fail_after(2 * FEW_SECONDS):
            assert (await anext(results)).value.value == b"new"


async def test_a_write_that_never_left_the_process_is_not_in_doubt(autojump_clock):
    """The first one may be lost in the silent connection. The later ones find no connection."""
    async with open_cluster() as cluster:
        client = cluster.nodes["c1"]
        await client.put("ann", b"")
        cluster.partition("c1")
        with pytest.raises((Indeterminate, Unavailable)):
            await client.put("bob", b"")
        await trio.sleep(1)
        with pytest.raises(Unavailable):
            await client.put("cem", b"")


async def test_a_waiter_gets_a_lock_that_is_released_elsewhere(monkeypatch, autojump_clock):
    """Its blocking query would otherwise last a minute, in which the job runs nowhere."""
    async with open_scene(monkeypatch, clients=2) as scene:
        taken = trio.Event()

        async def wait():
            async with scene.nodes["c1"].lock("job"):
                taken.set()

        async with scene.nodes["c2"].lock("job"):
            await trio.sleep(1)
            scene.nursery.start_soon(wait)
            await scene.cut_off_the_server_in_use()
            await trio.sleep(2)
        with trio.fail_after(FEW_SECONDS):
            await taken.wait()


@READERS
async def test_readers_learn_that_no_server_is_current(reader, monkeypatch, caplog, autojump_clock):
    """Stale reads go on, the log says what is wrong, and all is well again afterwards."""
    async with open_scene(monkeypatch) as scene, scene.nodes[reader].subscribe("web") as copy:
        await anext(copy)
        query = scene.nodes[reader].query
        index = (await query(ReadOptions(), Keys.get, "k")).index
        scene.cut_off |= {"s1", "s2", "s3"}
        with trio.fail_after(FEW_SECONDS):
            reply = await query(ReadOptions(Consistency.STALE, after=index), Keys.get, "k")
        assert (reply.value.value, reply.known_leader) == (b"old", False)
        assert reply.age > 1
        for _ in range(15):
            await trio.sleep(1)
            assert not copy.connected
        assert caplog.text.count("may miss changes") == 3

        scene.cut_off.clear()
        with trio.fail_after(FEW_SECONDS):
            await scene.nodes["s2"].register(Service("web"))
            await anext(copy)
        assert copy.connected
        await trio.sleep(2)  # a server looks at its lag from time to time, and logs only then
        assert "is current again" in caplog.text

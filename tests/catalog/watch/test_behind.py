"""Nothing waits at a server that is behind, although its process still answers."""

from __future__ import annotations

from contextlib import asynccontextmanager

import pytest
import trio
from attrs import frozen

from catalog import Client, Command, Consistency, Feature, Indeterminate, Table, Unavailable
from catalog.features.kv.commands import PutKey
from catalog.features.kv.queries import Get
from catalog.standard import STANDARD
from catalog.store.replica import StoreReplica
from catalog.testing import open_cluster
from catalog.watch.requests import WatchMany
from quorumkit.nursery import background_tasks

pytestmark = pytest.mark.long

FEW_SECONDS = 8.0
READERS = pytest.mark.parametrize("reader", ["c1", "s1"], ids=["client", "server"])


@frozen
class Worker:
    name: str


WORKERS = Table("workers", Worker, "name")


@frozen
class Hire(Command[None]):
    name: str

    def apply(self, db):
        db[WORKERS].put(Worker(self.name))


class Scene:
    """Three servers and a client. Raft's messages can be stopped while all others pass."""

    def __init__(self, cluster, nursery, monkeypatch):
        self.nodes, self.nursery, self.cut_off = cluster.nodes, nursery, set()
        self._cluster, self._waited_at = cluster, ""
        raft, waiting = cluster._network.raft, StoreReplica.waiting
        reach = raft.reach
        raft.reach = lambda one, other: None if self.cut_off & {one, other} else reach(one, other)

        def note(replica, request):
            if isinstance(request, Get | WatchMany) and request.wait_seconds:
                self._waited_at = replica.server.id
            return waiting(replica, request)

        monkeypatch.setattr(StoreReplica, "waiting", note)

    async def let_the_server_in_use_leave(self):
        """Return another server. The one that has left keeps running."""
        await trio.sleep(1)
        await self.nodes[self._waited_at]._leave_cluster()  # the model would close it after `leave`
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
        open_cluster(*STANDARD, Feature("pool", [WORKERS], [Hire]), clients=clients) as cluster,
        background_tasks() as nursery,
    ):
        await cluster.nodes["s1"].do(PutKey("k", b"old"))
        yield Scene(cluster, nursery, monkeypatch)


@READERS
async def test_a_subscription_goes_on_at_another_server(reader, monkeypatch, autojump_clock):
    """That also holds for the subscriptions of the server's own program."""
    async with open_scene(monkeypatch) as scene, scene.nodes[reader].subscribe(WORKERS) as copy:
        assert () == await anext(copy)
        other = await scene.cut_off_the_server_in_use()
        with trio.fail_after(FEW_SECONDS):
            await other.do(Hire("ann"))
            await anext(copy)
        await trio.sleep(20)
        assert (copy.view, copy.connected) == ((Worker("ann"),), True)


async def test_a_subscription_leaves_a_frozen_server(monkeypatch, autojump_clock):
    """That server cannot send it away, and the connection would end only after eight seconds."""
    async with open_scene(monkeypatch) as scene, scene.nodes["c1"].subscribe(WORKERS) as copy:
        await anext(copy)
        other = await scene.silence_the_server_in_use()
        with trio.fail_after(5):
            await other.do(Hire("ann"))
            await anext(copy)


@READERS
@pytest.mark.parametrize("consistency", Consistency)
async def test_a_blocking_query_goes_on_at_another_server(
    reader, consistency, monkeypatch, autojump_clock
):
    """Its caller gets the change, and no error. `watch` is made of such queries."""
    async with open_scene(monkeypatch) as scene:

        async def write():
            await (await scene.cut_off_the_server_in_use()).do(PutKey("k", b"new"))

        ask = scene.nodes[reader].ask
        index = (await ask(Get("k"))).index
        scene.nursery.start_soon(write)
        with trio.fail_after(FEW_SECONDS):
            reply = await ask(Get("k", after=index, consistency=consistency))
        assert reply.value.value == b"new"


@READERS
async def test_a_watch_goes_on_when_its_server_has_left(reader, monkeypatch, autojump_clock):
    """Nothing is cut off, and the server's process still answers."""
    async with open_scene(monkeypatch) as scene:

        async def write():
            other = await scene.let_the_server_in_use_leave()
            await trio.sleep(2)
            await other.do(PutKey("k", b"new"))

        results = scene.nodes[reader].watch(Get("k"))
        await anext(results)
        scene.nursery.start_soon(write)
        with trio.fail_after(2 * FEW_SECONDS):
            assert (await anext(results)).value == b"new"


async def test_a_write_that_never_left_the_process_is_not_in_doubt(autojump_clock):
    """The first one may be lost in the silent connection. The later ones find no connection."""
    async with open_cluster(Feature("pool", [WORKERS], [Hire])) as cluster:
        client = cluster.nodes["c1"]
        await client.do(Hire("ann"))
        cluster.partition("c1")
        with pytest.raises((Indeterminate, Unavailable)):
            await client.do(Hire("bob"))
        await trio.sleep(1)
        with pytest.raises(Unavailable):
            await client.do(Hire("cem"))


async def test_a_waiter_gets_a_lock_that_is_released_elsewhere(monkeypatch, autojump_clock):
    """Its blocking query would otherwise last a minute, in which the job runs nowhere."""
    async with open_scene(monkeypatch, clients=2) as scene:
        taken = trio.Event()

        async def wait():
            async with Client(scene.nodes["c1"]).lock("job"):
                taken.set()

        async with Client(scene.nodes["c2"]).lock("job"):
            await trio.sleep(1)
            scene.nursery.start_soon(wait)
            await scene.cut_off_the_server_in_use()
            await trio.sleep(2)
        with trio.fail_after(FEW_SECONDS):
            await taken.wait()


@READERS
async def test_readers_learn_that_no_server_is_current(reader, monkeypatch, caplog, autojump_clock):
    """Stale reads go on, the log says what is wrong, and all is well again afterwards."""
    async with open_scene(monkeypatch) as scene, scene.nodes[reader].subscribe(WORKERS) as copy:
        await anext(copy)
        ask = scene.nodes[reader].ask
        index = (await ask(Get("k"))).index
        scene.cut_off |= {"s1", "s2", "s3"}
        with trio.fail_after(FEW_SECONDS):
            reply = await ask(Get("k", after=index, consistency=Consistency.STALE))
        assert (reply.value.value, reply.known_leader) == (b"old", False)
        assert reply.age > 1
        for _ in range(15):
            await trio.sleep(1)
            assert not copy.connected
        assert caplog.text.count("requests keep failing") in (1, 2, 3, 4)

        scene.cut_off.clear()
        with trio.fail_after(FEW_SECONDS):
            await scene.nodes["s2"].do(Hire("ann"))
            await anext(copy)
        assert copy.connected
        assert "is current again" in caplog.text

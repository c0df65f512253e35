"""`keep_alive` keeps a key for as long as its block runs."""

import asyncio
import re
from pathlib import Path
from typing import Any

import pytest
import trio
from attrs import frozen

from quorum import aio, blocking
from quorum.batteries import Leases, keep_alive
from quorum.lowlevel import open_replica
from quorum.testing import open_cluster
from tests.quorum.batteries.test_fair_locks import alone


async def keep(leases, value, *, task_status=trio.TASK_STATUS_IGNORED):
    with trio.CancelScope() as scope:
        async with keep_alive(leases, "key", value, ttl=3):
            task_status.started(scope)
            await trio.sleep_forever()


async def history(leases):
    _, changes = await leases.read(Leases.changes, "", 0)
    return [f"{change.kind} {change.value}" for change in changes]


async def test_a_keep_alive_key_exists_until_its_block_exits(autojump_clock):
    """The key still exists during the cleanup of a cancelled block."""
    async with open_replica("ann", Leases[str](), **alone()) as leases:
        with trio.move_on_after(10):
            async with keep_alive(leases, "key", "a", ttl=3):
                with trio.CancelScope(shield=True):
                    await trio.sleep(20)
        assert ["put a", "deleted a"] == await history(leases)


async def test_keep_alive_survives_outages_at_its_start_and_later(autojump_clock, caplog):
    """Both are longer than the timeout of a call. The expired key is written again."""
    async with open_cluster(Leases[str]) as cluster, trio.open_nursery() as nursery:
        await cluster.leader()
        nursery.start_soon(keep, cluster.replicas["n1"], "a")
        for _ in range(2):
            cluster.network.isolate("n1")
            await trio.sleep(20)
            cluster.network.heal()
            await trio.sleep(5)
        assert ["put a", "expired a", "put a"] == await history(cluster.replicas["n2"])
        assert "has been written again" in caplog.text
        nursery.cancel_scope.cancel()


async def test_keep_alive_leaves_the_key_of_its_successor_alone(autojump_clock):
    """In a rolling restart, the old process exits after the new one has started."""
    async with (
        open_replica("ann", Leases[str](), **alone()) as leases,
        trio.open_nursery() as nursery,
    ):
        for scope in [await nursery.start(keep, leases, value) for value in ("old", "new")]:
            await trio.sleep(5)
            assert ["put old", "put new"] == await history(leases)
            scope.cancel()


async def test_a_block_in_another_task_changes_the_value_without_a_gap(autojump_clock):
    """This is the advice of the docstring."""
    async with (
        open_replica("ann", Leases[str](), **alone()) as leases,
        trio.open_nursery() as nursery,
    ):
        async with keep_alive(leases, "key", "idle", ttl=3):
            new = await nursery.start(keep, leases, "busy")
        await trio.sleep(10)
        assert ["put idle", "put busy"] == await history(leases)
        new.cancel()


async def test_the_work_queue_of_the_guide_survives_a_restart_of_everything(autojump_clock):
    """The worker dies with the servers, so nobody sees it fail."""
    page = (Path(__file__).parents[3] / "docs/raft/batteries.md").read_text()
    (code,) = re.findall(r"(?s)<!-- example: work -->\n```python\n(.*?)\nwith serve", page)
    names: dict[str, Any] = {"__name__": __name__}
    exec(code, names)
    work, parts = names["Work"], alone()
    async with open_replica("ann", work(), **parts) as app:
        await app.do(work.add, "sweep")
        await app.part(lambda app: app.workers).do(Leases.put, "dead", "", 15.0)
        assert "sweep" == await app.do(work.claim, "dead")
    async with (
        open_replica("ann", work(), **parts) as app,
        keep_alive(app.part(lambda app: app.workers), "new", ""),
    ):
        assert await app.do(work.claim, "new") is None
        await trio.sleep(16)
        assert "sweep" == await app.do(work.claim, "new")


@frozen
class Worker:
    """A value that needs conversion."""

    port: int


@pytest.mark.long
def test_keys_are_kept_alive_from_threads_and_asyncio_on_replicas_and_clients(tmp_path):
    """Each block replaces a key that a former process has left."""

    async def from_asyncio():
        async with (
            aio.connect(address, Leases[Worker]) as client,
            keep_alive(client, "c", Worker(3)),
        ):
            return await client.read(Leases.items)

    with blocking.serve(Leases[Worker](), data_dir=tmp_path, bind="127.0.0.1:0") as leases:
        address = leases.inner.server._loop.links.address  # type: ignore[attr-defined]
        for key in "abc":
            leases.do(Leases.put, key, Worker(0))
        with (
            blocking.connect(address, Leases[Worker]) as client,
            keep_alive(leases, "a", Worker(1)),
            keep_alive(client, "b", Worker(2)),
        ):
            assert [4, 5, 6] == [lease.version for lease in asyncio.run(from_asyncio()).values()]
        assert {} == leases.read(Leases.items)

"""A partitioned holder stops before the next one begins, whatever its TTL and lock delay."""

from __future__ import annotations

from contextlib import suppress

import pytest
import trio
from attrs import evolve

import rumor
from catalog import LockHeld, SessionLost
from catalog.testing import open_cluster


def open_site():
    return open_cluster(
        servers=1, configure=lambda config: evolve(config, gossip=rumor.Config.lan())
    )


async def hold(lock, task_status):
    with suppress(SessionLost):
        async with lock as held:
            task_status.started(held)
            await trio.sleep_forever()


@pytest.mark.parametrize(
    ("settings", "takeover_seconds"),
    [({}, 15 + 12), ({"ttl": 30}, 2 * 30 + 15 + 3), ({"lock_delay": 0}, 2 * 15 + 3)],
)
async def test_a_lock_is_taken_over_after_its_holder_has_stopped(
    autojump_clock, settings, takeover_seconds
):
    """With the defaults, the lock delay begins as soon as gossip reports the failure."""
    async with open_site() as cluster, trio.open_nursery() as nursery:
        first = await nursery.start(hold, cluster.nodes["c1"].lock("job", **settings))
        cluster.partition("c1")
        with trio.fail_after(takeover_seconds):
            async with cluster.nodes["s1"].lock("job"):
                assert first.lost


async def test_a_long_ttl_outlasts_a_node_that_gossip_has_forgotten(autojump_clock, monkeypatch):
    """The server restarts during the partition. It deregisters the node after the session's end."""
    monkeypatch.setattr("catalog._agent.raft_server.GRACE_SECONDS", 2)
    monkeypatch.setattr("catalog._agent.reconciler.RECONCILE_SECONDS", 2)
    async with open_site() as cluster, trio.open_nursery() as nursery:
        await nursery.start(hold, cluster.nodes["c1"].lock("job", ttl=20, lock_delay=0))
        cluster.partition("c1")
        await cluster.crash("s1")
        server = await cluster.start("s1")
        await trio.sleep(15)
        with pytest.raises(LockHeld):
            async with server.lock("job", wait=False):
                pass

        await trio.sleep(35)
        assert ["s1"] == [view.node.name for view in await server.nodes()]


async def test_a_session_without_a_block_ends_with_its_node_whatever_its_ttl(autojump_clock):
    """This is what Consul's clients expect."""
    async with open_site() as cluster:
        await trio.sleep(2)
        await cluster.nodes["c1"].create_session("c1", ttl=600)
        cluster.partition("c1")
        await trio.sleep(15)
        assert () == await cluster.nodes["s1"].sessions()

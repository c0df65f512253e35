"""Expiry of sessions, on one server in virtual time."""

from __future__ import annotations

import pytest
import trio

from catalog.testing import open_cluster


async def test_sessions_that_come_one_right_after_the_other_all_expire(autojump_clock):
    """This includes a session that is created while the leader sets its timer."""
    async with open_cluster(servers=1, clients=0) as cluster:
        node = await cluster.leader()
        await trio.sleep(1)
        for _ in range(2):
            await node.create_session(node.name, ttl=10.0, checks=())
            await trio.sleep(0.05)
        assert 2 == len(await node.sessions())

        await trio.sleep(21)

        assert () == await node.sessions()


@pytest.mark.parametrize("servers", [1, 3], ids=["outage", "election"])
async def test_a_session_outlasts_the_time_without_a_leader(autojump_clock, servers):
    """Its owner can renew it and still has its lock, although it could not for three TTLs."""
    async with open_cluster(servers=servers) as cluster:
        node = cluster.nodes["c1"]
        await trio.sleep(2)
        session = await node.create_session("c1", ttl=3.0, checks=())
        await node.acquire("k", session)
        gone = [(await cluster.leader()).name]
        gone += [name for name in cluster.nodes if name not in (*gone, "c1")][:1]
        for name in gone:
            await cluster.crash(name)
        await trio.sleep(9)
        await cluster.start(gone[0])

        assert await node.renew_session(session)
        assert (await node.get("k")).session == session

"""Expiry of sessions, on one server in virtual time."""

from __future__ import annotations

import trio

from catalog import STANDARD
from catalog.features.sessions.table import CreateSession, Sessions
from catalog.registry.sessions.values import SessionRecord
from catalog.testing import open_cluster


async def test_sessions_that_come_one_right_after_the_other_all_expire(autojump_clock):
    """This includes a session that is created while the leader scans for new ones."""
    async with open_cluster(*STANDARD, servers=1, clients=0) as cluster:
        node = await cluster.leader()
        await trio.sleep(1)
        for name in ("first", "second"):
            await node.do(CreateSession(SessionRecord(name, node.name, ttl=10.0, node_checks=())))
            await trio.sleep(0.05)
        assert 2 == len(await node.read(Sessions()))

        await trio.sleep(21)

        assert () == await node.read(Sessions())

"""Expiry of sessions, on one server in virtual time."""

from __future__ import annotations

import pytest
import trio
from attrs import define

from catalog import Node, Registry
from catalog.parts import Services, SessionRecord, Sessions
from catalog.testing import open_cluster
from tests.catalog.stores import Store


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


@pytest.mark.long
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


@define
class Touchy(Registry):
    def _on_session_ended(self, session: SessionRecord) -> None:
        if session.name == "bad":
            raise KeyError("a fault of the application")


def test_a_failing_trigger_for_one_session_does_not_block_the_expiry_of_others(caplog):
    """Their locks would never become free."""
    store = Store(Touchy())
    store.do(Services.register_node, Node("n", "10.0.0.1"))
    for name in ("bad", "good"):
        store.do(Sessions.create, SessionRecord(name, "n", name, ttl=10.0, node_checks=()))
    for _ in range(2):
        store.pass_time(10)

    assert ["bad"] == [session.name for session in store.read(Sessions.all).value]
    assert "a session on 'n' cannot expire" in caplog.text

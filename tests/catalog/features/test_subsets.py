"""Each standard feature works with only the features that its docstring names."""

from __future__ import annotations

import pytest
import trio

from catalog import Service
from catalog.features.coordinates import COORDINATES, Coordinates
from catalog.features.gossip_services import GOSSIP_SERVICES
from catalog.features.kv import KV, Get, PutKey
from catalog.features.local import LOCAL, Register
from catalog.features.services import SERVICES, Lookup, Nodes
from catalog.features.sessions import SESSIONS
from catalog.testing import open_cluster


async def test_services_alone_list_the_members(autojump_clock):
    """The leader registers the nodes that gossip knows."""
    async with open_cluster(SERVICES, servers=1) as cluster:
        await trio.sleep(5)
        nodes = await (await cluster.leader()).read(Nodes())

    assert ["c1", "s1"] == [one.node.name for one in nodes]


async def test_coordinates_need_only_services(autojump_clock):
    """Each node sends its own."""
    async with open_cluster(SERVICES, COORDINATES, servers=1) as cluster:
        await trio.sleep(60)
        assert 2 == len(await (await cluster.leader()).read(Coordinates()))


async def test_keys_need_only_sessions(autojump_clock):
    """Sessions in turn need the nodes."""
    async with open_cluster(SERVICES, SESSIONS, KV, servers=1) as cluster:
        node = await cluster.start("c1")
        await node.do(PutKey("key", b"value"))
        assert b"value" == (await node.read(Get("key"))).value


@pytest.mark.parametrize(
    ("features", "replication"),
    [((SERVICES, LOCAL), "raft"), ((SERVICES, GOSSIP_SERVICES, LOCAL), "gossip")],
)
async def test_registrations_need_only_services(features, replication, autojump_clock):
    """Another node finds the instance."""
    async with open_cluster(*features, servers=1) as cluster:
        await (await cluster.start("c1")).ask(Register(Service("web", replication=replication)))
        await trio.sleep(5)
        assert 1 == len((await (await cluster.leader()).read(Lookup("web"))).instances)

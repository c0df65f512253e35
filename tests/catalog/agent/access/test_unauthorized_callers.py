"""A caller that may not write anything gets no entry into the log, and no client session."""

from __future__ import annotations

from functools import partial
from unittest.mock import Mock
from uuid import uuid4

import pytest
from attrs import evolve

import quorum
from catalog import Aborted, Denied, Node, Registry
from catalog.parts import (
    Coordinates,
    DestroySession,
    ExpectAbsent,
    RegisterNode,
    Services,
    Sessions,
    Transactions,
)
from catalog.testing import open_cluster
from quorum._machine.session_requests import new_session_id
from tests.catalog.agent.access.conftest import ROOT, create

NODE, UNKNOWN = Node("db", "10.0.0.9"), str(uuid4())
READER = {"key_prefix": {"": {"policy": "read"}}, "node_prefix": {"": {"policy": "read"}}}


@pytest.fixture
async def cluster(acl):
    configure = partial(evolve, acl=evolve(acl, agent=ROOT))
    async with open_cluster(Registry, servers=1, configure=configure) as cluster:
        await cluster.nodes["s1"].with_token(ROOT).do(Services.register_node, NODE)
        yield cluster


@pytest.mark.parametrize("name", ["s1", "c1"])
async def test_commands_that_change_nothing_are_answered_without_an_entry(
    autojump_clock, cluster, name
):
    """The answers are those that a caller with all rights would get."""
    server = cluster.nodes["s1"]
    reader = cluster.nodes[name].with_token((await create(server, READER)).secret)
    await server.with_token(ROOT).put("taken", b"")
    before = server.node.raft.statistics().last_index

    for _ in range(10):
        assert not await reader.renew_session(UNKNOWN)
        assert await reader.destroy_session(UNKNOWN) >= before
        assert await reader.do(Services.register_node, NODE) >= before
        assert (await reader.transact([DestroySession(UNKNOWN)])).ok
        outcome = await reader.transact([DestroySession(UNKNOWN), RegisterNode(NODE)])
        assert [[row.node for row in part.values] for part in outcome.parts] == [[], [NODE]]
        assert not (await reader.do(Transactions.apply, (ExpectAbsent("taken"),))).ok
        with pytest.raises(Denied):
            await reader.do(Coordinates.update, ())

    assert server.node.raft.statistics().last_index - before < 5  # the agents' own work


async def test_a_real_change_is_never_mistaken_for_a_no_op(autojump_clock, cluster):
    """The cases include a comparison, and a name that quotes the denial of a no-op."""
    unauthorized, tricky = cluster.nodes["c1"], Node("a lacks permission '*:write'", "10.0.0.8")
    for node, cas in ((evolve(NODE, address="10.0.0.8"), None), (NODE, 1), (tricky, None)):
        with pytest.raises(Denied, match="node:write"):
            await unauthorized.do(Services.register_node, node, cas=cas)
        with pytest.raises(Aborted, match="node:write"):
            await unauthorized.transact([RegisterNode(node, cas=cas)])


async def test_only_a_caller_with_a_write_permission_gets_a_session(agent, monkeypatch):
    """Sessions are limited, so an anonymous caller could evict those of others."""
    writer = await create(agent, {"session": {"n1": {"policy": "write"}}})
    new_id = Mock(wraps=new_session_id)
    monkeypatch.setattr("quorum._replica.service.service.new_session_id", new_id)
    async with quorum.connect([agent.address], Registry) as client:
        sessions = client.part(lambda registry: registry.sessions)
        with pytest.raises(Denied):
            await sessions.do(Sessions.destroy, UNKNOWN)
        assert not new_id.called

        assert await sessions.with_token(writer.secret).do(Sessions.renew, UNKNOWN) is None
        assert new_id.called

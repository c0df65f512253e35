"""The permissions of prepared queries."""

from __future__ import annotations

from uuid import uuid4

import pytest
from attrs import evolve

import rumor
from catalog import Denied, Service
from catalog.operator import Wan
from catalog_agent.features.queries import (
    Failover,
    PreparedQuery,
    Queries,
    QueryExecution,
    QueryService,
)
from tests.catalog.agent.access.conftest import ROOT
from tests.catalog.agent.access.test_authorizer import INSTANCES
from tests.catalog.agent.access.test_operations import has_node


async def test_a_query_shows_what_its_own_token_may_read(agent, make_token):
    """Callers therefore need no permission for the services that it finds."""
    await agent.with_token(ROOT).register(Service("web"))
    reader = await make_token(agent, INSTANCES)
    query = PreparedQuery(str(uuid4()), QueryService("web"), "q", token=reader)
    await agent.with_token(ROOT).do(Queries.set, query)

    result = (await agent.call(QueryExecution.execute, "q")).value

    assert [instance.service.name for instance in result.instances] == ["web"]
    assert reader not in repr(result)
    assert () == (await agent.read(Queries.all)).value
    with pytest.raises(Denied):
        await agent.read(Queries.get, query.id)


async def test_a_query_without_a_name_is_open_to_those_who_know_its_id(agent):
    """Lists leave it out."""
    query = PreparedQuery(str(uuid4()), QueryService("web"))
    await agent.with_token(ROOT).do(Queries.set, query)

    assert query.id == (await agent.read(Queries.get, query.id)).value.id
    assert () == (await agent.read(Queries.all)).value


async def test_a_query_fails_over_with_its_own_token(agents, acl, eventually):
    """Its caller has none, and does not see that of the query."""
    acl = evolve(acl, primary_datacenter="dc1")
    wan = {"bind_wan": "127.0.0.1:0", "gossip_wan": rumor.Config.local(), "acl": acl}
    here = await agents.start_server("s1", bootstrap_expect=1, **wan)
    await eventually(lambda: has_node(here, "s1"))
    there = await agents.start_server("s2", bootstrap_expect=1, datacenter="dc2", **wan)
    await here.with_token("root").call(Wan.join, (there.address_wan,))

    async def joined() -> bool:
        return all([len(await agent.call(Wan.datacenters)) == 2 for agent in (here, there)])

    await eventually(joined)

    await there.with_token("root").register(Service("web"))
    service = QueryService("web", Failover(datacenters=("dc2",)))
    query = PreparedQuery(str(uuid4()), service, "q", token="root")
    await here.with_token("root").do(Queries.set, query)
    result = (await here.call(QueryExecution.execute, "q")).value
    assert (1, "<hidden>") == (len(result.instances), result.query.token)


async def test_executing_a_query_does_not_show_its_definition(agent, make_token):
    """Only a token that may read the query sees its definition. DNS still gets the TTL."""
    service = QueryService("web", tags=("canary",))
    query = PreparedQuery(str(uuid4()), service, "q", dns_ttl=5.0)
    await agent.with_token(ROOT).do(Queries.set, query)
    reader = agent.with_token(await make_token(agent, {"query": {"q": {"policy": "read"}}}))

    outline = (await agent.call(QueryExecution.execute, "q")).value.query

    assert outline == PreparedQuery("<hidden>", QueryService("web"), dns_ttl=5.0)
    assert (await reader.call(QueryExecution.execute, "q")).value.query == query

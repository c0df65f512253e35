"""The methods that the agent adds, as a program in another process calls them."""

from __future__ import annotations

import pytest
import trio

from catalog import Service
from catalog.testing import open_cluster
from catalog_agent.features.events import UserEvents
from catalog_agent.features.history import History, HistoryKind, Overviews
from catalog_agent.features.queries import PreparedQuery, Queries, QueryExecution, QueryService
from catalog_agent.registry import AgentRegistry, add_features


async def test_requests_and_answers_round_trip(autojump_clock):
    """The client is connected to an agent that is no server."""
    query = PreparedQuery("q", QueryService("web"), "w", token="secret")
    async with (
        open_cluster(AgentRegistry, application=add_features, servers=1) as cluster,
        cluster.connect("c1") as client,
    ):
        await client.register(Service("web"))
        await client.do(Queries.set, query)
        fired = await client.call(UserEvents.fire, "deploy", b"v2")
        await trio.sleep(1)

        assert [fired.id] == [event.id for event in (await client.call(UserEvents.list)).events]
        assert (query,) == (await client.read(Queries.all)).value
        result = (await client.call(QueryExecution.execute, "w")).value
        assert (1, "<hidden>") == (len(result.instances), result.query.token)
        assert result.instances == (await client.read(Queries.run, query.service)).value
        assert (await client.read(History.events, HistoryKind.NODE)).value
        assert (await client.read(History.instances_at, 2**50, "web")).value
        with pytest.raises(ValueError, match="choose a later time"):
            await client.read(History.instances_at, 0)
        async with client.lock("job"):
            assert ["job"] == [lock.key for lock in await client.read(History.locks)]
        assert "s1" == (await client.call(Overviews.overview)).leader


def test_only_the_firing_of_an_event_may_not_be_repeated():
    """The other methods change nothing. Any server of a data centre can answer all of them."""
    methods = UserEvents.fire, UserEvents.list, QueryExecution.execute, Overviews.overview
    offers = [vars(method)["offer"] for method in methods]

    assert [False, True, True, True] == [offer.repeatable for offer in offers]
    assert all(offer.any_datacenter for offer in offers)


async def test_a_blocking_query_for_events_gets_its_full_wait(autojump_clock):
    """No timeout of the connection ends it earlier."""
    async with (
        open_cluster(AgentRegistry, application=add_features, servers=1, clients=0) as cluster,
        cluster.connect("s1") as client,
    ):
        before, begun = await client.call(UserEvents.list), trio.current_time()
        assert before == await client.call(UserEvents.list, after=before.index, wait=20.0)
        assert 20 <= trio.current_time() - begun < 21

"""The history and prepared queries show no credentials."""

from __future__ import annotations

from catalog_agent.features.history import History, Overviews
from catalog_agent.features.queries import (
    PreparedQuery,
    QueryService,
)
from tests.catalog.agent.access.conftest import ROOT
from tests.catalog.agent.access.test_credentials import SECRET, WEB


async def test_a_reader_of_the_history_sees_no_credentials(agent, make_token, eventually):
    """Each service's token may read all other services, so it could read their passwords."""
    root, everything = agent.with_token(ROOT), {"": {"policy": "read"}}
    rules = {"node_prefix": everything, "service_prefix": everything}
    reader = agent.with_token(await make_token(agent, rules))
    await root.register(WEB)

    async def has_failed():
        return "GET http" in repr(await reader.read(History.events))

    await eventually(has_failed)
    assert SECRET not in repr(await reader.read(History.events))
    assert SECRET not in repr(await reader.call(Overviews.overview))


def test_the_token_of_a_query_is_not_shown():
    """A value's `repr` ends up in logs and errors."""
    assert SECRET not in repr(PreparedQuery(id="q", service=QueryService("web"), token=SECRET))

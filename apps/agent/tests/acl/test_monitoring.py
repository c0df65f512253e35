"""Overview, history and locks show only what the caller's token may read."""

from __future__ import annotations

from catalog._registry.services.checks import Status, TtlCheck
from catalog._registry.services.part import Services
from catalog._registry.services.values import Node, Service
from catalog._registry.sessions.part import Sessions
from catalog._registry.sessions.values import SessionRecord
from catalog_agent.features.history import History, Overviews, Problem
from tests.catalog.agent.access.cases import case


async def test_hidden_items_are_neither_listed_nor_counted(agent, make_token):
    """They do not use up the limit of a search either, which would reveal their texts."""
    root = agent.with_token("root")
    for node in ("open", "secret"):
        await root.do(Services.register_node, Node(node, "10.0.0.1"))
        await root.do(Sessions.create, SessionRecord(node, node, node_checks=()))
        for name in ("open", "secret"):
            await root.do(Services.register_service, node, Service(name, checks=[TtlCheck(9)]))
            await root.acquire(f"{name}/{node}", node)
    link = Problem("link", Status.WARNING, "the link to secret", peer="secret")
    await root.do(History.report_agent, "open", 1, (link,))
    resources = "node", "service", "session", "key_prefix"
    rules = {resource: {"open": {"policy": "read"}} for resource in resources}
    user = agent.with_token(await make_token(agent, rules))

    reads = case(History.events), case(History.instances_at, 2**50), case(History.locks)
    for call in (case(Overviews.overview), *reads):
        assert "secret" in repr(await call.send(root))
        assert "secret" not in repr(await call.send(user))
        assert "open" in repr(await call.send(user))
        assert "open" not in repr(await call.send(agent))
    overview = await user.call(Overviews.overview)
    assert [1] == [summary.critical for summary in overview.services]
    assert not overview.operator
    assert (await user.read(History.events, search="registered", limit=1)).value

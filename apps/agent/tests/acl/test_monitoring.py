"""Overview, history and locks show only what the caller's token may read."""

from __future__ import annotations

from catalog.features.kv.commands import Acquire
from catalog.registry.services.checks import Status, TtlCheck
from catalog.features.services.commands import RegisterNode, RegisterService
from catalog.registry.services.values import Node, Service
from catalog.features.sessions.table import CreateSession
from catalog.registry.sessions.values import SessionRecord
from catalog.store.write import Write
from catalog_agent.features.history.requests import (
    History,
    InstancesAt,
    LockHolders,
    Overview,
    ReportAgent,
)
from catalog_agent.features.history.values import Problem


async def test_hidden_items_are_neither_listed_nor_counted(agent, make_token):
    """They do not use up the limit of a search either, which would reveal their texts."""
    root = agent.with_token("root")
    for node in ("open", "secret"):
        await root.ask(Write(RegisterNode(Node(node, "10.0.0.1"))))
        await root.ask(Write(CreateSession(SessionRecord(node, node, node_checks=()))))
        for name in ("open", "secret"):
            await root.ask(Write(RegisterService(node, Service(name, checks=[TtlCheck(9)]))))
            await root.ask(Write(Acquire(f"{name}/{node}", b"", node)))
    link = Problem("link", Status.WARNING, "the link to secret", peer="secret")
    await root.ask(ReportAgent("open", 1, (link,)))
    resources = "node", "service", "session", "key_prefix"
    rules = {resource: {"open": {"policy": "read"}} for resource in resources}
    user = agent.with_token(await make_token(agent, rules))

    for request in (Overview(), History(), InstancesAt(2**50), LockHolders()):
        assert "secret" in repr(await root.ask(request))
        assert "secret" not in repr(await user.ask(request))
        assert "open" in repr(await user.ask(request))
        assert "open" not in repr(await agent.ask(request))
    overview = await user.ask(Overview())
    assert [1] == [one.critical for one in overview.services]
    assert not overview.operator
    assert (await user.ask(History(search="registered", limit=1))).value

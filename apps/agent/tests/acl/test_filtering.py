"""Filtering hides rows, but changes neither a verdict nor the status of a response."""

from __future__ import annotations

import inspect
from functools import reduce
from uuid import uuid4

import pytest

from apps.agent.tests.acl.test_http import put, root, web
from catalog import Service, Status, TtlCheck
from catalog._cluster.callers import MANAGE, needs_of
from catalog_agent.registry import AgentRegistry
from quorum.batteries import Table
from tests.catalog.agent.access.conftest import ROOT
from tests.catalog.agent.access.test_anonymous import parts_of

__all__ = ["root", "web"]

HEALTH = ("agent/health/service/name/web", "agent/health/service/id/web")


@pytest.mark.parametrize("path", HEALTH)
async def test_hidden_checks_of_the_node_count_for_local_health(agent, web, make_token, path):
    """A load balancer whose token may read only the service must stop sending traffic too."""
    admin = agent.with_token(ROOT)
    await admin.register(Service("web"))
    assert (await web.get(path)).status_code == 403
    web.headers["X-Consul-Token"] = await make_token(
        agent, {"service": {"web": {"policy": "read"}}}
    )
    assert (await web.get(path)).status_code == 200

    await admin.register_check(TtlCheck(600, id="disk", status=Status.WARNING))
    answer = await web.get(path)
    assert (answer.status_code, "disk" in answer.text) == (429, False)

    await admin.maintain()
    answer = await web.get(path, params={"format": "text"})
    assert (answer.status_code, answer.text) == (503, "maintenance")


@pytest.mark.parametrize("path", ["query/q/explain", "coordinate/node/n1"])
async def test_a_hidden_object_is_denied_and_not_reported_missing(web, root, path):
    """Consul answers 403 as well."""
    await root.post("query", json={"Name": "q", "Service": {"Service": "web"}})

    assert (await web.get(path)).status_code == 403


async def test_anonymous_requests_that_change_nothing_keep_their_status_without_an_entry(
    agent, web, root
):
    """Consul's clients rely on 404 for a session that has ended."""
    node, unknown = {"Node": "db", "Address": "10.0.0.9"}, uuid4()
    await put(root, "catalog/register", **node)
    before = agent.node.raft.statistics().last_index

    for _ in range(10):
        answers = [
            await web.put(f"session/renew/{unknown}"),
            await web.put(f"session/destroy/{unknown}"),
            await web.delete(f"query/{unknown}"),
            await web.put("catalog/register", json=node),
        ]
        assert [answer.status_code for answer in answers] == [404, 200, 200, 200]

    assert agent.node.raft.statistics().last_index - before < 10  # the agent's own work


def test_report_only_mode_enforces_the_default_of_every_built_in_method():
    """Some of them return secrets, or replace the whole state. Tables have a rule of their own."""
    registry = AgentRegistry()
    for path, _ in parts_of(AgentRegistry):
        if not isinstance(part := reduce(getattr, path, registry), Table):
            for name, method in inspect.getmembers(type(part), inspect.isfunction):
                if not name.startswith("_") and not hasattr(method, "needs"):
                    assert needs_of(method, part, {}) == [MANAGE], (path, name)


@pytest.mark.parametrize("path", ["catalog/datacenters", "coordinate/datacenters"])
async def test_the_list_of_data_centres_ignores_dc(web, path):
    """A client that is set to another data centre adds the parameter to every request."""
    answer = await web.get(path, params={"dc": "dc2"})

    assert (answer.status_code, "dc1" in answer.text) == (200, True)

"""Health over HTTP."""

from __future__ import annotations

import trio

HEALTH_CHECK = {
    "Node",
    "CheckID",
    "Name",
    "Status",
    "Notes",
    "Output",
    "ServiceID",
    "ServiceName",
    "ServiceTags",
    "Type",
    "Interval",
    "Timeout",
    "ExposedPort",
    "Definition",
    "CreateIndex",
    "ModifyIndex",
}


async def two(web) -> None:
    """Register two instances, one of them critical."""
    for number, status in (("1", "passing"), ("2", "critical")):
        body = {
            "name": "web",
            "id": f"web{number}",
            "tags": [f"t{number}"],
            "check": {"ttl": "60s", "status": status},
        }
        assert 200 == (await web.put("agent/service/register", json=body)).status_code


async def test_an_instance_has_its_node_and_its_checks(web):
    """They are sorted by ID, and have Consul's fields."""
    await two(web)

    found = (await web.get("health/service/web")).json()

    assert ["web1", "web2"] == [entry["Service"]["ID"] for entry in found]
    assert {"Node", "Service", "Checks"} == set(found[0])
    assert set(found[0]["Checks"][0]) == HEALTH_CHECK
    assert ["serfHealth", "service:web1"] == [check["CheckID"] for check in found[0]["Checks"]]


async def test_passing_returns_healthy_instances(web):
    """The parameter may have no value, or a boolean one."""
    await two(web)

    for query, count in (("passing", 1), ("passing=1", 1), ("passing=true", 1), ("passing=0", 2)):
        assert count == len((await web.get(f"health/service/web?{query}")).json())
    assert 400 == (await web.get("health/service/web?passing=perhaps")).status_code


async def test_tags_and_filters_select_instances(web):
    """A filter can use all fields of an entry."""
    await two(web)

    for params in (
        {"tag": "t2"},
        {"filter": 'Service.ID == "web2"'},
        {"filter": "t2 in Service.Tags"},
    ):
        found = (await web.get("health/service/web", params=params)).json()
        assert ["web2"] == [entry["Service"]["ID"] for entry in found]


async def test_checks_are_listed_by_service_node_and_status(web):
    """Checks of the node have no service."""
    await two(web)

    by_service = (await web.get("health/checks/web")).json()
    assert ["service:web1", "service:web2"] == [check["CheckID"] for check in by_service]
    by_node = (await web.get("health/node/n1")).json()
    assert {"", "web1", "web2"} == {check["ServiceID"] for check in by_node}
    critical = (await web.get("health/state/critical")).json()
    assert ["service:web2"] == [check["CheckID"] for check in critical]
    assert 3 == len((await web.get("health/state/any")).json())
    assert 400 == (await web.get("health/state/fine")).status_code
    assert [] == (await web.get("health/node/none")).json()


async def test_an_unknown_service_has_an_empty_list(web):
    """The response has an index, so that a client can wait for the service."""
    answer = await web.get("health/service/none")

    assert [] == answer.json()
    assert int(answer.headers["X-Consul-Index"]) > 0


async def test_a_cached_response_has_its_age(web):
    """The first one comes from a server. From then on the agent has a copy."""
    await two(web)
    first = await web.get("health/service/web?cached")
    assert ("MISS", "0") == (first.headers["x-cache"], first.headers["age"])

    for _ in range(500):
        again = await web.get("health/service/web?cached")
        if again.headers["x-cache"] == "HIT":
            break
        await trio.sleep(0.01)
    assert "HIT" == again.headers["x-cache"]
    assert again.headers["age"].isdigit()
    assert first.json() == again.json()

"""Prepared queries over HTTP."""

from __future__ import annotations


async def create(web, **body) -> str:
    answer = await web.post("query", json=body)
    assert 200 == answer.status_code, answer.text
    query: str = answer.json()["ID"]
    return query


async def test_a_query_is_created_changed_and_deleted(web):
    """Clients send names in lower case, and an empty template."""
    query = await create(
        web,
        name="near",
        service={"service": "web", "onlypassing": True, "tags": ["a", "!b"]},
        template={"type": "", "regexp": ""},
        dns={"ttl": "10s"},
    )

    (found,) = (await web.get(f"query/{query}")).json()
    assert ("near", "web", True, ["a", "!b"], "10s") == (
        found["Name"],
        found["Service"]["Service"],
        found["Service"]["OnlyPassing"],
        found["Service"]["Tags"],
        found["DNS"]["TTL"],
    )
    assert [query] == [prepared["ID"] for prepared in (await web.get("query")).json()]
    changed = await web.put(f"query/{query}", json={"Name": "far", "Service": {"Service": "web"}})
    assert (200, b"") == (changed.status_code, changed.content)
    assert "far" == (await web.get(f"query/{query}")).json()[0]["Name"]
    assert 200 == (await web.delete(f"query/{query}")).status_code
    assert 404 == (await web.get(f"query/{query}")).status_code


async def test_a_query_is_executed_by_id_and_by_name(web):
    """The instances look as in `health/service`."""
    for number in "12":
        body = {"name": "web", "id": f"web{number}", "port": 80}
        await web.put("agent/service/register", json=body)
    query = await create(web, Name="near", Service={"Service": "web"}, DNS={"TTL": "9s"})

    for name in (query, "near"):
        found = (await web.get(f"query/{name}/execute")).json()
        assert ("web", {"TTL": "9s"}, "dc1", 2) == (
            found["Service"],
            found["DNS"],
            found["Datacenter"],
            len(found["Nodes"]),
        )
        assert {"Node", "Service", "Checks"} == set(found["Nodes"][0])
    assert 1 == len((await web.get("query/near/execute?limit=1&near=_agent")).json()["Nodes"])
    assert 400 == (await web.get("query/near/execute?limit=-1")).status_code


async def test_a_template_applies_to_all_names_with_its_prefix(web):
    """`explain` returns the query for one name."""
    await create(
        web,
        Name="geo-",
        Template={"Type": "name_prefix_match"},
        Service={"Service": "${name.suffix}"},
    )

    found = (await web.get("query/geo-web/explain")).json()

    assert "web" == found["Query"]["Service"]["Service"]


async def test_a_query_may_fail_over_to_other_data_centres(web):
    """They are the nearest ones, a list, or targets without peers."""
    listed = {"NearestN": 2, "Datacenters": ["dc2"]}
    for given, kept in (
        (listed, listed),
        ({"Targets": [{"Datacenter": "dc3"}]}, {"NearestN": 0, "Datacenters": ["dc3"]}),
    ):
        query = await create(web, Service={"Service": "web", "Failover": given})
        found = (await web.get(f"query/{query}")).json()[0]["Service"]["Failover"]
        assert kept | {"Targets": None} == found
        executed = (await web.get(f"query/{query}/execute")).json()
        assert ("dc1", 0, []) == (executed["Datacenter"], executed["Failovers"], executed["Nodes"])

    for wrong in (
        {"NearestN": -1},
        {"NearestN": 1, "Targets": [{"Datacenter": "dc3"}]},
        {"Targets": [{"Peer": "other"}]},
        {"Targets": [{}]},
    ):
        body = {"Service": {"Service": "web", "Failover": wrong}}
        assert 400 == (await web.post("query", json=body)).status_code


async def test_unknown_queries_are_404(web):
    """The text is Consul's."""
    for path in ("query/none", "query/none/execute", "query/none/explain"):
        answer = await web.get(path)
        assert (404, "Query not found") == (answer.status_code, answer.text)
    assert 404 == (await web.put("query/none", json={"Service": {"Service": "x"}})).status_code
    assert 400 == (await web.post("query", json={"Name": "x"})).status_code

"""The catalog over HTTP."""

from __future__ import annotations

from uuid import UUID

import pytest
import trio

from catalog._agent.lookups import Lookups
from catalog._agent.reconcile import SERVERS

CATALOG_SERVICE = {
    "ID",
    "Node",
    "Address",
    "Datacenter",
    "TaggedAddresses",
    "NodeMeta",
    "ServiceKind",
    "ServiceID",
    "ServiceName",
    "ServiceTags",
    "ServiceAddress",
    "ServiceTaggedAddresses",
    "ServiceWeights",
    "ServiceMeta",
    "ServicePort",
    "ServiceSocketPath",
    "ServiceEnableTagOverride",
    "ServiceProxy",
    "ServiceConnect",
    "CreateIndex",
    "ModifyIndex",
}


async def register(web, **body) -> None:
    answer = await web.put("catalog/register", json=body)
    assert (200, True) == (answer.status_code, answer.json()), answer.text


async def external(web, **more) -> None:
    """Register an external node with a service and its check."""
    await register(
        web,
        Datacenter="dc1",
        Node="ext",
        Address="10.0.0.9",
        NodeMeta={"rack": "r1"},
        Service={"Service": "db", "ID": "db1", "Tags": ["a", "b"], "Port": 5432},
        Check={"CheckID": "db-up", "Status": "passing", "ServiceID": "db1", "Output": "fine"},
        **more,
    )


async def test_an_external_node_is_registered_with_a_service_and_a_check(web):
    """One request is enough."""
    await external(web)

    (found,) = (await web.get("catalog/service/db")).json()

    assert set(found) == CATALOG_SERVICE
    assert ("ext", "10.0.0.9", "db1", 5432, ["a", "b"], {"rack": "r1"}) == (
        found["Node"],
        found["Address"],
        found["ServiceID"],
        found["ServicePort"],
        found["ServiceTags"],
        found["NodeMeta"],
    )
    (check,) = (await web.get("health/checks/db")).json()
    assert ("db-up", "passing", "fine") == (check["CheckID"], check["Status"], check["Output"])


async def test_nodes_are_sorted_by_name_and_selected_by_metadata(web):
    """They have Consul's fields."""
    await external(web)

    found = (await web.get("catalog/nodes")).json()

    assert ["ext", "n1"] == [entry["Node"] for entry in found]
    assert {
        "ID",
        "Node",
        "Address",
        "Datacenter",
        "TaggedAddresses",
        "Meta",
        "CreateIndex",
        "ModifyIndex",
    } == set(found[0])
    some = (await web.get("catalog/nodes?node-meta=rack:r1")).json()
    assert ["ext"] == [entry["Node"] for entry in some]


async def test_services_are_listed_with_their_tags(web):
    """A filter applies to their instances."""
    await external(web)
    await web.put("agent/service/register", json={"name": "web"})

    found = (await web.get("catalog/services")).json()
    found.pop(SERVERS, None)  # the leader registers it asynchronously
    assert {"db": ["a", "b"], "web": []} == found
    answer = await web.get("catalog/services", params={"filter": "ServiceName == web"})
    assert {"web": []} == answer.json()


async def test_an_instance_must_have_all_tags(web):
    """Their case does not matter. Other clusters (`peer`) have no instances."""
    await external(web)

    for query, count in (("tag=a", 1), ("tag=a&tag=b", 1), ("tag=a&tag=c", 0), ("peer=x", 0)):
        assert count == len((await web.get(f"catalog/service/db?{query}")).json())


async def test_a_node_has_its_services_by_id(web):
    """An unknown node is null."""
    await external(web)

    found = (await web.get("catalog/node/ext")).json()
    assert "ext" == found["Node"]["Node"]
    assert ["db1"] == list(found["Services"])
    nothing = await web.get("catalog/node/ext", params={"filter": "Port == 1"})
    assert {} == nothing.json()["Services"]
    listed = (await web.get("catalog/node-services/ext")).json()
    assert ["db1"] == [entry["ID"] for entry in listed["Services"]]
    unknown = await web.get("catalog/node/none")
    assert (200, None) == (unknown.status_code, unknown.json())


async def test_deregistration_removes_a_check_a_service_or_the_node(web):
    """It is no error if they do not exist."""
    await external(web)

    for body in ({"CheckID": "db-up"}, {"ServiceID": "db1"}, {}, {}):
        answer = await web.put("catalog/deregister", json={"Node": "ext", **body})
        assert (200, True) == (answer.status_code, answer.json())

    assert ["n1"] == [entry["Node"] for entry in (await web.get("catalog/nodes")).json()]


async def test_an_agents_node_keeps_its_role(agent, web):
    """A server stays a server, with its ID, if its node is registered again."""
    before = await agent.call(Lookups.node, "n1")
    await register(web, Node="n1", Address="127.0.0.1", NodeMeta={"k": "v"})

    found = (await web.get("catalog/nodes?filter=Meta.k==v")).json()

    assert ["n1"] == [entry["Node"] for entry in found]
    node = (await agent.call(Lookups.node, "n1")).value.node
    assert (before.value.node.role, before.value.node.id) == (node.role, node.id)


async def test_there_is_one_data_centre_and_no_service_mesh(web):
    """Lists of proxies and gateways are empty."""
    assert ["dc1"] == (await web.get("catalog/datacenters")).json()
    for path in ("catalog/connect/web", "health/connect/web", "catalog/gateway-services/g"):
        answer = await web.get(path)
        assert [] == answer.json()
        assert answer.headers["X-Consul-Index"]


INVALID = [
    {"Node": "x"},
    {"Node": "x", "Address": "10.0.0.1", "Check": {"Name": "c", "Node": "y"}},
    {"Node": "x", "Address": "10.0.0.1", "Partition": "p"},
    {"Address": "10.0.0.1"},
    {"Node": "x", "Address": "10.0.0.1", "Service": {}},
    {"Node": "x", "Address": "10.0.0.1", "Check": {"Name": "c", "Status": "fine"}},
    {"Node": "x", "Address": "10.0.0.1", "Check": {"Status": "passing"}},
    {"Node": "a\nb", "Address": "10.0.0.1"},
]


async def test_an_invalid_registration_is_refused_completely(web):
    """Its valid parts are not registered either."""
    for body in INVALID:
        answer = await web.put("catalog/register", json=body)
        assert 400 == answer.status_code, (body, answer.text)
    assert 1 == len((await web.get("catalog/nodes")).json())


@pytest.mark.parametrize("expression", ["Node ==", "Status == passing", "Node == a-b"])
async def test_an_invalid_filter_is_refused_before_the_request_waits(web, expression):
    """An unknown field is an error, too: the list would otherwise be empty."""
    for path in (
        "catalog/nodes",
        "catalog/service/web",
        "catalog/services",
        "catalog/node/n1",
        "health/service/web",
        "health/node/n1",
        "session/list",
        "agent/members",
        "agent/services",
    ):
        bad = expression.replace("Status", "Unknown")
        index = (await web.get(path)).headers.get("X-Consul-Index", "0")
        with trio.fail_after(60):
            response = await web.get(path, params={"filter": bad, "index": index, "wait": "600s"})

        assert 400 == response.status_code, path
        assert response.text.startswith("Failed to create boolean expression evaluator")


async def test_a_service_can_be_added_to_a_node_without_its_description(web):
    """With `SkipNodeUpdate` the node stays as it is. It may even be registered later."""
    service = {"Node": "ext", "SkipNodeUpdate": True, "Service": {"Service": "web"}}
    await register(web, **service)
    await external(web)
    await register(web, **service)

    (found,) = (await web.get("catalog/service/web")).json()

    assert ("10.0.0.9", {"rack": "r1"}) == (found["Address"], found["NodeMeta"])


async def test_a_new_description_of_a_service_keeps_its_checks(web):
    """Failover scripts change the tags of a service in the catalog when its master has failed."""
    check = {"TTL": "600s", "Status": "critical"}
    service = {"Name": "db", "Tags": ["master"], "EnableTagOverride": True}
    await web.put("agent/service/register", json=service | {"Check": check})

    new = {"Service": "db", "Tags": ["replica"], "EnableTagOverride": True}
    await register(web, Node="n1", SkipNodeUpdate=True, Service=new)

    (found,) = (await web.get("health/service/db")).json()
    assert ["replica"] == found["Service"]["Tags"]
    assert "critical" in [state["Status"] for state in found["Checks"]]


async def test_settings_of_external_programs_are_returned(web):
    """The definition of a check is for the program that runs it, the others are for a mesh."""
    definition = {"HTTP": "http://10.0.0.9/", "Interval": "10s"}
    proxy = {"DestinationServiceName": "web", "Mode": "", "Upstreams": [{"LocalBindPort": 9191}]}
    await register(
        web,
        Node="ext",
        Address="10.0.0.9",
        Locality={"Region": "eu"},
        Service={"Service": "proxy", "Kind": "connect-proxy", "Proxy": proxy},
        Check={"CheckID": "up", "Status": "passing", "Definition": definition},
    )

    (found,) = (await web.get("health/service/proxy")).json()
    (check,) = (await web.get("health/node/ext")).json()

    assert {"Region": "eu"} == found["Node"]["Locality"]
    assert ("connect-proxy", proxy) == (found["Service"]["Kind"], found["Service"]["Proxy"])
    assert (definition, "http") == (check["Definition"], check["Type"])


async def test_an_agents_node_has_an_id_and_addresses(web, agent):
    """Clients use them without a check whether they exist."""
    (node,) = (await web.get("catalog/nodes")).json()

    assert node["ID"] == (await web.get("agent/self")).json()["Config"]["NodeID"]
    assert str(UUID(node["ID"])) == node["ID"]
    assert {"lan", "lan_ipv4", "wan", "wan_ipv4"} == node["TaggedAddresses"].keys()

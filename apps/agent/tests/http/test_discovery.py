"""The requests of Prometheus' Consul discovery, and the fields that it reads.

It is written in Go, whose decoder refuses a value of another type; so types are compared here.
"""

from __future__ import annotations

import trio

from catalog._registry.services.checks import Status, TtlCheck
from catalog._registry.services.values import Service, ServiceAddress

STALE = {"stale": "", "wait": "120000ms"}
QUERY_META = {
    "x-consul-index",
    "x-consul-lastcontact",
    "x-consul-knownleader",
    "x-consul-effective-consistency",
}
NODE = {
    "ID": str,
    "Node": str,
    "Address": str,
    "Datacenter": str,
    "TaggedAddresses": dict,
    "Meta": dict,
    "CreateIndex": int,
    "ModifyIndex": int,
}
SERVICE = {
    "ID": str,
    "Service": str,
    "Tags": list,
    "Meta": dict,
    "Port": int,
    "Address": str,
    "TaggedAddresses": dict,
    "Weights": dict,
    "EnableTagOverride": bool,
    "CreateIndex": int,
    "ModifyIndex": int,
}
CHECK = {
    "Node": str,
    "CheckID": str,
    "Name": str,
    "Status": str,
    "Notes": str,
    "Output": str,
    "ServiceID": str,
    "ServiceName": str,
    "ServiceTags": list,
    "Type": str,
}


def assert_types(kinds, found):
    """Check that every field exists and has its type."""
    assert {name: kind for name, kind in kinds.items() if not isinstance(found[name], kind)} == {}


async def test_prometheus_finds_its_targets(agent, web):
    """It waits for changes of the list of services, and reads the health of each."""
    check = TtlCheck(60, status=Status.PASSING)
    address = ServiceAddress("198.51.100.1", 80)
    await agent.register(
        Service(
            "web", port=80, tags=["blue"], checks=[check], tagged_addresses={"lan_ipv4": address}
        )
    )
    assert "dc1" == (await web.get("agent/self")).json()["Config"]["Datacenter"]
    first = await web.get("catalog/services", params=STALE)
    assert {"consul": [], "web": ["blue"]} == first.json()
    assert set(first.headers) >= QUERY_META
    index = first.headers["X-Consul-Index"]

    async with trio.open_nursery() as nursery:
        nursery.start_soon(agent.register, Service("db", port=5432))
        more = await web.get("catalog/services", params={**STALE, "index": index})
    assert "db" in more.json()
    assert int(more.headers["X-Consul-Index"]) > int(index)

    answer = await web.get("health/service/web", params={**STALE, "tag": "blue"})
    (entry,) = answer.json()
    assert set(answer.headers) >= QUERY_META
    assert_types(NODE, entry["Node"])
    assert_types(SERVICE, entry["Service"])
    for state in entry["Checks"]:
        assert_types(CHECK, state)
    assert {"lan_ipv4": {"Address": "198.51.100.1", "Port": 80}} == {
        name: value
        for name, value in entry["Service"]["TaggedAddresses"].items()
        if name == "lan_ipv4"
    }
    assert [] == (await web.get("health/service/web", params={**STALE, "tag": "red"})).json()

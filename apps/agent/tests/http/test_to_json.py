"""The registry's values as Consul's JSON objects."""

from __future__ import annotations

import pytest
from attrs import evolve

from catalog._registry.keys.values import KeyValue
from catalog._registry.services.checks import HttpCheck, Status
from catalog._registry.services.values import (
    CheckState,
    Instance,
    Node,
    NodeCheck,
    NodeView,
    Service,
    ServiceAddress,
    Weights,
)
from catalog._registry.sessions.values import SessionRecord
from catalog_agent.filters import ANY_KEY
from catalog_agent.http import to_json

NODE = Node(
    "n1",
    "10.0.0.1",
    meta={"k": "v"},
    id="u",
    tagged_addresses={"wan": "1.2.3.4"},
    create_index=1,
    modify_index=2,
)
SERVICE = Service(
    "web",
    "web1",
    address="10.0.0.2",
    port=80,
    tags=("a",),
    weights=Weights(3, 2),
    tagged_addresses={"wan": ServiceAddress("1.2.3.4", 8080)},
    checks=[HttpCheck("http://h/", interval=5)],
    create_index=3,
    modify_index=4,
)
GOSSIP = CheckState("serfHealth", Status.PASSING)
CHECK = CheckState("service:web1", Status.WARNING, "so", name="N", notes="o", kind="http")
INSTANCE = Instance(NODE, SERVICE, GOSSIP, (CHECK,), 4, 5)

CHECK_JSON = {
    "Node": "n1",
    "CheckID": "service:web1",
    "Name": "N",
    "Status": "warning",
    "Notes": "o",
    "Output": "so",
    "ServiceID": "web1",
    "ServiceName": "web",
    "ServiceTags": ["a"],
    "Type": "http",
    "Interval": "5s",
    "Timeout": "10s",
    "ExposedPort": 0,
    "Definition": {},
    "CreateIndex": 0,
    "ModifyIndex": 0,
}
NODE_JSON = {
    "ID": "u",
    "Node": "n1",
    "Address": "10.0.0.1",
    "Datacenter": "dc1",
    "TaggedAddresses": {
        "lan": "10.0.0.1",
        "lan_ipv4": "10.0.0.1",
        "wan": "1.2.3.4",
        "wan_ipv4": "1.2.3.4",
    },
    "Meta": {"consul-network-segment": "", "consul-version": to_json.CONSUL_VERSION, "k": "v"},
    "CreateIndex": 1,
    "ModifyIndex": 2,
}
SERVICE_JSON = {
    "ID": "web1",
    "Service": "web",
    "Tags": ["a"],
    "Address": "10.0.0.2",
    "TaggedAddresses": {
        "wan": {"Address": "1.2.3.4", "Port": 8080},
        "lan_ipv4": {"Address": "10.0.0.2", "Port": 80},
        "wan_ipv4": {"Address": "10.0.0.2", "Port": 80},
    },
    "Meta": {},
    "Port": 80,
    "Weights": {"Passing": 3, "Warning": 2},
    "EnableTagOverride": False,
    "Proxy": {"Mode": "", "MeshGateway": {}, "Expose": {}},
    "Connect": {},
    "CreateIndex": 3,
    "ModifyIndex": 4,
}


def test_a_key_is_encoded_as_in_consul():
    """The value is base64 or null; a session is there only if it holds the key."""
    item = KeyValue("k", b"v", 7, create_index=1, modify_index=2, lock_index=3, session="s")

    assert {
        "LockIndex": 3,
        "Key": "k",
        "Flags": 7,
        "Value": "dg==",
        "Session": "s",
        "CreateIndex": 1,
        "ModifyIndex": 2,
    } == to_json.key_value(item)
    assert to_json.key_value(item, value=False)["Value"] is None
    assert "Session" not in to_json.key_value(KeyValue("k", b""))


def test_a_session_is_encoded_as_in_consul():
    """The lock delay is in nanoseconds, the TTL a text; no service checks are null."""
    session = SessionRecord("s", "n1", ttl=90.0, lock_delay=1.5, service_checks=("c",))

    assert {
        "ID": "s",
        "Name": "",
        "Node": "n1",
        "LockDelay": 1_500_000_000,
        "Behavior": "release",
        "TTL": "90s",
        "NodeChecks": ["serfHealth"],
        "ServiceChecks": [{"ID": "c", "Namespace": ""}],
        "CreateIndex": 0,
        "ModifyIndex": 0,
    } == to_json.session(session)
    assert to_json.session(SessionRecord("s", "n1"))["ServiceChecks"] is None


def test_a_health_entry_is_encoded_as_in_consul():
    """It has the node, the service, and the checks of both, that of gossip first."""
    found = to_json.health_entry(INSTANCE)

    assert (NODE_JSON, SERVICE_JSON) == (found["Node"], found["Service"])
    assert ["serfHealth", "service:web1"] == [check["CheckID"] for check in found["Checks"]]
    assert CHECK_JSON == found["Checks"][1]
    assert ("", []) == (found["Checks"][0]["ServiceID"], found["Checks"][0]["ServiceTags"])


def test_a_node_looks_the_same_everywhere():
    """Its indexes are its own, and not those of its services and checks."""
    view = NodeView(NODE, GOSSIP, 8, 9, (INSTANCE,))

    assert NODE_JSON == to_json.node(NODE, agent=True)
    assert (NODE_JSON, [SERVICE_JSON]) == to_json.node_services(view)
    assert CHECK_JSON == to_json.node_check(NodeCheck(NODE, SERVICE, CHECK))


def test_a_node_without_an_agent_is_as_it_was_registered():
    """No addresses and no metadata are added."""
    found = to_json.node(NODE, agent=False)

    assert ({"wan": "1.2.3.4"}, {"k": "v"}) == (found["TaggedAddresses"], found["Meta"])


def test_an_ipv6_node_has_ipv6_addresses():
    """The names of the tagged addresses say so."""
    found = to_json.node(Node("n1", "fd00::1"), agent=True)["TaggedAddresses"]

    assert {"lan", "lan_ipv6", "wan", "wan_ipv6"} == found.keys()


def test_a_service_of_the_catalog_is_flat():
    """Every field of the service and of its node is there, under a name of its own."""
    assert {
        "ID": "u",
        "Node": "n1",
        "Address": "10.0.0.1",
        "Datacenter": "dc1",
        "TaggedAddresses": NODE_JSON["TaggedAddresses"],
        "NodeMeta": NODE_JSON["Meta"],
        "ServiceKind": "",
        "ServiceID": "web1",
        "ServiceName": "web",
        "ServiceTags": ["a"],
        "ServiceAddress": "10.0.0.2",
        "ServiceTaggedAddresses": SERVICE_JSON["TaggedAddresses"],
        "ServiceWeights": {"Passing": 3, "Warning": 2},
        "ServiceMeta": {},
        "ServicePort": 80,
        "ServiceSocketPath": "",
        "ServiceEnableTagOverride": False,
        "ServiceProxy": {"Mode": "", "MeshGateway": {}, "Expose": {}},
        "ServiceConnect": {},
        "CreateIndex": 3,
        "ModifyIndex": 4,
    } == to_json.catalog_service(INSTANCE)


def test_extensions_are_returned_as_they_were_sent():
    """This holds for all forms of a service, and for checks."""
    service = evolve(SERVICE, extensions={"Ports": '[{"Name":"http"}]', "Proxy": '{"Mode":"x"}'})
    instance = evolve(INSTANCE, service=service)

    assert [{"Name": "http"}] == to_json.service(service)["Ports"]
    assert {"Mode": "x"} == to_json.node_service(instance)["Proxy"]
    assert [{"Name": "http"}] == to_json.catalog_service(instance)["ServicePorts"]
    check = evolve(CHECK, extensions={"Definition": '{"TCP":"h:1"}'})
    assert {"TCP": "h:1"} == to_json.check(check, "n1", None)["Definition"]


def test_node_checks_are_listed_before_service_checks():
    """The node's own checks come first, then those of its services."""
    disk = CheckState("disk", Status.CRITICAL)
    view = NodeView(NODE, GOSSIP, 4, 5, (INSTANCE,), (disk,))

    assert ["serfHealth", "disk", "service:web1"] == [
        check["CheckID"] for check in to_json.node_checks(view)
    ]


UNFILTERED = {"Definition", "Proxy", "ServiceProxy", "Locality"}


@pytest.mark.parametrize(
    ("value", "fields"),
    [
        (to_json.node(NODE, agent=True), to_json.NODE_FIELDS),
        (to_json.node_service(INSTANCE), to_json.SERVICE_FIELDS),
        (to_json.catalog_service(INSTANCE), to_json.CATALOG_SERVICE_FIELDS),
        (to_json.check(CHECK, "n1", SERVICE), to_json.CHECK_FIELDS),
        (to_json.health_entry(INSTANCE), to_json.HEALTH_ENTRY_FIELDS),
    ],
)
def test_filters_know_the_fields_of_each_object(value, fields):
    """A field without a description could not be used in `?filter=`."""
    assert_described(value, fields)


def assert_described(value, fields):
    """Compare a JSON value with the description of its fields."""
    if isinstance(fields, list):
        for item in value:
            assert_described(item, fields[0])
    elif not isinstance(fields, dict):
        assert isinstance(value, fields)
    elif ANY_KEY in fields:
        for item in value.values():
            assert_described(item, fields[ANY_KEY])
    else:
        for name in value.keys() - UNFILTERED:
            assert_described(value[name], fields[name])

"""Services, nodes and checks as clients send them."""

from __future__ import annotations

import json

import pytest

from catalog._registry.services.checks import (
    AliasCheck,
    GrpcCheck,
    HttpCheck,
    ScriptCheck,
    Status,
    TcpCheck,
    TtlCheck,
    UdpCheck,
)
from catalog._registry.services.values import Weights
from catalog_agent.http.bodies import Fields
from catalog_agent.http.errors import HttpError
from catalog_agent.http.from_json import check_of, check_state_of, node_of, service_of


@pytest.mark.parametrize(
    ("body", "check"),
    [
        ({"ttl": "15s"}, TtlCheck(15)),
        ({"TTL": "15s", "Status": "passing"}, TtlCheck(15, status=Status.PASSING)),
        ({"tcp": "h:1", "interval": "5s"}, TcpCheck("h:1", interval=5)),
        ({"udp": "h:1", "interval": "5s", "timeout": "2s"}, UdpCheck("h:1", interval=5, timeout=2)),
        (
            {"grpc": "h:1/x", "interval": "5s", "grpc_use_tls": True},
            GrpcCheck("h:1/x", interval=5, tls=True),
        ),
        ({"args": ["a", "b"], "interval": "5s"}, ScriptCheck(("a", "b"), interval=5)),
        ({"alias_service": "web"}, AliasCheck("web")),
        (
            {
                "http": "http://h/",
                "interval": "100ms",
                "method": "POST",
                "header": {"A": ["x", "y"]},
                "tls_skip_verify": True,
                "FailuresBeforeCritical": 3,
                "DeregisterCriticalServiceAfter": "1s",
            },
            HttpCheck(
                "http://h/",
                interval=1,
                method="POST",
                headers={"A": "x, y"},
                tls_skip_verify=True,
                failures_before_critical=3,
                deregister_critical_after=60,
            ),
        ),
    ],
)
def test_each_kind_of_check_is_read(body, check):
    """Consul's lower limits apply: a second between checks, a minute before deregistration."""
    assert check == check_of(Fields.of(body, ""))


@pytest.mark.parametrize(
    ("body", "says"),
    [
        ({}, "needs one of TTL"),
        ({"ttl": "1s", "http": "http://h/"}, "not several"),
        ({"http": "http://h/"}, "Interval"),
        ({"http": "http://h/", "interval": "0s"}, "Interval"),
        ({"docker_container_id": "x", "interval": "1s"}, "docker_container_id is not supported"),
        ({"tcp": "h:1", "interval": "1s", "tcpusetls": True}, "tcpusetls is not supported"),
        ({"ttl": "1s", "status": "fine"}, "Unknown status"),
        ({"ttl": "soon"}, "invalid duration"),
    ],
)
def test_an_invalid_check_is_refused(body, says):
    """The error names the field."""
    with pytest.raises(HttpError, match=says):
        check_of(Fields.of(body, ""))


def test_empty_checks_are_no_checks():
    """Some clients send empty objects for services without checks."""
    body = {"name": "web", "check": {}, "checks": []}

    assert () == service_of(Fields.of(body, "")).checks


def test_weights_of_zero_mean_that_none_were_set():
    """Consul's Go client always sends the field; a weight of zero for passing alone is an error."""
    body = {"Service": "web", "Weights": {"Passing": 0, "Warning": 0}}
    assert Weights(1, 1) == service_of(Fields.of(body, "")).weights

    body["Weights"] = {"Passing": 0, "Warning": 1}
    with pytest.raises(HttpError, match=r"Weights\.Passing"):
        service_of(Fields.of(body, ""))


def test_unused_consul_settings_are_stored():
    """They are returned as they were sent; empty ones are left out."""
    proxy = {"DestinationServiceName": "web", "Upstreams": [{"LocalBindPort": 9191}]}
    body = {"Name": "p", "Proxy": proxy, "SocketPath": "/s", "Locality": None, "Connect": {}}

    found = service_of(Fields.of(body, "")).extensions

    assert {"Proxy", "SocketPath"} == found.keys()
    assert proxy == json.loads(found["Proxy"])


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("Connect", {"SidecarService": {"Port": 1}}),
        ("Connect", {"sidecar_service": {}}),
        ("Namespace", "team"),
        ("Partition", "p"),
        ("PeerName", "other"),
    ],
)
def test_settings_that_need_a_missing_feature_are_refused_by_name(field, value):
    """Accepting them would promise something that does not happen."""
    with pytest.raises(HttpError, match=f"{field}.* is not supported"):
        service_of(Fields.of({"Name": "web", field: value}, ""))
    assert service_of(Fields.of({"Name": "web", "Namespace": "default"}, ""))


def test_the_default_of_several_ports_is_the_service_port():
    """DNS and older clients see that one."""
    ports = [{"Name": "http", "Port": 8080, "Default": True}, {"Name": "admin", "Port": 9090}]

    found = service_of(Fields.of({"Name": "web", "Ports": ports}, ""))

    assert 8080 == found.port
    assert ports == json.loads(found.extensions["Ports"])


@pytest.mark.parametrize(
    "ports",
    [
        [{"Name": "a", "Port": 1}],
        [{"Name": "a", "Port": 1, "Default": True}, {"Name": "b", "Port": 2, "Default": True}],
        [{"Name": "a", "Port": 1, "Default": True}, {"Name": "a", "Port": 2}],
        [{"Name": " ", "Port": 1, "Default": True}],
        [{"Name": "a", "Port": 0, "Default": True}],
    ],
)
def test_ports_need_names_and_one_default(ports):
    """The rules are those of Consul's Go client."""
    with pytest.raises(HttpError, match="Ports"):
        service_of(Fields.of({"Name": "web", "Ports": ports}, ""))


def test_a_check_of_the_catalog_keeps_its_definition():
    """Programs such as consul-esm read there what to check. Durations get one notation."""
    definition = {
        "HTTP": "http://10.0.0.1/",
        "Header": None,
        "TLSSkipVerify": False,
        "Interval": 10_000_000_000,
        "Timeout": "0s",
    }
    body = {"Name": "up", "Status": "passing", "Definition": definition}

    found = check_state_of(Fields.of(body, ""), "n1")

    assert ("up", "up", "http") == (found.id, found.name, found.kind)
    assert {"HTTP": "http://10.0.0.1/", "Interval": "10s"} == json.loads(
        found.extensions["Definition"]
    )


def test_a_check_without_a_status_is_critical():
    """It has no name if none was sent."""
    found = check_state_of(Fields.of({"CheckID": "disk"}, ""), "n1")

    assert ("disk", "", Status.CRITICAL, {}) == (
        found.id,
        found.name,
        found.status,
        found.extensions,
    )
    with pytest.raises(HttpError, match="does not match"):
        check_state_of(Fields.of({"CheckID": "disk", "Node": "n2"}, ""), "n1")


def test_a_node_may_have_no_address():
    """A node has no address if a service is added to it with `SkipNodeUpdate`."""
    found = node_of(Fields.of({"Locality": {"Region": "eu"}}, ""), "n1", datacenter="dc1")

    assert ("n1", "") == (found.name, found.address)
    assert '{"Region":"eu"}' == found.extensions["Locality"]

"""Consul's JSON objects as the registry's values.

Everything that is accepted is stored. Settings that the registry has no use for become extensions
of the value, and are returned as they were sent. Settings that require an unsupported feature are
rejected by name, because accepting them would promise something that does not happen.

Consul's minimums apply: a check runs at most once a second, and a service must be critical for at
least a minute before it is deregistered.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import Any, Final

from catalog import HttpCheck, Node, Service, Status, TcpCheck, TtlCheck
from catalog.parts import (
    AliasCheck,
    Check,
    CheckState,
    GrpcCheck,
    ScriptCheck,
    ServiceAddress,
    UdpCheck,
    Weights,
)
from catalog_agent.features.queries.values import Failover, PreparedQuery, QueryService, Template
from catalog_agent.http import field_names
from catalog_agent.http.bodies import Fields
from catalog_agent.http.durations import format_duration
from catalog_agent.http.errors import HttpError

INTERVAL_SECONDS_MIN: Final = 1.0
DEREGISTER_SECONDS_MIN: Final = 60.0
TIMEOUT_SECONDS: Final = 10.0
SCRIPT_TIMEOUT_SECONDS: Final = 30.0

PROBES: Final = ("HTTP", "TCP", "UDP", "GRPC", "Args", "ScriptArgs")
SERVICE_EXTENSIONS: Final = ("Ports", "SocketPath", "Proxy", "Connect", "Locality", "AI")


def _extensions(fields: Fields, names: Iterable[str]) -> dict[str, str]:
    return {
        name: json.dumps(fields.any(name), separators=(",", ":"))
        for name in names
        if fields.is_set(name)
    }


# Nodes.


def node_of(fields: Fields, name: str, *, datacenter: str, meta: str = "Meta") -> Node:
    """Return a node.

    Args:
        fields: the object.
        name: of the node.
        datacenter: of the catalog that it is registered in.
        meta: the name of the field with the metadata.

    """
    return Node(
        name,
        fields.text("Address"),
        meta=fields.pairs(meta),
        datacenter=datacenter,
        id=fields.text("ID"),
        tagged_addresses=fields.pairs("TaggedAddresses"),
        extensions=_extensions(fields, ("Locality",)),
    )


# Services.


def service_of(fields: Fields) -> Service:
    """Return a service.

    Raises:
        HttpError: it has no name, or a field that is not supported.
        ValueError: the value of a field is not valid; so is `HttpError`.

    """
    name = fields.text("Name") or fields.text("Service")
    if not name:
        raise HttpError(400, "Missing service name")
    fields.only(field_names.SERVICE)
    if "SidecarService" in fields.object("Connect"):  # an empty one asks for the defaults
        raise HttpError(400, "Connect.SidecarService is not supported here")
    return Service(
        name,
        fields.text("ID") or name,
        address=fields.text("Address"),
        port=_port(fields),
        tags=fields.texts("Tags"),
        meta=fields.pairs("Meta"),
        checks=tuple(map(check_of, _checks(fields))),
        weights=_weights(fields),
        tagged_addresses={
            tag: ServiceAddress(entry.text("Address"), entry.number("Port"))
            for tag, entry in fields.named("TaggedAddresses")
        },
        enable_tag_override=fields.flag("EnableTagOverride"),
        kind=fields.text("Kind"),
        replication=fields.text("Replication") or "raft",
        extensions=_extensions(fields, SERVICE_EXTENSIONS),
    )


def _port(fields: Fields) -> int:
    """Return the port: of a service with several ports, the default one."""
    port = fields.number("Port")
    ports = fields.objects("Ports")
    if not ports:
        return port
    names = [entry.text("Name") for entry in ports]
    if not all(name.strip() for name in names) or len(set(names)) < len(names):
        raise HttpError(400, "Ports: each port needs a Name of its own")
    default = [entry.number("Port") for entry in ports if entry.flag("Default")]
    if len(default) != 1 or not all(entry.number("Port") > 0 for entry in ports):
        raise HttpError(400, "Ports: each needs a Port above 0, and one is the Default")
    if port not in (0, *default):
        raise HttpError(400, "Port must be the default one of Ports")
    return default[0]


def _checks(fields: Fields) -> tuple[Fields, ...]:
    single = fields.object("Check")
    single.only(field_names.CHECK)
    return ((single,) if is_check(single) else ()) + fields.objects("Checks")


def is_check(fields: Fields) -> bool:
    """Return whether an object defines a check; clients send empty ones for none."""
    kinds = ("TTL", *PROBES, "AliasNode", "AliasService")
    return any(fields.is_set(kind) for kind in kinds)


def _weights(fields: Fields) -> Weights:
    weights = fields.object("Weights")
    passing = weights.number("Passing", 1)
    warning = weights.number("Warning", 1)
    if passing == warning == 0:
        return Weights()  # Consul's Go client always sends the field, with zeros for "not set"
    if passing < 1:
        raise HttpError(400, f"Weights.Passing must be greater than 0, not {passing}")
    return Weights(passing, warning)


# Checks that an agent runs.


def check_of(fields: Fields) -> Check:
    """Return the definition of a check that an agent runs.

    Raises:
        HttpError: it does not define exactly one kind of check that agents can run.
        ValueError: the value of a field is not valid; so is `HttpError`.

    """
    fields.only(field_names.CHECK)
    common = _common_check_fields(fields)
    ttl = fields.duration("TTL")
    probes = [kind for kind in PROBES if fields.is_set(kind)]
    if len(probes) + bool(ttl) > 1:
        raise HttpError(400, "A check is a TTL or one kind of probe, not several")
    if ttl:
        return TtlCheck(ttl, **common)
    if fields.text("AliasNode") or fields.text("AliasService"):
        return AliasCheck(fields.text("AliasService"), fields.text("AliasNode"), **common)
    if not probes:
        raise HttpError(
            400, "A check needs one of TTL, HTTP, TCP, UDP, GRPC, Args, AliasNode, AliasService"
        )
    return _probe(fields, probes[0], common | _schedule(fields, probes[0]))


def _common_check_fields(fields: Fields) -> dict[str, Any]:
    after = fields.duration("DeregisterCriticalServiceAfter")
    return {
        "id": fields.text("CheckID") or fields.text("ID"),
        "name": fields.text("Name"),
        "notes": fields.text("Notes"),
        "status": status_of(fields.text("Status")),
        "deregister_critical_after": max(after, DEREGISTER_SECONDS_MIN) if after else None,
    }


def _schedule(fields: Fields, kind: str) -> dict[str, Any]:
    interval = fields.duration("Interval")
    if not interval or interval < 0:
        raise HttpError(400, f"Interval must be > 0 for checks of the kind {kind}")
    timeout = SCRIPT_TIMEOUT_SECONDS if kind.endswith("Args") else TIMEOUT_SECONDS
    return {
        "interval": max(interval, INTERVAL_SECONDS_MIN),
        "timeout": fields.duration("Timeout") or timeout,
        "success_before_passing": max(fields.number("SuccessBeforePassing"), 1),
        "failures_before_warning": fields.number("FailuresBeforeWarning") or None,
        "failures_before_critical": max(fields.number("FailuresBeforeCritical"), 1),
    }


def _probe(fields: Fields, kind: str, settings: dict[str, Any]) -> Check:
    tls: dict[str, Any] = {
        "tls_skip_verify": fields.flag("TLSSkipVerify"),
        "tls_server_name": fields.text("TLSServerName"),
    }
    match kind:
        case "HTTP":
            return HttpCheck(
                fields.text(kind),
                method=fields.text("Method") or "GET",
                headers={key: ", ".join(values) for key, values in fields.text_lists("Header")},
                body=fields.text("Body"),
                follow_redirects=not fields.flag("DisableRedirects"),
                **tls,
                **settings,
            )
        case "TCP":
            return TcpCheck(fields.text(kind), **settings)
        case "UDP":
            return UdpCheck(fields.text(kind), **settings)
        case "GRPC":
            return GrpcCheck(fields.text(kind), tls=fields.flag("GRPCUseTLS"), **tls, **settings)
        case _:
            return ScriptCheck(fields.texts(kind), **settings)


def status_of(text: str) -> Status:
    """Return a status by its name; a check without one is critical until its first result."""
    try:
        return Status(text) if text else Status.CRITICAL
    except ValueError:
        raise HttpError(400, f"Unknown status {text!r}: passing, warning or critical") from None


# Checks that something outside runs, such as consul-esm.

DEFINITION_KINDS: Final = ("HTTP", "TCP", "UDP", "GRPC", "H2PING", "OSService")
DEFINITION_DURATIONS: Final = ("Interval", "Timeout", "DeregisterCriticalServiceAfter")


def check_state_of(fields: Fields, node: str) -> CheckState:
    """Return a check of the catalog, on `node`, with its latest result."""
    fields.only(field_names.CHECK_STATE)
    if fields.text("Node") not in ("", node):
        raise HttpError(400, f"check node {fields.text('Node')!r} does not match node {node!r}")
    definition = fields.object("Definition")
    stored = definition.non_empty(without=DEFINITION_DURATIONS)
    for name in DEFINITION_DURATIONS:
        if seconds := definition.duration(name):
            stored[name] = format_duration(seconds)
    kind = next((kind.lower() for kind in DEFINITION_KINDS if definition.is_set(kind)), "")
    return CheckState(
        fields.text("CheckID") or fields.text("Name"),
        status_of(fields.text("Status")),
        fields.text("Output"),
        name=fields.text("Name"),
        notes=fields.text("Notes"),
        kind=fields.text("Type") or kind,
        extensions={"Definition": json.dumps(stored, sort_keys=True)} if stored else {},
    )


# Prepared queries.


def query_of(query_id: str, fields: Fields) -> PreparedQuery:
    """Return a prepared query."""
    fields.only(field_names.QUERY)
    template = fields.object("Template")
    return PreparedQuery(
        query_id,
        _query_service(fields.object("Service")),
        name=fields.text("Name"),
        session=fields.text("Session"),
        token=fields.text("Token"),
        template=Template(
            template.text("Type"), template.text("Regexp"), template.flag("RemoveEmptyTags")
        )
        if template.non_empty()
        else None,
        dns_ttl=fields.object("DNS").duration("TTL"),
    )


def _query_service(fields: Fields) -> QueryService:
    fields.only(field_names.QUERY_SERVICE)
    return QueryService(
        fields.text("Service"),
        failover=_failover(fields.object("Failover")),
        only_passing=fields.flag("OnlyPassing"),
        near=fields.text("Near"),
        tags=fields.texts("Tags"),
        node_meta=fields.pairs("NodeMeta"),
        service_meta=fields.pairs("ServiceMeta"),
        ignore_check_ids=fields.texts("IgnoreCheckIDs"),
    )


def _failover(fields: Fields) -> Failover:
    """Return the failover; `Targets` are another way to write a list of data centres."""
    fields.only(field_names.FAILOVER)
    datacenters = fields.texts("Datacenters")
    nearest = fields.number("NearestN")
    targets = fields.objects("Targets")
    if targets and (nearest or datacenters):
        raise HttpError(400, "Targets cannot be populated with NearestN or Datacenters")
    for target in targets:
        target.only(field_names.FAILOVER_TARGET)
    return Failover(nearest, datacenters or tuple(target.text("Datacenter") for target in targets))

"""The registry's values as Consul's JSON objects.

Each type has one function, and all endpoints use it: a service looks the same wherever it is read.
Next to it is the description of its fields for `?filter=`.

Consul has settings that the registry does not (`Proxy`, `Locality`, `Ports`, a check's
`Definition`). They are stored as extensions of the values, and returned as they were sent.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Mapping
from functools import lru_cache
from ipaddress import ip_address
from typing import Any, Final

from catalog import Instance, KeyValue, Node, Service
from catalog.lowlevel import Probe
from catalog.parts import Check, CheckState, Coordinate, NodeCheck, NodeView, SessionRecord
from catalog_agent.features.queries.values import PreparedQuery
from catalog_agent.filters import ANY_KEY
from catalog_agent.http.durations import format_duration, nanoseconds

Json = dict[str, Any]

ADDRESSES_MAX: Final = 16_384
"""The number of addresses whose IP version is remembered."""
CONSUL_VERSION: Final = "1.22.0"
"""The version of Consul whose API this interface follows. Clients choose by it what they send."""
NO_PROXY: Final = {"Mode": "", "MeshGateway": {}, "Expose": {}}
TEXTS: Final = {ANY_KEY: str}
LOCALITY_FIELDS: Final = {"Region": str, "Zone": str}


# Nodes.

NODE_FIELDS: Final = {
    "ID": str,
    "Node": str,
    "Address": str,
    "Datacenter": str,
    "TaggedAddresses": TEXTS,
    "Meta": TEXTS,
    "Locality": LOCALITY_FIELDS,
    "PeerName": str,
    "CreateIndex": int,
    "ModifyIndex": int,
}


def node(one: Node, *, agent: bool) -> Json:
    """Return a node.

    Args:
        one: the node.
        agent: whether an agent runs on it. Consul adds to the addresses and the metadata of such a
            node; one that was registered from outside is returned as it was sent.

    """
    return {
        "ID": one.id,
        "Node": one.name,
        "Address": one.address,
        "Datacenter": one.datacenter,
        "TaggedAddresses": _addresses(one, agent=agent),
        "Meta": _meta(one, agent=agent),
        **_extensions(one.extensions),
        "CreateIndex": one.create_index,
        "ModifyIndex": one.modify_index,
    }


def _addresses(one: Node, *, agent: bool) -> dict[str, str]:
    if not agent:
        return dict(one.tagged_addresses)
    found = {"lan": one.address, "wan": one.address, **one.tagged_addresses}
    for name in ("lan", "wan"):
        found[f"{name}_ipv6" if ":" in found[name] else f"{name}_ipv4"] = found[name]
    return found


def _meta(one: Node, *, agent: bool) -> dict[str, str]:
    consul = {"consul-network-segment": "", "consul-version": CONSUL_VERSION} if agent else {}
    return {**consul, **one.meta}


def _extensions(extensions: Mapping[str, str]) -> Json:
    return {name: json.loads(text) for name, text in extensions.items()}


# Services.

SERVICE_FIELDS: Final = {
    "Kind": str,
    "ID": str,
    "Service": str,
    "Tags": [str],
    "Meta": TEXTS,
    "Port": int,
    "Address": str,
    "Ports": [{"Name": str, "Port": int, "Default": bool}],
    "SocketPath": str,
    "Locality": LOCALITY_FIELDS,
    "TaggedAddresses": {ANY_KEY: {"Address": str, "Port": int}},
    "Weights": {"Passing": int, "Warning": int},
    "EnableTagOverride": bool,
    "Replication": str,
    "Proxy": {
        "DestinationServiceName": str,
        "DestinationServiceID": str,
        "LocalServiceAddress": str,
        "LocalServicePort": int,
        "Mode": str,
    },
    "Connect": {"Native": bool},
    "PeerName": str,
    "CreateIndex": int,
    "ModifyIndex": int,
}


def service(one: Service, *, agent: bool = False) -> Json:
    """Return a service without its empty fields; `agent` is true if an agent registered it."""
    found: Json = {"Kind": one.kind} if one.kind else {}
    found |= {
        "ID": one.id,
        "Service": one.name,
        "Tags": list(one.tags),
        "Meta": dict(one.meta),
        "Port": one.port,
        "Address": one.address,
        "Weights": {"Passing": one.weights.passing, "Warning": one.weights.warning},
        "EnableTagOverride": one.enable_tag_override,
    }
    if one.replication != "raft":  # Consul has no such field
        found["Replication"] = one.replication
    own = {"Address": one.address, "Port": one.port}
    tagged = dict.fromkeys(_default_tags(one.address) if agent else (), own)
    for tag, other in one.tagged_addresses.items():
        tagged[tag] = {"Address": other.address, "Port": other.port}
    if tagged:
        found["TaggedAddresses"] = tagged
    return found | _extensions(one.extensions)


@lru_cache(maxsize=ADDRESSES_MAX)
def _default_tags(address: str) -> tuple[str, ...]:
    """Return the tagged addresses that Consul's agent adds to a service with an IP address."""
    try:
        version = ip_address(address).version
    except ValueError:
        return ()
    return f"lan_ipv{version}", f"wan_ipv{version}"


def node_service(one: Instance) -> Json:
    """Return a service of the catalog, without its node."""
    return {
        "Proxy": NO_PROXY,
        "Connect": {},
        **service(one.service, agent=one.node_health is not None),
        "CreateIndex": one.service.create_index,
        "ModifyIndex": one.service.modify_index,
    }


def node_services(view: NodeView) -> tuple[Json, list[Json]]:
    """Return a node, and the services on it."""
    services = [node_service(one) for one in view.instances]
    return node(view.node, agent=view.health is not None), services


def _flat_name(name: str) -> str:
    """Return the name that a service's field has in `CatalogService`."""
    return "ServiceName" if name == "Service" else f"Service{name}"


INDEXES: Final = {"CreateIndex", "ModifyIndex"}
FLAT_NAMES: Final = {name: _flat_name(name) for name in SERVICE_FIELDS.keys() - INDEXES}
CATALOG_SERVICE_FIELDS: Final = {
    **{name: kind for name, kind in NODE_FIELDS.items() if name not in ("Meta", "Locality")},
    "NodeMeta": TEXTS,
    **{flat: SERVICE_FIELDS[name] for name, flat in FLAT_NAMES.items()},
}


def catalog_service(one: Instance) -> Json:
    """Return a service of the catalog and its node in one object."""
    on = one.node
    agent = one.node_health is not None
    fields = {"Kind": "", "SocketPath": "", "TaggedAddresses": {}} | node_service(one)
    indexes = {name: fields.pop(name) for name in sorted(INDEXES)}
    return {
        "ID": on.id,
        "Node": on.name,
        "Address": on.address,
        "Datacenter": on.datacenter,
        "TaggedAddresses": _addresses(on, agent=agent),
        "NodeMeta": _meta(on, agent=agent),
        **{FLAT_NAMES.get(name) or _flat_name(name): value for name, value in fields.items()},
        **indexes,
    }


# Checks.

CHECK_FIELDS: Final = {
    "Node": str,
    "CheckID": str,
    "Name": str,
    "Status": str,
    "Notes": str,
    "Output": str,
    "ServiceID": str,
    "ServiceName": str,
    "ServiceTags": [str],
    "Type": str,
    "Interval": str,
    "Timeout": str,
    "ExposedPort": int,
    "PeerName": str,
    "CreateIndex": int,
    "ModifyIndex": int,
}


def check(state: CheckState, on: str, of: Service | None, definition: Check | None = None) -> Json:
    """Return a check.

    Args:
        state: its latest result.
        on: the name of the node.
        of: the service that it checks; `None`: the node itself.
        definition: how the agent runs it, where that is known.

    """
    probe = definition if isinstance(definition, Probe) else None
    return {
        "Node": on,
        "CheckID": state.id,
        "Name": state.name,
        "Status": state.status.value,
        "Notes": state.notes,
        "Output": state.output,
        "ServiceID": "" if of is None else of.id,
        "ServiceName": "" if of is None else of.name,
        "ServiceTags": [] if of is None else list(of.tags),
        "Type": state.kind,
        "Interval": "" if probe is None else format_duration(probe.interval),
        "Timeout": "" if probe is None else format_duration(probe.timeout),
        "ExposedPort": 0,
        "Definition": {},
        **_extensions(state.extensions),
        "CreateIndex": state.create_index,
        "ModifyIndex": state.modify_index,
    }


def node_check(one: NodeCheck) -> Json:
    """Return a check of the catalog."""
    definitions = {} if one.service is None else one.service.named_checks()
    return check(one.state, one.node.name, one.service, definitions.get(one.state.id))


def instance_checks(one: Instance) -> list[Json]:
    """Return a service's checks, excluding node checks."""
    definitions = one.service.named_checks() if one.service.checks else {}
    return [
        check(state, one.node.name, one.service, definitions.get(state.id)) for state in one.checks
    ]


def node_checks(view: NodeView) -> list[Json]:
    """Return every check on a node: the gossip check, other node checks, then service checks."""
    own = (() if view.health is None else (view.health,)) + view.checks
    found = [check(state, view.node.name, None) for state in own]
    for one in view.instances:
        found += instance_checks(one)
    return found


HEALTH_ENTRY_FIELDS: Final = {
    "Node": NODE_FIELDS,
    "Service": SERVICE_FIELDS,
    "Checks": [CHECK_FIELDS],
}


def health_entry(one: Instance) -> Json:
    """Return a service with its node and all checks that concern it."""
    own = (() if one.node_health is None else (one.node_health,)) + one.node_checks
    return {
        "Node": node(one.node, agent=one.node_health is not None),
        "Service": node_service(one),
        "Checks": [check(state, one.node.name, None) for state in own] + instance_checks(one),
    }


# Keys, sessions, coordinates and prepared queries.


def key_value(item: KeyValue, *, value: bool = True) -> Json:
    """Return a key, with or without its value."""
    data = base64.b64encode(item.value).decode() if value and item.value else None
    holder = {"Session": item.session} if item.session else {}
    return {
        "LockIndex": item.lock_index,
        "Key": item.key,
        "Flags": item.flags,
        "Value": data,
        **holder,
        "CreateIndex": item.create_index,
        "ModifyIndex": item.modify_index,
    }


SESSION_FIELDS: Final = {
    "ID": str,
    "Name": str,
    "Node": str,
    "Behavior": str,
    "TTL": str,
    "NodeChecks": [str],
    "CreateIndex": int,
    "ModifyIndex": int,
}


def session(one: SessionRecord) -> Json:
    """Return a session."""
    return {
        "ID": one.id,
        "Name": one.name,
        "Node": one.node,
        "LockDelay": nanoseconds(one.lock_delay),
        "Behavior": one.behaviour.value,
        "TTL": "" if one.ttl is None else _ttl(one.ttl),
        "NodeChecks": list(one.node_checks),
        "ServiceChecks": [{"ID": check_id, "Namespace": ""} for check_id in one.service_checks]
        or None,
        "CreateIndex": one.create_index,
        "ModifyIndex": one.modify_index,
    }


def _ttl(seconds: float) -> str:
    """Return a TTL as clients write it: `90s`, and not `1m30s`."""
    return f"{round(seconds)}s" if seconds == round(seconds) else format_duration(seconds)


COORDINATE_FIELDS: Final = {"Node": str, "Segment": str}


def coordinate(one: Coordinate) -> Json:
    """Return the network coordinate of a node."""
    return {
        "Node": one.node,
        "Segment": one.segment,
        "Coord": {
            "Adjustment": one.adjustment,
            "Error": one.error,
            "Height": one.height,
            "Vec": list(one.vector),
        },
    }


def prepared_query(one: PreparedQuery) -> Json:
    """Return the definition of a prepared query; what it does not set is `null`, as in Consul."""
    of, template = one.service, one.template
    return {
        "ID": one.id,
        "Name": one.name,
        "Session": one.session,
        "Token": one.token,
        "Template": {
            "Type": "" if template is None else template.type,
            "Regexp": "" if template is None else template.regexp,
            "RemoveEmptyTags": template is not None and template.remove_empty_tags,
        },
        "Service": {
            "Service": of.service,
            "Failover": {
                "NearestN": of.failover.nearest_n,
                "Datacenters": list(of.failover.datacenters) or None,
                "Targets": None,
            },
            "OnlyPassing": of.only_passing,
            "IgnoreCheckIDs": list(of.ignore_check_ids) or None,
            "Near": of.near,
            "Tags": list(of.tags) or None,
            "NodeMeta": dict(of.node_meta) or None,
            "ServiceMeta": dict(of.service_meta) or None,
            "Connect": False,
        },
        "DNS": {"TTL": "" if one.dns_ttl is None else _ttl(one.dns_ttl)},
        "CreateIndex": one.create_index,
        "ModifyIndex": one.modify_index,
    }

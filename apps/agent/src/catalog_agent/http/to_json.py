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


def node(row: Node, *, agent: bool) -> Json:
    """Return a node.

    Args:
        row: the node.
        agent: whether an agent runs on it. Consul adds to the addresses and the metadata of such a
            node; one that was registered from outside is returned as it was sent.

    """
    return {
        "ID": row.id,
        "Node": row.name,
        "Address": row.address,
        "Datacenter": row.datacenter,
        "TaggedAddresses": _addresses(row, agent=agent),
        "Meta": _meta(row, agent=agent),
        **_extensions(row.extensions),
        "CreateIndex": row.create_index,
        "ModifyIndex": row.modify_index,
    }


def _addresses(row: Node, *, agent: bool) -> dict[str, str]:
    if not agent:
        return dict(row.tagged_addresses)
    found = {"lan": row.address, "wan": row.address, **row.tagged_addresses}
    for name in ("lan", "wan"):
        found[f"{name}_ipv6" if ":" in found[name] else f"{name}_ipv4"] = found[name]
    return found


def _meta(row: Node, *, agent: bool) -> dict[str, str]:
    consul = {"consul-network-segment": "", "consul-version": CONSUL_VERSION} if agent else {}
    return {**consul, **row.meta}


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


def service(row: Service, *, agent: bool = False) -> Json:
    """Return a service without its empty fields; `agent` is true if an agent registered it."""
    found: Json = {"Kind": row.kind} if row.kind else {}
    found |= {
        "ID": row.id,
        "Service": row.name,
        "Tags": list(row.tags),
        "Meta": dict(row.meta),
        "Port": row.port,
        "Address": row.address,
        "Weights": {"Passing": row.weights.passing, "Warning": row.weights.warning},
        "EnableTagOverride": row.enable_tag_override,
    }
    if row.replication != "raft":  # Consul has no such field
        found["Replication"] = row.replication
    own = {"Address": row.address, "Port": row.port}
    tagged = dict.fromkeys(_default_tags(row.address) if agent else (), own)
    for tag, other in row.tagged_addresses.items():
        tagged[tag] = {"Address": other.address, "Port": other.port}
    if tagged:
        found["TaggedAddresses"] = tagged
    return found | _extensions(row.extensions)


@lru_cache(maxsize=ADDRESSES_MAX)
def _default_tags(address: str) -> tuple[str, ...]:
    """Return the tagged addresses that Consul's agent adds to a service with an IP address."""
    try:
        version = ip_address(address).version
    except ValueError:
        return ()
    return f"lan_ipv{version}", f"wan_ipv{version}"


def node_service(instance: Instance) -> Json:
    """Return a service of the catalog, without its node."""
    return {
        "Proxy": NO_PROXY,
        "Connect": {},
        **service(instance.service, agent=instance.node_health is not None),
        "CreateIndex": instance.service.create_index,
        "ModifyIndex": instance.service.modify_index,
    }


def node_services(view: NodeView) -> tuple[Json, list[Json]]:
    """Return a node, and the services on it."""
    services = [node_service(instance) for instance in view.instances]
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


def catalog_service(instance: Instance) -> Json:
    """Return a service of the catalog and its node in one object."""
    on = instance.node
    agent = instance.node_health is not None
    fields = {"Kind": "", "SocketPath": "", "TaggedAddresses": {}} | node_service(instance)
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


def node_check(row: NodeCheck) -> Json:
    """Return a check of the catalog."""
    definitions = {} if row.service is None else row.service.named_checks()
    return check(row.state, row.node.name, row.service, definitions.get(row.state.id))


def instance_checks(instance: Instance) -> list[Json]:
    """Return a service's checks, excluding node checks."""
    definitions = instance.service.named_checks() if instance.service.checks else {}
    return [
        check(state, instance.node.name, instance.service, definitions.get(state.id))
        for state in instance.checks
    ]


def node_checks(view: NodeView) -> list[Json]:
    """Return every check on a node: the gossip check, other node checks, then service checks."""
    own = (() if view.health is None else (view.health,)) + view.checks
    found = [check(state, view.node.name, None) for state in own]
    for instance in view.instances:
        found += instance_checks(instance)
    return found


HEALTH_ENTRY_FIELDS: Final = {
    "Node": NODE_FIELDS,
    "Service": SERVICE_FIELDS,
    "Checks": [CHECK_FIELDS],
}


def health_entry(instance: Instance) -> Json:
    """Return a service with its node and all checks that concern it."""
    own = (() if instance.node_health is None else (instance.node_health,)) + instance.node_checks
    return {
        "Node": node(instance.node, agent=instance.node_health is not None),
        "Service": node_service(instance),
        "Checks": [check(state, instance.node.name, None) for state in own]
        + instance_checks(instance),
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


def session(row: SessionRecord) -> Json:
    """Return a session."""
    return {
        "ID": row.id,
        "Name": row.name,
        "Node": row.node,
        "LockDelay": nanoseconds(row.lock_delay),
        "Behavior": row.behaviour.value,
        "TTL": "" if row.ttl is None else _ttl(row.ttl),
        "NodeChecks": list(row.node_checks),
        "ServiceChecks": [{"ID": check_id, "Namespace": ""} for check_id in row.service_checks]
        or None,
        "CreateIndex": row.create_index,
        "ModifyIndex": row.modify_index,
    }


def _ttl(seconds: float) -> str:
    """Return a TTL as clients write it: `90s`, and not `1m30s`."""
    return f"{round(seconds)}s" if seconds == round(seconds) else format_duration(seconds)


COORDINATE_FIELDS: Final = {"Node": str, "Segment": str}


def coordinate(row: Coordinate) -> Json:
    """Return the network coordinate of a node."""
    return {
        "Node": row.node,
        "Segment": row.segment,
        "Coord": {
            "Adjustment": row.adjustment,
            "Error": row.error,
            "Height": row.height,
            "Vec": list(row.vector),
        },
    }


def prepared_query(query: PreparedQuery) -> Json:
    """Return the definition of a prepared query; what it does not set is `null`, as in Consul."""
    of = query.service
    template = query.template
    return {
        "ID": query.id,
        "Name": query.name,
        "Session": query.session,
        "Token": query.token,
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
        "DNS": {"TTL": "" if query.dns_ttl is None else _ttl(query.dns_ttl)},
        "CreateIndex": query.create_index,
        "ModifyIndex": query.modify_index,
    }

"""Nodes and services of the catalog: `/v1/catalog/...`."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Iterable, Iterator
from typing import Any, Final

from attrs import evolve

from catalog import Aborted, Instance, Node, Reply, View
from catalog.limits import STEPS_MAX
from catalog.lowlevel import Lookups
from catalog.operator import Wan
from catalog.parts import (
    NodeView,
    RegisterCheck,
    RegisterNode,
    RegisterService,
    Services,
    Step,
    Transactions,
)
from catalog_agent.http import field_names
from catalog_agent.http.bodies import Fields, read_fields
from catalog_agent.http.endpoint import HttpRequest, checked_name
from catalog_agent.http.errors import HttpError
from catalog_agent.http.from_json import check_state_of, node_of, service_of
from catalog_agent.http.registry import (
    CURRENT,
    STALE,
    filter_of,
    headers_of,
    near_of,
    options_of,
    read_instances,
    read_node,
    read_nodes,
    respond_list,
    respond_once,
)
from catalog_agent.http.responses import Response, encode, in_steps
from catalog_agent.http.to_json import (
    CATALOG_SERVICE_FIELDS,
    NODE_FIELDS,
    SERVICE_FIELDS,
    Json,
    catalog_service,
    node,
    node_services,
)

ID_PREFIX: Final = re.compile(r"(?:[0-9a-f]{2}-?){1,16}", re.IGNORECASE)


async def register(call: HttpRequest) -> Response:
    """Register a node, a service and checks without an agent: everything or nothing."""
    fields = await read_fields(call)
    call = _with_body_datacenter(call, fields)
    fields.only(field_names.REGISTRATION)
    name = fields.text("Node")
    skip = fields.flag("SkipNodeUpdate")
    if not name or not (fields.text("Address") or skip):
        raise HttpError(400, "Must provide node and address")
    new = node_of(fields, name, datacenter=call.datacenter, meta="NodeMeta")
    steps: list[Step] = [RegisterNode(new, update=not skip, keep_identity=True)]
    if "Service" in fields:
        service = service_of(fields.object("Service"))
        steps.append(RegisterService(name, service, keep_checks=True))
    checks = fields.objects("Checks") + ((fields.object("Check"),) if "Check" in fields else ())
    steps += [
        RegisterCheck(name, check_state_of(entry, name), entry.text("ServiceID"))
        for entry in checks
    ]
    if len(steps) > STEPS_MAX:
        raise HttpError(400, f"a transaction has 1 to {STEPS_MAX} steps, not {len(steps)}")
    outcome = await call.catalog.do(Transactions.apply, tuple(steps), values=False)
    if not outcome.ok:
        raise Aborted(outcome)
    return call.json(True)


async def deregister(call: HttpRequest) -> Response:
    """Remove a check, a service or a whole node; it is not an error if it does not exist."""
    fields = await read_fields(call)
    call = _with_body_datacenter(call, fields)
    fields.only(field_names.DEREGISTRATION)
    name = checked_name(fields.text("Node"))
    if not name:
        raise HttpError(400, "Must provide node")
    service_id = fields.text("ServiceID")
    check_id = fields.text("CheckID")
    if service_id:
        await call.catalog.do(Services.deregister_service, name, checked_name(service_id))
    elif check_id:
        await call.catalog.do(Services.deregister_check, name, checked_name(check_id))
    else:
        await call.catalog.do(Services.deregister_node, name)
    return call.json(True)


def _with_body_datacenter(call: HttpRequest, fields: Fields) -> HttpRequest:
    """Return the call with the data centre that its body names, if any."""
    if not (datacenter := fields.text("Datacenter")):
        return call
    options = evolve(call.options, datacenter=datacenter)
    return evolve(call, options=options, catalog=call.site.catalog_for(options))


async def datacenters(call: HttpRequest) -> Response:
    """Return the names of the data centres, the nearest first."""
    return call.json([datacenter.name for datacenter in await call.catalog.call(Wan.datacenters)])


async def nodes(call: HttpRequest) -> Response:
    """Return all nodes."""
    passes = filter_of(call, NODE_FIELDS)
    meta = call.options.node_meta
    reply = await read_nodes(call, instances=False, near=near_of(call), node_meta=meta)

    def listed(view: NodeView) -> Json | bytes:
        to_json = _external_node if view.health is None else _node_with_agent
        return to_json(view.node) if passes else call.site.encodings.of(to_json, view.node)

    return await respond_list(call, reply, lambda views: map(listed, views), passes)


def _external_node(row: Node) -> Json:
    return node(row, agent=False)


def _node_with_agent(row: Node) -> Json:
    return node(row, agent=True)


async def services(call: HttpRequest) -> Response:
    """Return the names of all services, each with the tags of its instances."""
    passes = filter_of(call, CATALOG_SERVICE_FIELDS)
    meta = call.options.node_meta
    if passes is None:
        reply = await call.catalog.call(
            Lookups.services, options_of(call), node_meta=meta, replication=call.options.replication
        )
        return call.json(reply.value, headers=headers_of(call, reply))
    views = await read_nodes(call, node_meta=meta)
    tags: dict[str, set[str]] = {}

    def collect(found: list[Any]) -> None:
        for entry in found:
            tags.setdefault(entry["ServiceName"], set()).update(entry["ServiceTags"])

    async def make() -> bytes:
        objects = (catalog_service(instance) for view in views.value for instance in view.instances)
        await in_steps(objects, passes, collect)
        return encode({name: sorted(tags[name]) for name in sorted(tags)})

    return await respond_once(call, views, make)


def lookup(call: HttpRequest) -> Awaitable[Reply[View]]:
    """Read the instances of the service that the path names."""
    return read_instances(call, call.name("service", missing="Missing service name"))


def with_tags(call: HttpRequest, found: Iterable[Instance]) -> Iterator[Instance]:
    """Yield the instances with every `?tag`, in any case; other clusters (`?peer`) have none."""
    wanted = {tag.lower() for tag in call.texts("tag") if tag}
    for instance in () if call.text("peer") else found:
        if not wanted or wanted <= {tag.lower() for tag in instance.service.tags}:
            yield instance


async def instances(call: HttpRequest) -> Response:
    """Return the instances of a service, whatever their health."""
    passes = filter_of(call, CATALOG_SERVICE_FIELDS)
    return await respond_list(
        call,
        await lookup(call),
        lambda view: with_tags(call, view.instances),
        passes,
        encode=catalog_service,
    )


async def one_node(call: HttpRequest) -> Response:
    """Return a node with its services by ID, or `null`."""
    return await _node_with_services(call, by_id=True)


async def services_of_node(call: HttpRequest) -> Response:
    """Return a node with a list of its services."""
    return await _node_with_services(call, by_id=False)


async def _node_with_services(call: HttpRequest, *, by_id: bool) -> Response:
    passes = filter_of(call, SERVICE_FIELDS)
    name = await _resolve_node_name(call, call.name("node", missing="Missing node name"))
    reply = await read_node(call, name)
    view = reply.value
    headers = headers_of(call, reply)
    if view is None:
        return call.json(None if by_id else {"Node": None, "Services": []}, headers=headers)
    described, found = node_services(view)
    listed: Any = list(filter(passes, found))
    if by_id:
        listed = {entry["ID"]: entry for entry in listed}
    return call.json({"Node": described, "Services": listed}, headers=headers)


async def _resolve_node_name(call: HttpRequest, text: str) -> str:
    """Return the name of the node that has this name, or else the only one whose ID begins so."""
    if not ID_PREFIX.fullmatch(text):
        return text
    options = STALE if call.options.stale else CURRENT
    if (await call.catalog.call(Lookups.node, text, options)).value is not None:
        return text
    views = (await call.catalog.call(Lookups.nodes, options, instances=False)).value
    names = [view.node.name for view in views if view.node.id.lower().startswith(text.lower())]
    return names[0] if len(names) == 1 else text


async def none(call: HttpRequest) -> Response:
    """Return an empty list: without a service mesh there are no proxies and gateways."""
    return call.json([], headers=headers_of(call, await lookup(call)))

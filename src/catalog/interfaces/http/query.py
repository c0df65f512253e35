"""Prepared queries: `/v1/query...`."""

from __future__ import annotations

import uuid
from typing import Any

from starlette.responses import Response

from catalog.features.queries.requests import ExecuteQuery, ExplainQuery, GetQuery, Queries
from catalog.features.queries.table import DeleteQuery, SetQuery
from catalog.features.queries.values import Failover, PreparedQuery, QueryService, Template
from catalog.interfaces.http import field_names
from catalog.interfaces.http.bodies import Fields, read_fields
from catalog.interfaces.http.endpoint import Call
from catalog.interfaces.http.errors import HttpError
from catalog.interfaces.http.registry import read, write
from catalog.interfaces.http.responses import empty
from catalog.interfaces.http.to_json import health_entry, prepared_query
from quorumkit.listeners import plain_host

MISSING = "Missing query ID"


async def create(call: Call) -> Response:
    """Create a query."""
    query = _query(str(uuid.uuid4()), await read_fields(call.request))
    await write(call, SetQuery(query))
    return call.json({"ID": query.id})


async def replace(call: Call) -> Response:
    """Replace a query."""
    query_id = call.part("query", missing=MISSING)
    if (await call.ask(GetQuery(query_id))).value is None:
        raise HttpError(404, "Query not found")
    await write(call, SetQuery(_query(query_id, await read_fields(call.request))))
    return empty()


async def delete(call: Call) -> Response:
    """Delete a query."""
    await write(call, DeleteQuery(call.part("query", missing=MISSING)))
    return empty()


async def listing(call: Call) -> Response:
    """Return all queries."""
    found, headers = await read(call, Queries())
    return call.json([prepared_query(one) for one in found], headers=headers)


async def one(call: Call) -> Response:
    """Return one query, in a list."""
    found, headers = await read(call, GetQuery(call.part("query", missing=MISSING)))
    if found is None:
        raise HttpError(404, "Query not found")
    return call.json([prepared_query(found)], headers=headers)


async def execute(call: Call) -> Response:
    """Return the instances that a query finds, here or in another data centre."""
    limit = call.number("limit") if call.text("limit") else None
    client = call.request.client
    request = ExecuteQuery(
        call.part("query", missing=MISSING),
        near=call.options.near or "",
        address=plain_host(client.host) if client else "",
    )
    result, headers = await read(call, request)
    if result is None:
        raise HttpError(404, "Query not found")
    service = result.query.service
    ttl = prepared_query(result.query)["DNS"]
    body: dict[str, Any] = {
        "Service": service.service,
        "Nodes": [health_entry(one) for one in result.instances[: limit or None]],
        "DNS": ttl,
        "Datacenter": result.datacenter or call.datacenter,
        "Failovers": result.failovers,
        "Index": int(headers["X-Consul-Index"]),
        "LastContact": int(headers["X-Consul-LastContact"]),
        "KnownLeader": headers["X-Consul-KnownLeader"] == "true",
    }
    return call.json(body, headers=headers)


async def explain(call: Call) -> Response:
    """Return the query that a name stands for, with its template filled in."""
    query, headers = await read(call, ExplainQuery(call.part("query", missing=MISSING)))
    if query is None:
        raise HttpError(404, "Query not found")
    return call.json({"Query": prepared_query(query)}, headers=headers)


def _query(query_id: str, fields: Fields) -> PreparedQuery:
    fields.only(field_names.QUERY)
    template = fields.object("Template")
    return PreparedQuery(
        query_id,
        _service(fields.object("Service")),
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


def _service(fields: Fields) -> QueryService:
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
    nearest, targets = fields.number("NearestN"), fields.objects("Targets")
    if targets and (nearest or datacenters):
        raise HttpError(400, "Targets cannot be populated with NearestN or Datacenters")
    for one in targets:
        one.only(field_names.FAILOVER_TARGET)
    return Failover(nearest, datacenters or tuple(one.text("Datacenter") for one in targets))

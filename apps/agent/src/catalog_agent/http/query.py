"""Prepared queries: `/v1/query...`."""

from __future__ import annotations

import uuid
from typing import Any

from catalog import Denied
from catalog.lowlevel import is_no_op
from catalog_agent.features.queries import Queries, QueryExecution
from catalog_agent.http.bodies import read_fields
from catalog_agent.http.endpoint import HttpRequest, checked_name
from catalog_agent.http.errors import HttpError
from catalog_agent.http.from_json import query_of
from catalog_agent.http.registry import headers_of, options_of, read
from catalog_agent.http.responses import Response
from catalog_agent.http.to_json import health_entry, prepared_query
from quorumkit import plain_host

MISSING = "Missing query ID"


async def create(call: HttpRequest) -> Response:
    """Create a query."""
    query = query_of(str(uuid.uuid4()), await read_fields(call))
    await call.catalog.do(Queries.set, query)
    return call.json({"ID": query.id})


async def replace(call: HttpRequest) -> Response:
    """Replace a query."""
    query_id = call.name("query", missing=MISSING)
    if (await call.catalog.read(Queries.get, query_id)).value is None:
        raise HttpError(404, "Query not found")
    await call.catalog.do(Queries.set, query_of(query_id, await read_fields(call)))
    return Response()


async def delete(call: HttpRequest) -> Response:
    """Delete a query; it is not an error if it does not exist."""
    try:
        await call.catalog.do(Queries.delete, call.name("query", missing=MISSING))
    except Denied as denial:
        if not is_no_op(denial):
            raise
    return Response()


async def listing(call: HttpRequest) -> Response:
    """Return all queries."""
    found, headers = await read(call, Queries.all)
    return call.json([prepared_query(query) for query in found], headers=headers)


async def get(call: HttpRequest) -> Response:
    """Return one query, in a list."""
    found, headers = await read(call, Queries.get, call.name("query", missing=MISSING))
    if found is None:
        raise HttpError(404, "Query not found")
    return call.json([prepared_query(found)], headers=headers)


async def execute(call: HttpRequest) -> Response:
    """Return the instances that a query finds, here or in another data centre."""
    limit = call.number("limit") if call.text("limit") else None
    client = call.scope.get("client")
    reply = await call.catalog.call(
        QueryExecution.execute,
        call.name("query", missing=MISSING),
        options_of(call),
        near=checked_name(call.options.near or ""),
        address=plain_host(client[0]) if client else "",
    )
    result = reply.value
    headers = headers_of(call, reply, of_instances=True)
    if result is None:
        raise HttpError(404, "Query not found")
    service = result.query.service
    ttl = prepared_query(result.query)["DNS"]
    body: dict[str, Any] = {
        "Service": service.service,
        "Nodes": [health_entry(instance) for instance in result.instances[: limit or None]],
        "DNS": ttl,
        "Datacenter": result.datacenter or call.datacenter,
        "Failovers": result.failovers,
        "Index": int(headers[b"x-consul-index"]),
        "LastContact": int(headers[b"x-consul-lastcontact"]),
        "KnownLeader": headers[b"x-consul-knownleader"] == b"true",
    }
    return call.json(body, headers=headers)


async def explain(call: HttpRequest) -> Response:
    """Return the query that a name refers to, with its template filled in."""
    query, headers = await read(call, Queries.explain, call.name("query", missing=MISSING))
    if query is None:
        raise HttpError(404, "Query not found")
    return call.json({"Query": prepared_query(query)}, headers=headers)

"""Health of services and nodes: `/v1/health/...`."""

from __future__ import annotations

from typing import Final

from catalog import Status
from catalog.lowlevel import Lookups
from catalog_agent.http.catalog import lookup, with_tags
from catalog_agent.http.endpoint import HttpRequest
from catalog_agent.http.errors import HttpError
from catalog_agent.http.registry import filter_of, near_of, options_of, read_node, respond_list
from catalog_agent.http.responses import Response
from catalog_agent.http.to_json import (
    CHECK_FIELDS,
    HEALTH_ENTRY_FIELDS,
    health_entry,
    instance_checks,
    node_check,
    node_checks,
)

STATES: Final = {"any": None} | {status.value: status for status in Status}


async def service(call: HttpRequest) -> Response:
    """Return the instances of a service with their nodes and checks; `?passing`: the healthy."""
    passing = call.flag("passing")
    passes = filter_of(call, HEALTH_ENTRY_FIELDS)
    return await respond_list(
        call,
        await lookup(call),
        lambda view: (
            instance
            for instance in with_tags(call, view.instances)
            if not passing or instance.healthy
        ),
        passes,
        encode=health_entry,
    )


async def checks(call: HttpRequest) -> Response:
    """Return the checks of a service."""
    passes = filter_of(call, CHECK_FIELDS)
    return await respond_list(
        call,
        await lookup(call),
        lambda view: (check for instance in view.instances for check in instance_checks(instance)),
        passes,
    )


async def node(call: HttpRequest) -> Response:
    """Return the checks on a node."""
    passes = filter_of(call, CHECK_FIELDS)
    reply = await read_node(call, call.name("node", missing="Missing node name"))
    return await respond_list(call, reply, lambda view: node_checks(view) if view else [], passes)


async def in_state(call: HttpRequest) -> Response:
    """Return all checks in a state."""
    state = call.parts["state"]
    if state not in STATES:
        raise HttpError(400, f"Unknown state {state!r}: any, passing, warning or critical")
    passes = filter_of(call, CHECK_FIELDS)
    reply = await call.catalog.call(
        Lookups.checks,
        STATES[state],
        options_of(call),
        near=near_of(call),
        node_meta=call.options.node_meta,
        replication=call.options.replication,
    )
    return await respond_list(call, reply, lambda found: map(node_check, found), passes)

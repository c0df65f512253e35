"""Health of services and nodes: `/v1/health/...`."""

from __future__ import annotations

from typing import Final

from catalog.registry.services.checks import Status
from catalog.features.services.queries import Checks, GetNode
from catalog_agent.http.catalog import lookup, with_tags
from catalog_agent.http.endpoint import HttpRequest
from catalog_agent.http.errors import HttpError
from catalog_agent.http.registry import near_of, respond_list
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
    return await respond_list(
        call,
        lookup(call),
        lambda view: (one for one in with_tags(call, view.instances) if not passing or one.healthy),
        HEALTH_ENTRY_FIELDS,
        each=health_entry,
    )


async def checks(call: HttpRequest) -> Response:
    """Return the checks of a service."""
    return await respond_list(
        call,
        lookup(call),
        lambda view: (check for one in view.instances for check in instance_checks(one)),
        CHECK_FIELDS,
    )


async def node(call: HttpRequest) -> Response:
    """Return the checks on a node."""
    return await respond_list(
        call,
        GetNode(call.part("node", missing="Missing node name")),
        lambda view: [] if view is None else node_checks(view),
        CHECK_FIELDS,
    )


async def in_state(call: HttpRequest) -> Response:
    """Return all checks in a state."""
    state = call.parts["state"]
    if state not in STATES:
        raise HttpError(400, f"Unknown state {state!r}: any, passing, warning or critical")
    return await respond_list(
        call,
        Checks(STATES[state], near=near_of(call), node_meta=call.options.node_meta),
        lambda found: map(node_check, found),
        CHECK_FIELDS,
    )

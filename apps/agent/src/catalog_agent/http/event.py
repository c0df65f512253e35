"""User events: `/v1/event/...`."""

from __future__ import annotations

import base64
from typing import Any
from uuid import UUID

import trio

from catalog.limits import INTERVAL_SECONDS_MIN
from catalog_agent.features.events import Event, EventList, UserEvents
from catalog_agent.http.bodies import read_bytes
from catalog_agent.http.endpoint import HttpRequest
from catalog_agent.http.responses import Response, read_headers

PAYLOAD_BYTES_MAX = 512
"""Consul's limit. Gossip carries a little less, and its error says so."""


async def fire(call: HttpRequest) -> Response:
    """Send an event to all agents."""
    fired = await call.catalog.call(
        UserEvents.fire,
        call.name("name", missing="Missing name"),
        await read_bytes(call, limit=PAYLOAD_BYTES_MAX, what="Event payload"),
        call.text("node"),
        call.text("service"),
        call.text("tag"),
    )
    return call.json(_event(fired) | {"LTime": 0})


async def listing(call: HttpRequest) -> Response:
    """Return the latest events, the oldest first; the index is derived from the last one."""
    options = call.options
    name = call.text("name")
    wait = max(options.wait, INTERVAL_SECONDS_MIN)
    found = await call.catalog.call(UserEvents.list, name)
    with trio.move_on_after(wait):
        while _index(found) == options.index:
            found = await call.catalog.call(UserEvents.list, name, found.index, wait)
    headers = read_headers(index=_index(found))
    return call.json([_event(event) for event in found.events], headers=headers)


def _index(found: EventList) -> int:
    """Return the index that Consul's clients compute from an event's ID: equal on all agents."""
    if not found.events:
        return 1
    first, second = divmod(UUID(found.events[-1].id).int, 2**64)
    return first ^ second


def _event(event: Event) -> dict[str, Any]:
    return {
        "ID": event.id,
        "Name": event.name,
        "Payload": base64.b64encode(event.payload).decode() if event.payload else None,
        "NodeFilter": event.node,
        "ServiceFilter": event.service,
        "TagFilter": event.tag,
        "Version": 1,
        "LTime": event.clock,
    }
